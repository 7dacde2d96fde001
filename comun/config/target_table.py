"""Validate one `[[target]]` table and build its `Target`."""

import math
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from difflib import get_close_matches
from functools import partial
from typing import Any, TypeVar
from urllib.parse import parse_qsl, quote, quote_plus, unquote, urlsplit

from comun.config import parsers, receptor_model
from comun.config.receptor_model import WEB, Component, Model
from comun.config.targets import DEFAULT, Conditions, Heartbeat, JsonValue, Target
from comun.i18n.language import _
from comun.inputs import quantities, variables

T = TypeVar("T")
NAME = re.compile(r"[^\W_][\w.-]{0,63}")  # safe in a URL path, a store key, a metric label and a file name
DAY = 86_400.0
INTERVAL = 10.0  # default seconds between checks
LONGEST_TIMEOUT = 20.0  # seconds; below the default CHECK_DEADLINE

_COMMON = ("name", "interval", "failures", "successes", "objective")
_OF_PROBES = ("url", "timeout", "max_latency")
_OF_HTTP = ("headers", "status", "body_contains", "body_matches", "json")
_OF_HTTPS = ("certificate_valid_for",)
_OF_HEARTBEATS = ("heartbeat", "grace", "token")
KEYS = (*_COMMON, *_OF_PROBES, *_OF_HTTP, *_OF_HTTPS, *_OF_HEARTBEATS)
# The names that other monitors give to these keys.
_SYNONYMS = {
    **dict.fromkeys(("period", "kind", "type"), "heartbeat"),
    **dict.fromkeys(("expect", "code"), "status"),
    **dict.fromkeys(("body", "contains", "keyword"), "body_contains"),
    **dict.fromkeys(("pattern", "regex"), "body_matches"),
    **dict.fromkeys(("address", "host", "endpoint"), "url"),
    **dict.fromkeys(("every", "frequency"), "interval"),
    "retries": "failures",
    "where": "json",
}
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_SHORTEST_SECRET = 4  # characters; masking shorter texts would garble messages


class BadKeyError(ValueError):
    """Raised when a key of a table is missing, unknown or has an invalid value. The text quotes no value."""

    def __init__(self, key: str, why: object) -> None:
        super().__init__(str(why))
        self.key = key


def build(table: Mapping[str, Any], variable: Callable[[str], str | None], timeout: float) -> Target:
    """Return the target of a table. `variable` looks up `${NAME}`; `timeout` is the default. Raises BadKeyError."""
    for key in table:
        if key not in KEYS:
            raise BadKeyError(key, unknown_key(key, KEYS))
    values = _Values(table, variable)
    name = name_of(table, variable)
    if "heartbeat" in table:
        values.allow((*_COMMON, *_OF_HEARTBEATS), "heartbeat")
        target = _heartbeat(name, values)
    elif "url" in table:
        target = _probed(name, values, timeout)
    else:
        raise BadKeyError("url", _("falta; un destino que llama al monitor lleva heartbeat en su lugar"))
    return replace(
        target,
        interval=values.get("interval", _time(0.1, DAY), target.interval),
        failures=values.get("failures", _count, target.failures),
        successes=values.get("successes", _count, target.successes),
        objective=values.get("objective", parsers.share, None),
        secrets=tuple(sorted({*_secrets(target, values.substituted)})),
    )


def name_of(table: Mapping[str, Any], variable: Callable[[str], str | None]) -> str:
    """Return a table's name. Raises BadKeyError."""
    return _Values(table, variable).required("name", _name)


def unknown_key(key: str, known: tuple[str, ...]) -> str:
    """Return the error text for an unknown key, with the closest valid one."""
    synonym = _SYNONYMS.get(key.lower())
    near = [synonym] if synonym in known else get_close_matches(key.lower(), known, n=1, cutoff=0.5)
    if near:
        return _("no se conoce; ¿será «{near}»?", near=near[0])
    return _("no se conoce; las claves son {known}", known=", ".join(known))


