"""Parsers for the values of the targets file. Each raises ValueError with a description of the allowed values."""

import math
import re
from collections.abc import Callable, Iterator
from typing import Any

from comun.config import addresses, parsers, receptor_model
from comun.config.receptor_model import Component, Model
from comun.config.targets import DEFAULT, JsonValue, compose_name
from comun.i18n.language import _
from comun.inputs import quantities

NAME = re.compile(r"[^\W_][\w.-]{0,63}")  # safe in a URL path, a store key, a metric label and a file name
DAY = 86_400.0
_METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
_BROKER = re.compile(r"(?:rediss?|unix|redis\+socket|socket|sentinel|amqps?|pyamqp|librabbitmq)://", re.IGNORECASE)
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")


def parse_text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError(_("un texto entre comillas, no vacío"))
    return value


def parse_texts(value: object) -> tuple[str, ...]:
    return tuple(map(parse_text, value if isinstance(value, list) and value else [value]))


def parse_count(value: Any) -> int:
    return int(parsers.between(int, 1, 1_000)(value))


def make_time_parser(low: float, high: float) -> Callable[[Any], float]:
    def parse(value: object) -> float:
        seconds = quantities.or_none(quantities.duration, value, high=min(high, 3_600))
        if seconds is None or not low <= seconds <= high:
            maximum = f"{high / DAY:g}d" if high >= DAY else f"{high:g}s"
            raise ValueError(_('un tiempo entre {low:g}s y {high}, como "5s"', low=low, high=maximum))
        return seconds

    return parse


def parse_validity(value: object) -> float:
    if not quantities.has_unit(value):  # 14 would be seconds
        raise ValueError(_('un tiempo con su unidad, como "14d"'))
    return make_time_parser(1, 3_660 * DAY)(value)


def parse_name(value: object) -> str:
    if not NAME.fullmatch(name := compose_name(parse_text(value))):
        raise ValueError(
            _("un nombre de hasta 64 letras, cifras, puntos y guiones, sin espacios, que empiece por letra o cifra")
        )
    if name.lower() == DEFAULT:
        raise ValueError(_("otro nombre: «{name}» es el del call center", name=DEFAULT))
    return name


def parse_probe(value: object) -> Model | Component:
    return receptor_model.parse_target(parse_text(value).strip())


def parse_broker(value: object) -> str:
    if not _BROKER.match(address := parse_text(value).strip()):
        example = '"redis://localhost:6379/0"'
        raise ValueError(_("la dirección de un broker Redis o RabbitMQ, como {example}", example=example))
    if not addresses.can_split(address):
        expected = _("una dirección {kind}://servidor:puerto…", kind=address.partition(":")[0])
        raise ValueError(addresses.add_login_hint(expected, address))
    return address


def make_table_parser(example: str) -> Callable[[Any], dict[str, Any]]:
    def parse(value: object) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise ValueError(_("una tabla, como {example}", example=example))
        return value

    return parse


def parse_tls(value: object) -> dict[str, Any] | bool:
    is_on = quantities.or_none(quantities.boolean, value)
    return make_table_parser('{ ca_certs = "ca.pem" }')(value) if is_on is None else is_on


def parse_statuses(value: object) -> frozenset[int]:
    statuses: set[int] = set()
    for item in ",".join(map(str, value if isinstance(value, list) else [value])).split(","):
        match = re.fullmatch("([1-5])xx|([1-5][0-9]{2})(?: *[-\u2013] *([1-5][0-9]{2}))?", item.strip().lower())
        if match and match[1]:
            statuses.update(range(int(match[1]) * 100, int(match[1]) * 100 + 100))
        elif match and int(match[2]) <= int(match[3] or match[2]):
            statuses.update(range(int(match[2]), int(match[3] or match[2]) + 1))
        else:
            raise ValueError(_('un código de HTTP o varios, como 200, [200, 204], "2xx" o "200-399"'))
    return frozenset(statuses)


def parse_pattern(value: object) -> re.Pattern[str]:
    try:
        return re.compile(parse_text(value))
    except (re.error, OverflowError, RecursionError) as exc:
        raise ValueError(_("una expresión regular ({why})", why=exc)) from None


def flatten_json(value: object, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], JsonValue]]:
    """Flatten a table of expected values. A key is a dotted path such as `checks[0].state`, or a JSON pointer."""
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            if key.startswith("/"):
                steps = [step.replace("~1", "/").replace("~0", "~") for step in key.split("/")[1:]]
            else:
                steps = re.findall(r"[^.\[\]]+", key.removeprefix("$.")) or [key]
            yield from flatten_json(inner, (*path, *steps))
    elif path and (isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value))):
        yield path, value
    else:
        raise ValueError(_("una tabla de textos, números o booleanos, como {example}", example='{ status = "UP" }'))


def parse_method(value: object) -> str:
    if (method := str(value).strip().upper()) not in _METHODS:
        raise ValueError(_("uno de estos métodos: {methods}", methods=", ".join(_METHODS)))
    return method


def parse_headers(value: object) -> tuple[tuple[str, str], ...]:
    if isinstance(value, dict) and all(type(text) in (str, int) for text in value.values()):
        headers = tuple((name, str(text).strip()) for name, text in value.items())
        if all(_HEADER_NAME.fullmatch(name) and re.fullmatch(r"[ -~]*", text) for name, text in headers):
            return headers
    example = '{ Authorization = "Bearer ${TOKEN}" }'
    raise ValueError(_("una tabla de cabeceras de HTTP, en ASCII y de una línea, como {example}", example=example))


def parse_length(value: object) -> float:
    if not quantities.has_unit(value):
        raise ValueError(_('un tiempo con su unidad, como "30min"'))
    return make_time_parser(1, 366 * DAY)(value)
