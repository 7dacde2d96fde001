"""Parsers for settings. Each returns the value, or raises ValueError with a description of the allowed values."""

import re
from collections.abc import Callable
from functools import partial

from comun.config import addresses
from comun.config.receptor_model import parse as parse_model
from comun.i18n.figures import figure
from comun.i18n.language import N_, _
from comun.inputs import quantities


def between(kind: Callable[[str], float], low: float, high: float) -> Callable[[str], float]:
    """Return a parser of an integer (`int`) or any number (`float`) within limits."""
    if kind is int:
        return _make_range_parser(quantities.count, low, high, N_("un número entero entre {low} y {high}"))
    read = partial(quantities.number, high=high) if kind is float else kind
    return _make_range_parser(read, low, high, N_("un número entre {low} y {high}"))


def seconds(low: float, high: float) -> Callable[[str], float]:
    """Return a parser of a duration within limits, in seconds."""
    allowed = N_("un número entre {low} y {high} (segundos), o ese tiempo con su unidad, como 5s o 2min")
    return _make_range_parser(partial(quantities.duration, high=high), low, high, allowed)


def share(text: str) -> float:
    """Parse a fraction or a percentage as a fraction."""
    return _make_range_parser(
        quantities.share, 0, 1, N_("un número entre {low} y {high} o un porcentaje, como 0.9 o 90%")
    )(text)


def _make_range_parser(read: Callable[[str], float], low: float, high: float, allowed: str) -> Callable[[str], float]:
    def parse(text: str) -> float:
        value = quantities.or_none(read, text)
        if value is None or not low <= value <= high:
            raise ValueError(_(allowed, low=figure(low), high=figure(high)))
        return value

    return parse


def duration(low: float, high: float) -> Callable[[str], float]:
    """Return a parser like `seconds` that also accepts 0, meaning never."""

    def parse(text: str) -> float:
        value = quantities.or_none(quantities.duration, text, high=high)
        if value is None or (value and not low <= value <= high):
            raise ValueError(
                _("0 (nunca) o un tiempo entre {low:g}s y {high:.10g}s, como 5s, 2min o 1h", low=low, high=high)
            )
        return value

    return parse


def one_of(*allowed: str) -> Callable[[str], str]:
    return partial(quantities.choice, allowed=allowed)


def yes_or_no(text: str) -> bool:
    return quantities.boolean(text)


def token(text: str) -> str:
    if len(text) < 16 or not all("!" <= character <= "~" for character in text):
        raise ValueError(_("un texto secreto de 16 caracteres ASCII o más, sin espacios"))
    return text


def names(text: str) -> str:
    names = [name.strip() for name in text.split(",")]
    if not all(re.fullmatch(r"[\w.-]{1,253}", name, re.ASCII) for name in names):
        raise ValueError(_("nombres de máquina separados por comas, sin puerto"))
    return ",".join(names)


def receptor(text: str) -> str:
    model = parse_model(text)
    if addresses.has_cut_login(text):
        raise ValueError(addresses.add_login_hint(_("una dirección {kind}://servidor:puerto…", kind=model.kind), text))
    return text


def header(text: str) -> str:
    if not re.fullmatch(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+: *[ -~]+", text):
        raise ValueError(_("una cabecera de HTTP, como «Authorization: Bearer …»"))
    return text


def alert_urls(text: str) -> str:
    """Check the outline of a list of Apprise URLs. Apprise validates each when its channel is created."""
    if not all(re.match(r"[A-Za-z0-9]+://", url) for url in split_urls(text)):
        raise ValueError(_("direcciones de Apprise separadas por espacios, como ntfys://ntfy.sh/mi-tema"))
    return text


def split_urls(text: str) -> list[str]:
    """Split URLs at white space, or at a comma that precedes a scheme. Other commas belong to a URL."""
    return re.split(r"[,\s]*\s[,\s]*|,+(?=[A-Za-z0-9]+://)", text.strip(", \t\r\n"))
