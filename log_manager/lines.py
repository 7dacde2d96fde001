"""Compute the ledger rows and log lines that a message adds, without any I/O."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cache
from typing import NamedTuple

from comun.errors import MalformedMessage
from comun.i18n.language import _
from comun.ids import get_key
from comun.messages import Check, Hop, Status

MAX_FIELD_LENGTH = {
    "component": 200,
    "message": 10_000,
    "date": 64,
}  # maximum characters in each field of a custom event


class Row(NamedTuple):
    """The update to one check's ledger row. `times` is None for the hops that this update does not write."""

    id: str
    hops: int  # bit n - 1 set: the line of hop n is written
    status: Status | None
    times: tuple[int | None, ...]  # of hops 2 to 6


class Additions(NamedTuple):
    """The additions from one batch: ledger rows, events for `logs.txt` and answers for `call_center_status.txt`."""

    rows: list[Row]
    events: list[tuple[int, Hop, Status | None]]  # time, hop and, for RECEIVED, the status
    answers: list[tuple[str, Status]]


def get_hop_bit(hop: Hop) -> int:
    return 1 << (hop - 1)


def plan_additions(known: Mapping[str, int], hop: Hop, checks: Sequence[Check]) -> Additions:
    """Return the rows and lines to add for a batch at `hop`. `known` maps check ids to the hop bits already written.

    No event is written twice, and a check's first outcome (answered or abandoned) is final. Earlier events whose
    messages have not arrived are rebuilt from the check's hop times. Only the call center's checks have answers.
    """
    written = dict(known)
    result = Additions([], [], [])
    for check in checks:
        bits = written.get(check.id, 0)
        missing, added = _find_missing_events(bits, hop)
        if not missing:
            continue
        status = check.status if hop is Hop.RECEIVED else Status.UNANSWERED if hop is Hop.ABANDONED else None
        written[check.id] = bits | added
        times: list[int | None] = [None] * 6
        for event, column, index in missing:
            time = times[column] = check.trail[index]
            result.events.append((time, event, status))
        result.rows.append(Row(check.id, added, status, tuple(times[1:])))
        if hop is Hop.RECEIVED and status is not None and not get_key(check.id):
            result.answers.append((check.id, status))
    return result


@cache  # at most 64 × 6 cases; called for every check at every hop
def _find_missing_events(bits: int, hop: Hop) -> tuple[tuple[tuple[Hop, int, int], ...], int]:
    """Return the events that a message for `hop` adds to the hops in `bits`, and their bits.

    Each event is a tuple of its hop, its column in the row's times and its index in the check's trail.
    """
    ended = get_hop_bit(Hop.ABANDONED) | (get_hop_bit(Hop.RECEIVED) if hop is Hop.ABANDONED else 0)
    if bits & ended:
        return (), 0
    implied = [Hop.REQUESTED, Hop.ABANDONED] if hop is Hop.ABANDONED else [event for event in Hop if event <= hop]
    missing = tuple((event, event - 1, index) for index, event in enumerate(implied) if not bits & get_hop_bit(event))
    return missing, sum(get_hop_bit(event) for event, _, _ in missing)


def format_plain_line(
    component: object = None, message: object = None, date: object = None, *rest: object, **other: object
) -> str:
    """Format a custom event as one line of `logs.txt`, replacing unprintable characters with spaces.

    `date` is a string, a datetime or kombu's JSON encoding of a datetime. Raises MalformedMessage for invalid
    arguments.
    """
    if isinstance(date, dict) and date.get("__type__") == "datetime":
        with suppress(ValueError, TypeError, KeyError):
            date = datetime.fromisoformat(date["__value__"])
    if isinstance(date, datetime):
        local = date.astimezone() if date.tzinfo else date
        date = f"{local:%Y-%m-%d %H:%M:%S.%f}"
    values = {"component": component, "message": message, "date": date}
    if rest or other:
        raise MalformedMessage(_("write_log espera (componente, mensaje, fecha) o (salto, consultas)"))
    for name, value in values.items():
        if not isinstance(value, str) or len(value) > MAX_FIELD_LENGTH[name]:
            details = {"name": name, "most": MAX_FIELD_LENGTH[name], "found": repr(str(value)[:64])}
            raise MalformedMessage(_("{name} debe ser un texto de hasta {most} caracteres: {found}", **details))
    clean = {name: "".join(c if c.isprintable() else " " for c in str(value)) for name, value in values.items()}
    return f"[{clean['date']}] - {clean['component']} - {clean['message']}\n"
