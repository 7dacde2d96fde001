"""A check in transit, and the JSON in which a message carries a batch of them."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple

from comun.causes import UNRECORDED, Cause, Obstacle, unpack
from comun.errors import MalformedMessage
from comun.i18n.language import _, ngettext
from comun.ids import requested_at
from comun.messages import MAX_BATCH, PATH_HOPS, Hop, Status

EARLIEST = 1_577_836_800_000_000  # microseconds; timestamps are valid from 2020
LATEST = 4_102_444_800_000_000  # and until 2100


class Reading(NamedTuple):
    """What the probe of a named target measured. Only a queue has a length and a wait."""

    latency: int  # microseconds
    length: int | None = None  # messages
    wait: int | None = None  # microseconds for which the latest probe task waited, or has been waiting
    obstacle: int | None = None  # an `Obstacle`, if the target was checked only in part

    def encode(self) -> list[int]:
        return [value for value in self if value is not None]

    @classmethod
    def decode(cls, values: Sequence[object]) -> Reading:
        """Raises ValueError unless `values` is the output of `encode`."""
        counts = [value for value in values if type(value) is int and 0 <= value < 2**53]
        if len(counts) != len(values) or not 1 <= len(counts) <= len(cls._fields):
            raise ValueError("not a reading")
        # A partly read response has no length and no wait. A stored one may have placeholders for them.
        if len(counts) in (2, 4) and counts[-1] == Obstacle.PARTLY_READ:
            return cls(counts[0], obstacle=counts[-1])
        if len(counts) == 2:
            raise ValueError("not a reading")
        return cls(*counts)


class Check(NamedTuple):
    """A check in transit: its id, the receptor's answer (None until there is one) and its trail of timestamps.

    `trail[n]` is the time of hop n + 1 in microseconds since the epoch, UTC. `trail[0]` is encoded in the id.
    """

    id: str
    status: Status | None
    trail: tuple[int, ...]
    recorded_cause: Cause = UNRECORDED  # read it through `cause`, because a task may replace the status
    reading: Reading | None = None  # what the probe of a named target measured

    @property
    def events(self) -> list[tuple[Hop, int]]:
        """The check's hops with their timestamps, in order. An unanswered check has REQUESTED and ABANDONED."""
        hops = (Hop.REQUESTED, Hop.ABANDONED) if self.status is Status.UNANSWERED else PATH_HOPS
        return list(zip(hops, self.trail, strict=False))

    @property
    def cause(self) -> Cause | None:
        """The cause of an "unavailable" (UNRECORDED if the answer gave none); None for any other status."""
        return self.recorded_cause if self.status is Status.UNAVAILABLE else None


def make_failed(check_id: str, trail: tuple[int, ...], cause: Cause) -> Check:
    """Create a check that is unavailable because of `cause`."""
    return _make_check((check_id, _UNAVAILABLE, trail, cause, None))


def with_answer(check: Check, cause: Cause | None) -> Check:
    """Return the check as available, or as unavailable because of `cause`."""
    if cause is None:
        return _make_check((check.id, _AVAILABLE, check.trail, UNRECORDED, None))
    return make_failed(check.id, check.trail, cause)


_make_check: Callable[[tuple[object, ...]], Check] = partial(tuple.__new__, Check)  # `Check(…)` in half the time
# A batch as JSON: [[id, status, time of hop 2, time of hop 3, …], …]. An unavailable check may add its cause, and
# an answered one may end with its reading, a list.
Wire = list[list[str | int | list[int] | None]]


def make_requested(ids: Iterable[str]) -> list[Check]:
    """Create checks at their first hop."""
    return [Check(check_id, None, (requested_at(check_id),)) for check_id in ids]


def stamp(checks: Sequence[Check], take: Callable[[int], Iterable[int]]) -> list[Check]:
    """Return the checks with a timestamp appended to each trail. `take(n)` returns n timestamps (`Clock.take`)."""
    times = take(len(checks))
    return [
        _make_check((check_id, status, (*trail, time), cause, reading))
        for (check_id, status, trail, cause, reading), time in zip(checks, times, strict=True)
    ]


