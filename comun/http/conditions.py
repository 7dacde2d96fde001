"""The response checker of targets, requests, witnesses and monitors.

Each `check_` function returns the cause of a failure, or None.
"""

import html
import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache, reduce
from typing import Any, NamedTuple, cast

from comun.causes import Cause, Code
from comun.config.targets import Conditions, JsonValue

MISSING: Any = object()  # a value that a document lacks, as opposed to null
EMPTY = ()  # in `where`, written `[]`: the value is absent, null or empty
MATCH_TIMEOUT = 1.0  # CPU seconds for a regular expression; a linear search of the largest body takes about half
_JSON_WITH_TEXT = re.compile(rb'(?:\xef\xbb\xbf)?\s*[{\["]')  # the start of a value that can hold a stray byte
_DAY = 86_400.0
# A response may hold secrets, so a cause quotes only numbers, booleans, null and these words.
_STATES = frozenset(
    (
        *("up", "down", "ok", "ko", "pass", "warn", "warning", "fail", "failed", "failing", "failure", "error"),
        *("healthy", "unhealthy", "degraded", "critical", "unknown", "available", "unavailable", "out_of_service"),
        *("ready", "not_ready", "starting", "running", "stopping", "stopped", "maintenance", "online", "offline"),
        *("green", "yellow", "red", "true", "false", ""),
    )
)
_LARGEST_QUOTED = 1e6  # a longer number may be a code or an account

Expected = JsonValue | tuple[()]


class Mismatch(NamedTuple):
    """A JSON value that is not the expected one."""

    path: tuple[str, ...]
    actual: Any  # MISSING if the document has no such value
    expected: Expected

    @property
    def pointer(self) -> str:
        return reduce(join_pointer, self.path, "")


def decode_text(body: bytes) -> str:
    """Decode a UTF-8 body as browsers do: without its byte order mark, and with invalid bytes replaced."""
    return body.decode(errors="replace").removeprefix("\ufeff")


def parse_json(body: bytes | str, default: Any = None) -> Any:
    """Return the value of an outside answer, or `default` if it is not JSON or is nested too deeply."""
    try:
        try:
            return json.loads(body)  # also detects UTF-16 and UTF-32
        except UnicodeDecodeError:
            raw = cast(bytes, body)
            # Repairing megabytes of a binary download would stall the load generator.
            return json.loads(decode_text(raw)) if _JSON_WITH_TEXT.match(raw) else default
    except ValueError, RecursionError:
        return default


def split_pointer(pointer: str) -> tuple[str, ...]:
    """Return the steps of a JSON pointer (RFC 6901)."""
    return tuple([step.replace("~1", "/").replace("~0", "~") for step in pointer.split("/")[1:]])


def join_pointer(parent: str, key: str) -> str:
    """Return the JSON pointer to a key of the object at `parent`."""
    return f"{parent}/{key.replace('~', '~0').replace('/', '~1')}"


def is_empty(value: Any) -> bool:
    """Return whether a JSON value is absent, null, or an empty text, list or object. `false` and 0 are values."""
    return value is MISSING or value in (None, "", [], {})


def value_at(document: Any, pointer: str, default: Any = None) -> Any:
    """Return the value at a JSON pointer, or `default` if there is none."""
    value = _look_up(document, split_pointer(pointer))
    return default if value is MISSING else value


def find_mismatch(where: Mapping[str, Expected], document: Any) -> Mismatch | None:
    """Return the first value of a parsed document that differs from an experiment file's `where`, or None."""
    return next(_compare(((split_pointer(pointer), value) for pointer, value in where.items()), document), None)


def json_matches(where: Mapping[str, Expected], answer: Any) -> bool:
    """Return whether a JSON response, raw or parsed, has the values in `where`; see `find_mismatch`."""
    return find_mismatch(where, parse_json(answer) if isinstance(answer, bytes) else answer) is None


def needs_body(conditions: Conditions) -> bool:
    return bool(conditions.body_contains or conditions.body_matches or conditions.json)


