"""Evaluate a target's conditions. Each function returns the cause of a failure, or None."""

import json
import math
from typing import Any

from comun.causes import Cause, Code
from comun.config.targets import Conditions, JsonValue

_DAY = 86_400.0
_MISSING = object()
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


def needs_body(conditions: Conditions) -> bool:
    return bool(conditions.body_contains or conditions.body_matches or conditions.json)


def check_status(conditions: Conditions, status: int) -> Cause | None:
    return None if status in conditions.statuses else Cause(Code.STATUS, f"HTTP {status}")


def check_body(conditions: Conditions, body: bytes) -> Cause | None:
    """Evaluate the text and JSON conditions on a UTF-8 body."""
    if not needs_body(conditions):
        return None
    text = body.decode(errors="replace")
    for wanted in conditions.body_contains:
        if wanted not in text:
            return Cause(Code.BODY, f'body_contains "{wanted}"')
    if conditions.body_matches and not conditions.body_matches.search(text):
        return Cause(Code.BODY, f'body_matches "{conditions.body_matches.pattern}"')
    return _check_json(conditions, text) if conditions.json else None


def check_latency(conditions: Conditions, seconds: float) -> Cause | None:
    if conditions.max_latency is None or seconds <= conditions.max_latency:
        return None
    return Cause(Code.LATENCY, f"{math.ceil(seconds * 1000)} ms > {conditions.max_latency * 1000:g} ms")


def check_certificate(conditions: Conditions, seconds_left: float) -> Cause | None:
    wanted = conditions.certificate_valid_for
    if wanted is None or seconds_left >= wanted:
        return None
    unit, name = (_DAY, "d") if wanted >= _DAY else (3_600.0, "h")
    return Cause(Code.CERTIFICATE, f"{math.floor(seconds_left / unit * 10) / 10:g} {name} < {wanted / unit:g} {name}")


def _check_json(conditions: Conditions, text: str) -> Cause | None:
    try:
        document = json.loads(text)
    except (ValueError, RecursionError):
        return Cause(Code.JSON, "body ≠ JSON")
    for path, wanted in conditions.json:
        value = _lookup(document, path)
        if value != wanted or isinstance(value, bool) != isinstance(wanted, bool):  # in Python, True == 1
            return Cause(Code.JSON, f"{'.'.join(path)} = {_quoted(value)} ≠ {_literal(wanted)}")
    return None


def _lookup(value: Any, path: tuple[str, ...]) -> Any:
    for step in path:
        if isinstance(value, dict) and step in value:
            value = value[step]
        elif isinstance(value, list) and step.isdecimal() and int(step) < len(value):
            value = value[int(step)]
        else:
            return _MISSING
    return value


def _quoted(value: Any) -> str:
    if value is _MISSING:
        return "undefined"
    if isinstance(value, str):
        return _literal(value) if value.lower() in _STATES else '"…"'
    if isinstance(value, dict | list):
        return "{…}" if isinstance(value, dict) else "[…]"
    return _literal(value) if value is None or abs(value) < _LARGEST_QUOTED else "…"


def _literal(value: JsonValue | None) -> str:
    return json.dumps(value, ensure_ascii=False)
