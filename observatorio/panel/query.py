"""Parse and validate query parameters. An invalid value gives a 400 response, never a guess."""

from collections.abc import Callable, Collection

from flask import request
from werkzeug.exceptions import BadRequest, NotFound

from comun.i18n.language import _
from comun.messages import Status
from observatorio.panel import history
from observatorio.watch.targets.roster import WatchedTarget

MAX_EPOCH_SECOND = 4_102_444_800  # the year 2100, epoch seconds


def read_integer(name: str, default: int, low: int, high: int) -> int:
    """Return an integer parameter between `low` and `high`, inclusive. Raises BadRequest."""
    text = request.args.get(name)
    if text is None:
        return default
    if not (text.isascii() and text.isdigit() and len(text) <= 12 and low <= int(text) <= high):
        raise BadRequest(_("{name} debe ser un número entero entre {low} y {high}.", name=name, low=low, high=high))
    return int(text)


def read_window(default: str) -> tuple[str, int]:
    """Return the parameter `read_window` and its length in seconds. Raises BadRequest."""
    text = request.args.get("window", default)
    seconds = history.parse_window(text)
    if seconds is None:
        raise BadRequest(_("window debe ser un número y una unidad, como 5m, 24h, 30d o 1y."))
    return text, seconds


def read_status() -> Status | None:
    """Return the `read_status` parameter, or None if it is absent. Raises BadRequest."""
    names = {member.name.lower(): member for member in Status}
    text = read_choice("status", names)
    return None if text is None else names[text]


def read_target(find: Callable[[str], WatchedTarget | None]) -> WatchedTarget | None:
    """Return the target that the parameter `read_target` names, or None if it is absent. Raises NotFound."""
    name = request.args.get("target")
    return None if name is None else require_target(find, name)


def require_target(find: Callable[[str], WatchedTarget | None], name: str) -> WatchedTarget:
    """Return the target with this name. Raises NotFound."""
    if (watched := find(name)) is None:
        raise NotFound(_("No hay ningún destino con ese nombre; /api/targets los enumera."))
    return watched


def read_choice(name: str, known: Collection[str]) -> str | None:
    """Return a parameter that has one of the `known` values, or None if it is absent. Raises BadRequest."""
    text = request.args.get(name)
    if text is not None and text not in known:
        raise BadRequest(_("{name} debe ser uno de: {known}.", name=name, known=", ".join(known)))
    return text