def check_status(conditions: Conditions, status: int) -> Cause | None:
    return None if status in conditions.statuses else Cause(Code.STATUS, f"HTTP {status}")


def check_body(conditions: Conditions, body: bytes, timeout: float = MATCH_TIMEOUT) -> Cause | None:
    """Evaluate the text and JSON conditions on a UTF-8 body. A pattern that needs more than `timeout` seconds fails."""
    if not needs_body(conditions):
        return None
    text = decode_text(body)
    for fragment in conditions.body_contains:
        # A page may spell "ó" as an entity. Markup such as "<h1>" must be there itself.
        if fragment not in text and (fragment.isascii() or fragment not in html.unescape(text)):
            return Cause(Code.BODY, f'body_contains "{fragment}"')
    if pattern := conditions.body_matches:
        try:
            if not compile_with_timeout(pattern).search(text, timeout=timeout, concurrent=True):
                return Cause(Code.BODY, f'body_matches "{pattern.pattern}"')
        except TimeoutError:
            return Cause(Code.BODY, f'body_matches > {timeout:g} s CPU: "{pattern.pattern}"')
    return _check_json(conditions, body) if conditions.json else None


def check_latency(conditions: Conditions, seconds: float) -> Cause | None:
    """Return the cause if the answer took longer than `max_latency`."""
    if conditions.max_latency is None or seconds <= conditions.max_latency:
        return None
    return Cause(Code.LATENCY, f"{math.ceil(seconds * 1000)} ms > {conditions.max_latency * 1000:g} ms")


def check_certificate(conditions: Conditions, seconds_left: float) -> Cause | None:
    minimum = conditions.certificate_valid_for
    if minimum is None or seconds_left >= minimum:
        return None
    unit, name = (_DAY, "d") if minimum >= _DAY else (3_600.0, "h")
    return Cause(Code.CERTIFICATE, f"{math.floor(seconds_left / unit * 10) / 10:g} {name} < {minimum / unit:g} {name}")


@lru_cache(maxsize=1_024)
def compile_with_timeout(pattern: re.Pattern[str]) -> Any:
    """Compile a pattern again with an engine that takes a timeout, and that releases the GIL while it searches."""
    import regex  # noqa: PLC0415 only a process that has a pattern pays its memory

    flags = sum(getattr(regex, name) for name in "AIMSX" if pattern.flags & getattr(re, name))
    return regex.compile(pattern.pattern, flags | regex.VERSION0)


def _check_json(conditions: Conditions, body: bytes) -> Cause | None:
    if (document := parse_json(body, MISSING)) is MISSING:
        return Cause(Code.JSON, "body ≠ JSON")
    for path, actual, expected in _compare(conditions.json, document):
        return Cause(Code.JSON, f"{'.'.join(path)} = {_quote_value(actual)} ≠ {_to_json(expected)}")
    return None


def _compare(values: Iterable[tuple[tuple[str, ...], Expected]], document: Any) -> Iterator[Mismatch]:
    """Yield each value that differs from the expected one, in value or in JSON type."""
    for path, expected in values:
        actual = _look_up(document, path)
        is_equal = actual == expected and isinstance(actual, bool) == isinstance(expected, bool)  # in Python, True == 1
        if not (is_empty(actual) if expected == EMPTY else is_equal):
            yield Mismatch(path, actual, expected)


def _look_up(value: Any, path: tuple[str, ...]) -> Any:
    for step in path:
        if isinstance(value, dict) and step in value:
            value = value[step]
        elif isinstance(value, list) and step.isdecimal() and int(step) < len(value):
            value = value[int(step)]
        else:
            return MISSING
    return value


def _quote_value(value: Any) -> str:
    if value is MISSING:
        return "undefined"
    if isinstance(value, str):
        return _to_json(value) if value.lower() in _STATES else '"…"'
    if isinstance(value, dict | list):
        return "{…}" if isinstance(value, dict) else "[…]"
    return _to_json(value) if value is None or abs(value) < _LARGEST_QUOTED else "…"


def _to_json(value: Expected | None) -> str:
    return json.dumps(value, ensure_ascii=False)