def encode(checks: Iterable[Check]) -> Wire:
    """Convert each check to `[id, status, time of hop 2, ...]`, followed by its cause and reading if it has them.

    The time of hop 1 is omitted because the id contains it.
    """
    entries = []
    for check_id, status, trail, cause, reading in checks:
        entry: list[str | int | list[int] | None] = [check_id, status, *trail[1:]]
        if status is _UNAVAILABLE and cause is not UNRECORDED:
            entry.append(cause.packed)
        if reading and status in _ANSWERS:
            entry.append(reading.encode())
        entries.append(entry)
    return entries


def decode(batch: object, hops: int) -> list[Check]:
    """Convert a batch in wire format to checks whose trails have `hops` timestamps.

    Raises MalformedMessage unless it is a list of 1 to MAX_BATCH well-formed entries. A check must have a status from
    hop 3 (ANSWERED) on, and none before. Only an unavailable check may have a cause.
    """
    if not isinstance(batch, list) or not 1 <= len(batch) <= MAX_BATCH:
        raise MalformedMessage(_("se esperaba una lista de 1 a {n} consultas", n=MAX_BATCH))
    is_answered = hops >= Hop.ANSWERED
    return [_decode_check(entry, hops, is_answered) for entry in batch]


def _decode_check(entry: object, hops: int, is_answered: bool) -> Check:
    """Decode `[id, status, time of hop 2, …]`, which a cause, a reading or both may follow."""
    if not isinstance(entry, list):
        raise _wrong_length(entry, hops)
    extra_fields = len(entry) - (hops + 1)
    if extra_fields == 0:
        check_id, status, *times = entry
        cause = None
    elif extra_fields == 1 and entry[1] == _UNAVAILABLE and type(entry[-1]) is str:
        check_id, status, *times, cause = entry
    elif extra_fields > 0 and is_answered and type(entry[-1]) is list:
        return _decode_measured(entry, hops)
    else:
        raise _wrong_length(entry, hops)

    trail = (requested_at(check_id), *times)
    for time in trail:
        if type(time) is not int or not EARLIEST <= time < LATEST:
            raise MalformedMessage(_("hora absurda: {time!r}", time=str(time)[:64]))

    if is_answered and type(status) is int and 0 <= status <= 1:
        status = _ANSWERS[status]
    elif is_answered or status is not None:
        raise _wrong_status(status, hops)
    if cause is None:
        return _make_check((check_id, status, trail, UNRECORDED, None))
    return make_failed(check_id, trail, _decode_cause(cause))


_ANSWERS = (Status.UNAVAILABLE, Status.AVAILABLE)
_AVAILABLE = Status.AVAILABLE
_UNAVAILABLE = Status.UNAVAILABLE


def _decode_measured(entry: list[Any], hops: int) -> Check:
    """Decode an entry that ends with a reading."""
    try:
        reading = Reading.decode(entry[-1])
    except ValueError:
        raise _wrong_length(entry, hops) from None
    if type(entry[-2]) is list:  # a second reading
        raise _wrong_length(entry, hops)
    (check,) = decode([entry[:-1]], hops)
    return check._replace(reading=reading)


def _decode_cause(packed: str) -> Cause:
    try:
        return unpack(packed)
    except ValueError:
        raise MalformedMessage(_("causa desconocida: {found!r}", found=packed[:64])) from None


def _wrong_length(entry: object, hops: int) -> MalformedMessage:
    return MalformedMessage(
        ngettext(
            "se esperaba una consulta con {n} salto: {found!r}",
            "se esperaba una consulta con {n} saltos: {found!r}",
            hops,
            n=hops,
            found=str(entry)[:64],
        )
    )


def _wrong_status(status: object, hops: int) -> MalformedMessage:
    return MalformedMessage(
        ngettext(
            "estado imposible tras {n} salto: {found!r}",
            "estado imposible tras {n} saltos: {found!r}",
            hops,
            n=hops,
            found=str(status)[:64],
        )
    )