class _Values:
    """The values of a table, with variables substituted as they are read."""

    def __init__(self, table: Mapping[str, Any], variable: Callable[[str], str | None]) -> None:
        self.table = table
        self.substituted: set[str] = set()  # the variables' values in keys that may hold secrets
        self._variable = variable

    def get(self, key: str, parse: Callable[[Any], T], default: T) -> T:
        return self.required(key, parse) if key in self.table else default

    def required(self, key: str, parse: Callable[[Any], T]) -> T:
        """Parse the value of `key`. `parse` raises ValueError with a description of the allowed values."""
        if key not in self.table:
            raise BadKeyError(key, _("falta"))
        value = self._filled(self.table[key], key)
        try:
            return parse(value)
        except quantities.AmbiguousQuantity as exc:
            raise BadKeyError(key, exc) from None
        except ValueError as exc:
            raise BadKeyError(key, _("debe ser {allowed}", allowed=exc)) from None

    def allow(self, keys: tuple[str, ...], kind: str) -> None:
        for key in self.table:
            if key not in keys:
                raise BadKeyError(key, _("un destino de tipo {kind} no admite esta clave", kind=kind))

    def _filled(self, value: Any, key: str) -> Any:
        if isinstance(value, dict):
            return {name: self._filled(inner, key) for name, inner in value.items()}
        if isinstance(value, list):
            return [self._filled(inner, key) for inner in value]
        if not isinstance(value, str) or "${" not in value:
            return value
        escape = {"url": variables.in_url, "body_matches": lambda text, *_rest: re.escape(text)}.get(key)
        return variables.substitute(value, partial(self._lookup, key), escape)

    def _lookup(self, key: str, match: re.Match[str]) -> str | None:
        value = self._variable(match[1]) or None
        if value is None and match[2] is None:
            raise BadKeyError(key, _("falta la variable de entorno {name}", name=match[1]))
        if value and key in ("url", "headers", "token", "body_contains", "body_matches", "json"):
            self.substituted.add(value)
        return value


def _heartbeat(name: str, values: _Values) -> Target:
    period = values.required("heartbeat", _time(0.1, 366 * DAY))
    grace = values.get("grace", _time(0, 366 * DAY), max(1.0, period / 10))
    heartbeat = Heartbeat(period, grace, values.get("token", lambda value: parsers.token(_text(value)), ""))
    # The grace period already absorbs a late call, so one failed check opens an incident.
    return Target(name, heartbeat, interval=min(INTERVAL, max(1.0, period / 4)), failures=1, successes=1)


def _probed(name: str, values: _Values, timeout: float) -> Target:
    probe = values.required("url", _probe)
    is_web = probe.kind in WEB
    own = (*(_OF_HTTP if is_web else ()), *(_OF_HTTPS if probe.kind == "https" else ()))
    values.allow((*_COMMON, *_OF_PROBES, *own), probe.kind)
    statuses: frozenset[int] = frozenset()
    if isinstance(probe, Component):
        options = dict(parse_qsl(probe.text.partition("?")[2]))
        for key, option in (("timeout", "timeout"), ("status", "expect")):
            if key in values.table and option in options:
                raise BadKeyError(key, _("la url ya lleva {option}=; deje solo uno de los dos", option=option))
        timeout = probe.timeout or timeout
        statuses = frozenset([probe.expect] if is_web else [])
    timeout = values.get("timeout", _time(receptor_model.TIMEOUTS[0], LONGEST_TIMEOUT), timeout)
    conditions = Conditions(
        statuses=values.get("status", _statuses, statuses),
        body_contains=values.get("body_contains", _texts, ()),
        body_matches=values.get("body_matches", _pattern, None),
        json=values.get("json", lambda value: tuple(_json_values(value, ())), ()),
        max_latency=values.get("max_latency", _time(0.001, LONGEST_TIMEOUT), None),
        certificate_valid_for=values.get("certificate_valid_for", _validity, None),
    )
    if conditions.max_latency is not None and conditions.max_latency > timeout:
        raise BadKeyError("max_latency", _("no puede superar timeout ({timeout:g} s)", timeout=timeout))
    return Target(name, probe, INTERVAL, timeout, values.get("headers", _headers, ()), conditions)


