"""Compute the ledger rows and log lines that a message adds, without any I/O."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cache
from typing import NamedTuple

from comun.checks import Check, decode
from comun.errors import MalformedMessage
from comun.i18n.language import _
from comun.ids import get_key
from comun.messages import PATH_HOPS, Hop, Status

# Maximum characters in each field of a custom event.
MAX_FIELD_LENGTH = {"component": 200, "message": 10_000, "date": 64}
TRAIL_LENGTH = {**{hop: int(hop) for hop in Hop}, Hop.ABANDONED: 2}  # requested and abandoned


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
    additions = Additions(rows=[], events=[], answers=[])
    is_answer = hop is Hop.RECEIVED
    status_without_answer = Status.UNANSWERED if hop is Hop.ABANDONED else None
    for check in checks:
        written_bits = written.get(check.id, 0)
        missing_events, added_bits = _find_missing_events(written_bits, hop)
        if not missing_events:
            continue
        status = check.status if is_answer else status_without_answer
        written[check.id] = written_bits | added_bits
        times: list[int | None] = [None] * 6  # one for each hop
        for event, column, index in missing_events:
            time = check.trail[index]
            times[column] = time
            additions.events.append((time, event, status))
        additions.rows.append(Row(check.id, added_bits, status, tuple(times[1:])))
        if is_answer and status is not None and not get_key(check.id):
            additions.answers.append((check.id, status))
    return additions


@cache  # at most 64 × 6 cases; called for every check at every hop
def _find_missing_events(bits: int, hop: Hop) -> tuple[tuple[tuple[Hop, int, int], ...], int]:
    """Return the events that a message for `hop` adds to the hops in `bits`, and their bits.

    Each event is a tuple of its hop, its column in the row's times and its index in the check's trail.
    """
    written_hops = {event for event in Hop if bits & get_hop_bit(event)}
    # A check's first outcome is final.
    if Hop.ABANDONED in written_hops:
        return (), 0
    if hop is Hop.ABANDONED and Hop.RECEIVED in written_hops:
        return (), 0

    trail_hops = (Hop.REQUESTED, Hop.ABANDONED) if hop is Hop.ABANDONED else PATH_HOPS[:hop]
    missing_events = []
    added_bits = 0
    for index, event in enumerate(trail_hops):
        if event not in written_hops:
            missing_events.append((event, event - 1, index))
            added_bits |= get_hop_bit(event)
    return tuple(missing_events), added_bits


def decode_hop_report(number: object, batch: object) -> tuple[Hop, list[Check]]:
    """Decode the arguments with which a role calls `write_log`. Raises MalformedMessage."""
    if type(number) is not int or number not in TRAIL_LENGTH:
        raise MalformedMessage(_("salto desconocido: {found}", found=repr(str(number)[:64])))
    hop = Hop(number)
    return hop, decode(batch, TRAIL_LENGTH[hop])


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
    line = f"[{date}] - {component} - {message}"
    printable = "".join(character if character.isprintable() else " " for character in line)
    return f"{printable}\n"
