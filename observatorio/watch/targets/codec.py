"""The stored JSON of target states and incidents. Decoding an invalid field raises one of `entries.DECODE_ERRORS`."""

import json
from collections.abc import Callable
from dataclasses import fields, replace
from typing import Any

from comun import causes
from comun.ids import parse_id
from comun.messages import Status
from comun.store import entries
from observatorio.watch.incidents import Incident
from observatorio.watch.targets.state import OUTCOMES_KEPT, TargetState
from observatorio.watch.targets.window import Lapse, Window


def encode_state(value: TargetState | Incident) -> str:
    return json.dumps(_to_json(value), separators=(",", ":"))


def decode_state(text: str) -> TargetState:
    """Decode a state. Fields that an earlier release did not store get their defaults."""
    values = json.loads(text)
    status = values.pop("status")
    values.pop("was_only_warned", None)  # earlier releases kept it set through a real outage
    state = TargetState(None if status is None else Status(status), **_parse_fields(values, _STATE))
    return replace(state, is_only_warned=state.incident.is_only_warned) if state.incident else state


def decode_incident(text: str) -> Incident:
    return _parse_incident(json.loads(text))


def _to_json(value: object) -> object:
    if isinstance(value, TargetState | Incident):
        values = ((field, getattr(value, field.name)) for field in fields(value))
        return {field.name: _to_json(item) for field, item in values if field.name == "status" or item != field.default}
    return value.packed if isinstance(value, causes.Cause) else value


def _parse_fields(values: dict[str, Any], checks: dict[str, Callable[[Any], object]]) -> dict[str, Any]:
    return {name: checks[name](value) for name, value in values.items()}


def _parse_incident(values: dict[str, Any]) -> Incident:
    incident = Incident(**_parse_fields(values, _INCIDENT))
    # Earlier releases stored a removal without the flag. A real recovery is measured, and precedes its decision.
    is_removal = incident.closed is not None and incident.recovered == incident.closed and incident.unobserved is None
    return replace(incident, removed=True) if is_removal else incident


def _parse_count(value: object) -> int:
    if type(value) is not int or not 0 <= value < 2**63:
        raise ValueError("not a count")
    return value


def _parse_microseconds(value: object) -> int:
    entries.parse_time((count := _parse_count(value)) / 1_000_000)
    return count


def _parse_flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise TypeError("not a boolean")
    return value


def _parse_id(value: object) -> str:
    return "" if value == "" else parse_id(value)


def _parse_outcomes(value: str) -> str:
    if value.strip("01") or len(value) > OUTCOMES_KEPT:
        raise ValueError("not outcomes")
    return value


def _parse_window(values: list[Any]) -> Window:
    stored_lapses, is_tripped, recovered = values
    lapses = tuple(Lapse(_parse_count(age), _parse_microseconds(at)) for age, at in stored_lapses)
    return Window(lapses, _parse_flag(is_tripped), _parse_microseconds(recovered))


def _parse_failure(value: int) -> Status:
    if Status(value) not in (Status.UNAVAILABLE, Status.UNANSWERED):
        raise ValueError("not a failure")
    return Status(value)


_STATE: dict[str, Callable[[Any], object]] = {
    **dict.fromkeys(("since", "against_since", "checked", "failed"), _parse_microseconds),
    **dict.fromkeys(("working_since", "real_failures_since"), _parse_microseconds),
    **dict.fromkeys(("window", "real_window"), _parse_window),
    **dict.fromkeys(("against", "failing", "incidents", "latency", "unobserved", "against_unobserved"), _parse_count),
    **dict.fromkeys(("queue_length", "queue_wait", "queue_obstacle", "working", "real_failures"), _parse_count),
    "is_only_warned": _parse_flag,
    **dict.fromkeys(("last", "overdue"), _parse_id),
    "said": entries.parse_time,
    "outcomes": _parse_outcomes,
    "cause": causes.unpack,
    "incident": _parse_incident,
}
_INCIDENT: dict[str, Callable[[Any], object]] = {
    **dict.fromkeys(
        ("first_failure", "detected", "recovered", "closed", "unobserved", "uptime_before", "escalated"),
        entries.parse_time,
    ),
    "target": entries.parse_text,
    "status": _parse_failure,
    "ended_outages": _parse_count,
    **dict.fromkeys(("was_up", "removed"), _parse_flag),
    **dict.fromkeys(("cause", "escalation_cause", "late_warning"), causes.unpack),
}