def _secrets(target: Target, substituted: set[str]) -> Iterator[str]:
    """Yield the texts to mask: variables' values outside the host, header values, and a URL's password."""
    texts = substituted | {variables.in_url(value, "http://host/", "/") for value in substituted}  # as in a path
    texts |= {
        encode(value, errors="surrogateescape")
        for value in substituted
        for encode in (partial(quote, safe=""), quote_plus)
    }
    if isinstance(target.probe, Component) and target.kind != "python":
        parts = urlsplit(target.probe.target)
        origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        texts = {text for text in texts if text not in origin}
        texts |= {parts.password or "", unquote(parts.password or ""), parts.query}
    for _name, value in target.headers:
        texts |= {value, value.rpartition(" ")[2]}
    return (text for text in texts if len(text) >= _SHORTEST_SECRET)


def _text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError(_("un texto entre comillas, no vacío"))
    return value


def _texts(value: object) -> tuple[str, ...]:
    return tuple(map(_text, value if isinstance(value, list) and value else [value]))


def _count(value: Any) -> int:
    return int(parsers.between(int, 1, 1_000)(value))


def _time(low: float, high: float) -> Callable[[Any], float]:
    def parse(value: object) -> float:
        seconds = quantities.or_none(quantities.duration, value, high=min(high, 3_600))
        if seconds is None or not low <= seconds <= high:
            most = f"{high / DAY:g}d" if high >= DAY else f"{high:g}s"
            raise ValueError(_('un tiempo entre {low:g}s y {high}, como "5s"', low=low, high=most))
        return seconds

    return parse


def _validity(value: object) -> float:
    if not quantities.has_unit(value):  # 14 would be seconds
        raise ValueError(_('un tiempo con su unidad, como "14d"'))
    return _time(1, 3_660 * DAY)(value)


def _name(value: object) -> str:
    if not NAME.fullmatch(name := _text(value)):
        raise ValueError(
            _("un nombre de hasta 64 letras, cifras, puntos y guiones, sin espacios, que empiece por letra o cifra")
        )
    if name.lower() == DEFAULT:
        raise ValueError(_("otro nombre: «{name}» es el del call center", name=DEFAULT))
    return name


def _probe(value: object) -> Model | Component:
    return receptor_model.parse(_text(value).strip())


def _statuses(value: object) -> frozenset[int]:
    statuses: set[int] = set()
    for item in value if isinstance(value, list) and value else [value]:
        match = re.fullmatch(r"([1-5])xx|([1-5][0-9]{2})(?: *- *([1-5][0-9]{2}))?", str(item).strip().lower())
        if match and match[1]:
            statuses.update(range(int(match[1]) * 100, int(match[1]) * 100 + 100))
        elif match and int(match[2]) <= int(match[3] or match[2]):
            statuses.update(range(int(match[2]), int(match[3] or match[2]) + 1))
        else:
            raise ValueError(_('un código de HTTP o varios, como 200, [200, 204], "2xx" o "200-399"'))
    return frozenset(statuses)


def _pattern(value: object) -> re.Pattern[str]:
    try:
        return re.compile(_text(value))
    except (re.error, OverflowError, RecursionError) as exc:
        raise ValueError(_("una expresión regular ({why})", why=exc)) from None


def _json_values(value: object, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], JsonValue]]:
    """Flatten a table of expected values. A key is a dotted path such as `checks[0].state`, or a JSON pointer."""
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            if key.startswith("/"):
                steps = [step.replace("~1", "/").replace("~0", "~") for step in key.split("/")[1:]]
            else:
                steps = re.findall(r"[^.\[\]]+", key.removeprefix("$.")) or [key]
            yield from _json_values(inner, (*path, *steps))
    elif path and (isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value))):
        yield path, value
    else:
        raise ValueError(_("una tabla de textos, números o booleanos, como {example}", example='{ status = "UP" }'))


def _headers(value: object) -> tuple[tuple[str, str], ...]:
    if isinstance(value, dict) and all(type(text) in (str, int) for text in value.values()):
        headers = tuple((name, str(text).strip()) for name, text in value.items())
        if all(_HEADER_NAME.fullmatch(name) and re.fullmatch(r"[ -~]*", text) for name, text in headers):
            return headers
    example = '{ Authorization = "Bearer ${TOKEN}" }'
    raise ValueError(_("una tabla de cabeceras de HTTP, en ASCII y de una línea, como {example}", example=example))
