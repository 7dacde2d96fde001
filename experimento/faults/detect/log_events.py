"""Join the matching lines of a log into faults or alarms. Times are microseconds on the observer's clock."""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import groupby, pairwise

from experimento.sources import Gap
from experimento.sources.blocks import BLOCK_GAP, BLOCK_SILENCE, Arrival

SECOND = 1_000_000
_DEFAULT_LASTS = SECOND  # lines of one id this close to its first are one fault, or one alarm
_EMPTY_READINGS = 5  # BLOCK_SILENCE, in readings: a slow query brings several rows at once without any buffer


class Standing(Enum):
    """What became of a fault or an alarm."""

    ALONE = auto()  # a miss, or a false alarm
    PAIRED = auto()
    LATE = auto()  # its likely partner is further away than the timeout
    UNSURE = auto()  # its partner may be in a buffer, in a gap, or before the run
    DISTANT = auto()  # ids are reused, and this alarm may be far from its fault: a reminder, or a false alarm
    IGNORED = auto()  # it belongs to one end of the run, or it repeats an alarm


@dataclass(slots=True, eq=False)
class LogEvent:
    """A fault or an alarm, of one line or several."""

    line: Arrival  # the first
    last_at: int
    lines: int = 1
    standing: Standing = Standing.ALONE
    answer: Arrival | None = None  # the alarm of a fault that is PAIRED or LATE
    may_share_alarm: bool = False  # the alarm of another fault may have answered this one too
    is_recurring: bool = False  # an earlier fault had its id, so without an alarm it may be that one again
    may_be_continued: bool = False  # a later fault has its id, and so may have been given its alarm
    gap: Gap | None = None  # in which its partner may be

    @property
    def at(self) -> int:
        return self.line.at


def list_faults(
    lines: Sequence[Arrival], lasts: int, *, has_ids: bool, trusts_ids: bool
) -> tuple[list[LogEvent], bool]:
    """Return the faults, and whether they are paired by id. The file's `lasts` decides which lines are one fault.

    `has_ids` says that the alarms have ids too. With `trusts_ids`, they name faults however often they come back.
    """
    faults = merge_lines(lines, lasts, burst=0 if lasts else _DEFAULT_LASTS)
    are_ids_of_faults = trusts_ids or _do_ids_name_faults(faults)
    if not are_ids_of_faults and _do_ids_count_up(faults):
        are_ids_of_faults = True
        faults = faults if lasts else _merge_consecutive_lines(lines, _DEFAULT_LASTS)
    if not are_ids_of_faults or (lasts and not has_ids):
        return merge_lines(lines if has_ids else _drop_ids(lines), lasts), False
    is_buffered = arrive_in_blocks(faults)
    if is_buffered:
        faults = _join_neighbours(faults)
    if is_buffered or not lasts:
        for same_id in group_by_id(faults).values():
            for earlier, later in pairwise(same_id):
                earlier.may_be_continued = later.is_recurring = True
    if not has_ids:
        for fault in faults:
            fault.line = fault.line._replace(id="")
    return faults, has_ids


def list_request_faults(requests: Sequence[Arrival], *, has_ids: bool) -> tuple[list[LogEvent], bool]:
    """Return one fault for each request, and whether they are paired by id. It lasts from its sending to its response.

    The id of a request that got no response is unknown, if only the response has it.
    """
    is_by_id = has_ids and all(request.id for request in requests)
    faults = [
        LogEvent(Arrival(request.after, request.after, request.id if is_by_id else ""), request.at)
        for request in sorted(requests)
    ]
    return faults, is_by_id


def list_alarms(lines: Sequence[Arrival], lasts: int, *, has_ids: bool, is_by_id: bool) -> list[LogEvent]:
    """Return the alarms. Only those that are paired by id can have several lines."""
    burst = min(lasts or _DEFAULT_LASTS, _DEFAULT_LASTS) if is_by_id else 0
    return _merge_consecutive_lines(lines if has_ids else _drop_ids(lines), burst)


def _join_neighbours(events: Sequence[LogEvent]) -> list[LogEvent]:
    """Join consecutive events of one id. The end of a buffer may have split the lines of a fault."""
    joined = []
    for _id, (first, *others) in groupby(events, key=lambda event: event.line.id):
        first.last_at = max(event.last_at for event in (first, *others))
        first.lines += sum(event.lines for event in others)
        joined.append(first)
    return joined


def _do_ids_name_faults(events: Sequence[LogEvent]) -> bool:
    """Return whether the ids come twice at most on average, or keep being new. Any others name components."""
    ids = [event.line.id for event in events]
    if not any(ids):
        return False
    first_half, second_half = set(ids[: len(ids) // 2]), set(ids[len(ids) // 2 :])
    return 2 * len(set(ids)) >= len(ids) or 2 * len(second_half - first_half) > len(second_half)


def _do_ids_count_up(events: Sequence[LogEvent]) -> bool:
    """Return whether the ids rise between restarts. Those of components come in any order, so half of them fall."""
    keys = [(len(event.line.id), event.line.id) for event in events]
    return 3 * sum(earlier < later for earlier, later in pairwise(keys)) > 2 * len(keys)


def _drop_ids(lines: Iterable[Arrival]) -> list[Arrival]:
    return [line._replace(id="") for line in lines]


def merge_lines(lines: Iterable[Arrival], lasts: int, burst: int = 0) -> list[LogEvent]:
    """Join the lines of one id that are closer than `lasts` to the previous one, or than `burst` to the first."""
    events = []
    latest: dict[str, LogEvent] = {}
    for line in lines:
        event = latest.get(line.id)
        if event and (line.at - event.last_at < lasts or line.at - event.at < burst):
            event.last_at = line.at
            event.lines += 1
        else:
            latest[line.id] = LogEvent(line, line.at)
            events.append(latest[line.id])
    return events


def _merge_consecutive_lines(lines: Iterable[Arrival], burst: int) -> list[LogEvent]:
    """Join an id's lines only if no other id comes between them: a count may come round within a `burst`."""
    runs = groupby(lines, key=lambda line: line.id)
    return [event for _id, same_id in runs for event in merge_lines(same_id, 0, burst)]


def arrive_in_blocks(events: Sequence[LogEvent]) -> bool:
    """Return whether over a third came after a silence, and together with another or with a bufferful of text."""
    groups: list[list[LogEvent]] = []
    for event in events:
        if not groups or event.at - groups[-1][-1].at > BLOCK_GAP:
            groups.append([])
        groups[-1].append(event)
    after_silence = groups[:1]
    for earlier, group in pairwise(groups):
        line = group[0].line
        if line.at - earlier[-1].at >= max(BLOCK_SILENCE, _EMPTY_READINGS * (line.at - line.after)):
            after_silence.append(group)
    together = sum(len(group) for group in after_silence if len(group) > 1)
    in_bulk = sum(event.line.is_in_bulk for group in after_silence for event in group)
    return 3 * in_bulk > len(events) or (together > 2 and 3 * together > len(events))


def group_by_id(events: Iterable[LogEvent]) -> defaultdict[str, deque[LogEvent]]:
    groups = defaultdict[str, deque[LogEvent]](deque)
    for event in events:
        groups[event.line.id].append(event)
    return groups
