"""Refuse an edit of `comun/messages.py` that the ledger, the panel or the reconciliation could not follow."""

from collections.abc import Iterator
from itertools import pairwise

from comun import messages
from comun.errors import ConfigurationError
from comun.i18n.language import _

# Stored data, the HTTP API and the commands use these names, and the numbers that their order gives them.
_HOPS = ("REQUESTED", "RELAYED", "ANSWERED", "RETURNED", "RECEIVED", "ABANDONED")
_STATUSES = ("UNAVAILABLE", "AVAILABLE", "UNANSWERED", "IN_FLIGHT")
_ROLES = ("api", "platform", "callcenter", "monitor", "logs")
_PATH = (
    ("PLATFORM", 2),
    ("CALLCENTER", 3),
    ("PLATFORM", 4),
    ("MONITOR", 5),
    ("LOGS", None),
)  # each route's role and hop
_RANGES = {"AVAILABILITY": (0, 1), "DEADLINE": (1, 3_600), "MAX_BATCH": (1, 1_000_000)}


def check_messages() -> None:
    """Raise ConfigurationError with the reason for the first such edit."""
    if reason := next(_list_reasons(), None):
        raise ConfigurationError(f"comun/messages.py: {reason}")


def _list_reasons() -> Iterator[str]:
    if not _has_original_path():
        yield _(
            "el libro de registro guarda cinco saltos fijos, así que Hop y Route no admiten más, menos ni otro orden. "
            "Para añadir un paso, use un servicio (docs/es/extending.md)."
        )
    if dict(messages.Status.__members__) != {name: number for number, name in enumerate(_STATUSES)}:
        yield _(
            "el libro de registro guarda cuatro estados fijos, así que de Status solo se pueden cambiar los textos."
        )
    if any(role.id != role.name.lower() for role in messages.Role if role.name.lower() in _ROLES):
        yield _("el panel y los fallos necesitan estos nombres en Role: {names}.", names=", ".join(_ROLES))
    for name, (low, high) in _RANGES.items():
        value = getattr(messages, name)
        if type(value) not in (int, float) or not low <= value <= high:
            yield _("{name} debe ser un número entre {low} y {high}.", name=name, low=low, high=high)
    for texts in ([route.task for route in messages.Route], [status.text for status in messages.Status], _list_lines()):
        for text in texts:
            if text.strip().splitlines() != [text]:
                yield _("{found!r} debe ocupar una línea, sin espacios en los extremos.", found=text)
            if texts.count(text) > 1:
                yield _("{found!r} se repite. Cada tarea, salto y estado se reconoce por su texto.", found=text)


def _has_original_path() -> bool:
    if dict(messages.Hop.__members__) != {name: number for number, name in enumerate(_HOPS, 1)}:
        return False
    if tuple((route.role.name, route.hop) for route in messages.Route) != _PATH:
        return False
    path = [route for route in messages.Route if route.hop]
    try:
        return all(route and route.then is following for route, following in pairwise([*path, None]))
    except KeyError:  # the next route does not exist
        return False


def _list_lines() -> list[str]:
    """Return the texts of `logs.txt`. The last hop has one for each answer."""
    lines = [(hop, messages.Status.AVAILABLE) for hop in messages.Hop]
    lines.append((messages.Hop.RECEIVED, messages.Status.UNAVAILABLE))
    return [f"{hop.component} - {hop.message(status)}" for hop, status in lines]
