"""Pair the faults that a system logs with its monitor's alarms. Times are microseconds on the observer's clock.

Only the arrival of a line is known. Whatever the run's two ends, a buffer or a gap may explain is neither a miss nor a
false alarm.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from itertools import pairwise, takewhile
from math import inf
from statistics import fmean, median

import numpy as np

from experimento.faults.detect.log_events import (
    SECOND,
    LogEvent,
    Standing,
    arrive_in_blocks,
    group_by_id,
    list_alarms,
    list_faults,
    list_request_faults,
)
from experimento.runs.detection import LineDoubt
from experimento.sources import Gap
from experimento.sources.blocks import BLOCK_SILENCE, Arrival
from experimento.stats.intervals import binomial_p_value, pick_nearest_rank

_LEAD = 100_000  # two logs are read apart, so an alarm may arrive this long before its fault
_LEAD_BY_ID = SECOND  # an alarm that names its fault may even be written before it
_LEAST_PATIENCE = 10 * SECOND  # an alarm after the timeout may still be a late answer
_LEAST_PAIRS = 5  # that show how long an alarm takes
_LUCK = 0.005  # pairs that random alarms would give more often than this prove nothing


@dataclass(frozen=True, slots=True)
class PairingRules:
    """The period that counts, and what the experiment file says."""

    start: int
    end: int
    until: int  # the logs were read up to this moment, so that the last faults could be answered
    has_ids: bool = False
    is_one_log: bool = False
    are_requests: bool = False  # each fault is one request, whose alarm may come at any time after it was sent
    unjudged_ids: Sequence[str] = ()  # as in `UnservedRequests`; an id is "" if it is unknown
    timeout: int | None = None
    lasts: int = 0
    limit: int = 0  # the longest detection time that a requirement allows
    fault_gaps: Sequence[Gap] = ()
    alarm_gaps: Sequence[Gap] = ()
    earlier_alarm_ids: Collection[str] = ()  # of the alarms from before the run
    other_reading: LineDoubt | None = None  # of ids that come again; by default each is a new fault


@dataclass(frozen=True, slots=True)
class Pairing:
    """The faults and alarms that count."""

    faults: list[LogEvent]
    alarms: list[LogEvent]
    is_by_id: bool
    is_buffered: bool
    timeout: int
    patience: int  # how long after a fault an alarm may still be its late answer
    healthy: int  # time in which a false alarm would have been seen
    chance: float  # that a fault which the monitor missed was paired all the same
    doubts: Mapping[LineDoubt, int]  # the other readings of its ids, each with the number of events that it concerns


def pair_lines(fault_lines: Sequence[Arrival], alarm_lines: Sequence[Arrival], rules: PairingRules) -> Pairing:
    """Pair the lines of both logs, each in order of arrival."""
    faults, alarms, is_by_id = _list_events(fault_lines, alarm_lines, rules)
    timeout = rules.timeout or max(_halve_median_gap(faults), rules.limit)
    patience = max(_LEAST_PATIENCE, 2 * timeout)
    buffered_logs = _select_buffered(faults, alarms, rules)

    are_ids_reused = is_by_id and len({fault.line.id for fault in faults}) < len(faults)
    reach = patience if are_ids_reused and not buffered_logs else inf  # within it, an alarm is about its id's fault
    if is_by_id:
        limit = None if buffered_logs else rules.timeout
        windows: Mapping[LineDoubt | None, float] = {"recurring": limit or inf, "order": limit or patience}
        _pair_by_id(faults, alarms, limit or reach, window=windows.get(rules.other_reading), reach=reach)
        timeout = rules.timeout or patience
    elif not buffered_logs:
        _pair_by_arrival(faults, alarms, timeout, Standing.PAIRED)
        _ignore_repeated_alarms(faults, alarms, timeout, rules.lasts)
        _pair_by_arrival(faults, alarms, patience, Standing.LATE)
        if rules.timeout is None and _may_be_merely_slow(faults, alarms, patience, rules.end):
            _mark_alone([*faults, *alarms], Standing.LATE)

    if rules.other_reading == "recurring":
        _mark_alone((fault for fault in faults if fault.is_recurring), Standing.IGNORED)

    start, end = rules.start, rules.end
    reminders = _select(alarms, Standing.IGNORED)
    if not buffered_logs:
        start = _trim_ends(faults, alarms, rules, 0 if is_by_id else timeout, reach)
    elif not is_by_id:
        _mark_alone([*faults, *alarms], Standing.UNSURE)
    for events in buffered_logs:
        _allow_for_buffer(events, alarms if events is faults else faults, rules)
        end = min(end, events[-1].at)
    if are_ids_reused and buffered_logs:  # no time shows which fault of its id an alarm is about
        _mark_alone(faults, Standing.UNSURE)
        for alarm in (*reminders, *_select(alarms, Standing.ALONE)):
            alarm.standing = Standing.DISTANT
    _allow_for_unjudged(alarms, rules.unjudged_ids, is_by_id=is_by_id)
    _allow_for_gaps(faults, alarms, rules, rules.until - rules.start if buffered_logs else timeout, is_by_id=is_by_id)

    faults = _select_counted(faults, rules.end)
    if is_by_id:
        alarms = _select_counted(alarms, rules.end)
        chance = _estimate_chance_by_id(alarms)
        healthy = end - start
    else:
        chance = _estimate_chance_by_arrival(faults, alarms, timeout, rules)
        are_told_apart = chance < 1 and bool(_select(faults, Standing.PAIRED))
        if not (are_told_apart or rules.lasts or rules.are_requests):
            _mark_shared_alarms(faults, alarms, rules.timeout or patience)
        alarms = _select_counted(alarms, rules.end)
        waits = [(fault.at, fault.answer.at if fault.answer else fault.last_at + timeout) for fault in faults]
        healthy = end - start - measure_union(waits, start, end)
    doubts = _count_doubts(faults, alarms, rules, rules.timeout or patience, is_by_id=is_by_id)
    return Pairing(faults, alarms, is_by_id, bool(buffered_logs), timeout, patience, max(0, healthy), chance, doubts)


def _list_events(
    fault_lines: Sequence[Arrival], alarm_lines: Sequence[Arrival], rules: PairingRules
) -> tuple[list[LogEvent], list[LogEvent], bool]:
    """Return the faults, the alarms, and whether they are paired by id."""
    has_ids = rules.has_ids
    if rules.are_requests:
        faults, is_by_id = list_request_faults(fault_lines, has_ids=has_ids)
        has_ids = is_by_id
    else:
        trusts_ids = rules.other_reading == "components"
        faults, is_by_id = list_faults(fault_lines, rules.lasts, has_ids=has_ids, trusts_ids=trusts_ids)
    return faults, list_alarms(alarm_lines, rules.lasts, has_ids=has_ids, is_by_id=is_by_id), is_by_id


def _select_buffered(faults: list[LogEvent], alarms: list[LogEvent], rules: PairingRules) -> list[list[LogEvent]]:
    """Return the events of each log that arrives in blocks. Requests that are sent together also fail together."""
    if not rules.are_requests:
        return [events for events in (faults, alarms) if arrive_in_blocks(events)]
    return [alarms] if arrive_in_blocks(alarms) and not arrive_in_blocks(faults) else []


def _count_doubts(
    faults: Sequence[LogEvent], alarms: Sequence[LogEvent], rules: PairingRules, window: int, *, is_by_id: bool
) -> dict[LineDoubt, int]:
    """Count the events without a partner that another reading of their ids may explain."""
    unanswered = [fault for fault in faults if not fault.answer]
    doubts: dict[LineDoubt, int] = {}
    doubts["recurring"] = sum(fault.is_recurring or fault.may_be_continued for fault in unanswered)
    if is_by_id and not doubts["recurring"]:
        doubts["order"] = sum(
            not earlier.answer and later.answer is not None and later.answer.after <= earlier.last_at + window
            for same_id in group_by_id(faults).values()
            for earlier, later in pairwise(same_id)
        )
    if rules.has_ids and not (is_by_id or rules.lasts) and any(fault.line.id for fault in faults):
        doubts["components"] = len(unanswered) + len(_select(alarms, Standing.ALONE))
    return {doubt: number for doubt, number in doubts.items() if number}


def _halve_median_gap(faults: Sequence[LogEvent]) -> int:
    gaps = [later.at - earlier.at for earlier, later in pairwise(faults)]
    return max(_LEAD, round(median(gaps) / 2)) if gaps else _LEAST_PATIENCE


def _link(fault: LogEvent, alarm: LogEvent, standing: Standing) -> None:
    fault.answer = alarm.line
    fault.standing = alarm.standing = standing


def _pair_by_id(
    faults: Sequence[LogEvent], alarms: Sequence[LogEvent], timeout: float, *, window: float | None, reach: float
) -> None:
    """Give each alarm to the nearest fault of its id. With a `window`, it goes to the oldest unanswered one within it.

    An id's first alarm may come before its fault by `reach`. A later one may do so only by `_LEAD_BY_ID`: a reminder
    about fault 7 must not answer the fault 7 that follows a restart.
    """
    waiting_by_id = dict(group_by_id(faults))
    answered_by_id: dict[str, LogEvent] = {}
    for alarm in alarms:
        if (waiting := waiting_by_id.get(alarm.line.id)) is None:
            continue
        answered = answered_by_id.get(alarm.line.id)
        begun = list(takewhile(partial(_has_begun, alarm.at + _LEAD_BY_ID), waiting))
        if (
            window is None
        ):  # a missed fault must not take the next one's alarm, and so pass its miss on to the run's end
            begun = [fault for fault in begun if not answered or fault.at > answered.at]
        if begun and window is None:
            fault = min(begun, key=partial(_measure_distance, alarm.at))
        elif begun and window:
            fault = next((fault for fault in begun if alarm.line.after <= fault.last_at + window), begun[-1])
        elif answered:
            alarm.standing = Standing.IGNORED if alarm.line.after <= answered.last_at + reach else Standing.DISTANT
            continue
        elif _has_begun(alarm.at + reach, waiting[0]):
            fault = waiting[0]
        else:
            alarm.standing = Standing.DISTANT
            continue
        waiting.remove(fault)
        answered_by_id[alarm.line.id] = fault
        _link(fault, alarm, Standing.LATE if alarm.line.after > fault.last_at + timeout else Standing.PAIRED)


def _measure_distance(time: int, fault: LogEvent) -> int:
    return abs(fault.at - time)


def _has_begun(time: float, fault: LogEvent) -> bool:
    return fault.line.after <= time


def _pair_by_arrival(faults: Sequence[LogEvent], alarms: Sequence[LogEvent], window: int, standing: Standing) -> None:
    """Give each free alarm to the waiting fault whose window ends first. No other order makes more pairs.

    That is the oldest one, unless a slow request was sent before a quick one.
    """
    coming_by_id = group_by_id(_select(faults, Standing.ALONE))
    waiting_by_id = defaultdict[str, list[tuple[int, int, LogEvent]]](list)  # heaps
    for alarm in _select(alarms, Standing.ALONE):
        coming, waiting = coming_by_id[alarm.line.id], waiting_by_id[alarm.line.id]
        while coming and coming[0].line.after - _LEAD <= alarm.at:
            fault = coming.popleft()
            heappush(waiting, (fault.last_at + window, -len(coming), fault))
        while waiting:
            window_end, _order, fault = heappop(waiting)
            if alarm.line.after <= window_end:
                _link(fault, alarm, standing)
                break


def _may_be_merely_slow(faults: Sequence[LogEvent], alarms: Sequence[LogEvent], patience: int, end: int) -> bool:
    """Return whether a longer timeout would answer half the misses. A short one gives slow alarms to later faults."""
    retried = [LogEvent(fault.line, fault.last_at) for fault in faults]
    _pair_by_arrival(retried, [LogEvent(alarm.line, alarm.last_at) for alarm in alarms], patience, Standing.PAIRED)
    misses, remaining = (len(_select(_select_counted(events, end), Standing.ALONE)) for events in (faults, retried))
    return misses > 0 and 2 * remaining <= misses


def _ignore_repeated_alarms(faults: Sequence[LogEvent], alarms: Sequence[LogEvent], timeout: int, lasts: int) -> None:
    """A monitor may report a fault that lasts, or each of its lines, more than once."""
    starts = [fault.at for fault in faults]
    for alarm in _select(alarms, Standing.ALONE) if lasts else ():
        begun = bisect_right(starts, alarm.at)
        for fault in faults[max(0, begun - 2) : begun]:  # the next fault may have begun meanwhile
            window = max(lasts, timeout) if fault.last_at > fault.at else lasts
            if fault.answer and alarm.at <= fault.last_at + window:
                alarm.standing = Standing.IGNORED


def _mark_shared_alarms(faults: Sequence[LogEvent], alarms: Sequence[LogEvent], window: int) -> None:
    """Mark the faults that any alarm follows within the window, whichever fault it was given to.

    Two silences in a row get one alarm. Among faults that overlap, each later alarm then goes to the previous fault,
    and the fault that is left alone was in fact reported.
    """
    alarm_times = [alarm.at for alarm in alarms]
    for fault in faults:
        following = bisect_left(alarm_times, fault.line.after)
        fault.may_share_alarm = following < len(alarms) and alarms[following].line.after <= fault.last_at + window


def _trim_ends(
    faults: Sequence[LogEvent], alarms: Sequence[LogEvent], rules: PairingRules, timeout: int, reach: float
) -> int:
    """Ignore what may have its partner outside the run. Return the moment from which an alarm can be false.

    `timeout` is 0 for lines that are paired by id. An alarm beyond `reach` may be of another fault, and shows no lag.
    """
    lags = np.array([0, *(fault.answer.at - fault.last_at for fault in faults if fault.answer)], float)
    lags = lags[lags <= reach]
    lag = 2 * (round(pick_nearest_rank(lags, 0.95)) + _LEAD)
    lead = 2 * round(pick_nearest_rank(-lags, 0.95)) + _LEAD
    for alarm in (*_select(alarms, Standing.ALONE), *_select(alarms, Standing.DISTANT)):
        if not rules.start + lag <= alarm.at <= rules.until - lead:
            alarm.standing = Standing.IGNORED
    # The alarm of an earlier fault can take the first fault of the run, and leave that one's alarm alone.
    _mark_alone((alarm for alarm in alarms if alarm.at < rules.start + 2 * timeout), Standing.UNSURE)
    first_faults = [fault for fault in faults if fault.at < rules.start + lead]
    _mark_alone(
        (fault for fault in first_faults if timeout or fault.line.id in rules.earlier_alarm_ids), Standing.IGNORED
    )
    _mark_alone((fault for fault in faults if fault.last_at + max(lag, timeout) > rules.until), Standing.IGNORED)
    return rules.start + lag


def _allow_for_buffer(buffered: Sequence[LogEvent], others: Sequence[LogEvent], rules: PairingRules) -> None:
    """A log's first block begins before the run, and the partners of the other log's last lines are still unwritten."""
    flushes = [rules.start, *(event.at for event in buffered)]
    opening_end = next((flush for flush in flushes if flush > rules.start + _LEAST_PATIENCE), flushes[-1])
    _excuse_until_pair([event for event in buffered if event.at < opening_end + BLOCK_SILENCE], Standing.IGNORED)
    _excuse_until_pair([event for event in others if event.at < rules.start + _LEAST_PATIENCE], Standing.IGNORED)

    longest_wait = max(later - earlier for earlier, later in pairwise(flushes))
    pending = [event for event in others if event.at > flushes[-1] - _LEAST_PATIENCE]
    unanswered = _take_until_pair(pending[::-1])
    # A log that is overdue may have stopped. One log for both is in order, so it owes only the last few partners.
    may_have_stopped = rules.until - flushes[-1] > 2 * longest_wait or (rules.is_one_log and len(unanswered) > 3)
    _excuse_until_pair(pending[::-1], Standing.UNSURE if may_have_stopped else Standing.IGNORED)


def _allow_for_unjudged(alarms: Sequence[LogEvent], ids: Sequence[str], *, is_by_id: bool) -> None:
    """Each request that is no fault may explain one alarm: that of its id, or any if no id shows which."""
    known_ids = set(filter(None, ids)) if is_by_id else set()
    _mark_alone((alarm for alarm in alarms if alarm.line.id in known_ids), Standing.IGNORED)
    _mark_alone(_select(alarms, Standing.ALONE)[: len(ids) - len(known_ids)], Standing.UNSURE)


def _allow_for_gaps(
    faults: Sequence[LogEvent], alarms: Sequence[LogEvent], rules: PairingRules, timeout: int, *, is_by_id: bool
) -> None:
    """Doubt each fault or alarm whose partner may be in a gap of the other log.

    An alarm that a moment's gap hid was about as quick as the others. If they take 0.1 s, it hid none of 5 s earlier.
    """
    lags = [abs(fault.answer.at - fault.last_at) for fault in faults if fault.answer]
    usual_reach = min(timeout, 2 * (max(lags) + _LEAD)) if len(lags) >= _LEAST_PAIRS else timeout
    fault_times = [fault.at for fault in faults]
    neighbours = enumerate(pairwise([*fault_times, inf]))
    pauses = [index for index, (earlier, later) in neighbours if later - earlier > timeout + _LEAD]
    for events, gaps in ((faults, rules.alarm_gaps), (alarms, rules.fault_gaps)):
        alone = _select(events, Standing.ALONE)
        for gap in gaps:
            reach = timeout if gap.end - gap.start > SECOND else usual_reach
            end = gap.end if is_by_id else _find_end_of_shift(fault_times, pauses, gap.end, timeout)
            for event in alone:
                if gap.start - reach <= event.last_at and event.line.after <= end + reach:
                    event.standing = Standing.UNSURE
                    event.gap = gap


def _find_end_of_shift(fault_times: Sequence[int], pauses: Sequence[int], gap_end: int, timeout: int) -> int:
    """Return until when a line that is missing may shift the pairs: each alarm goes to a neighbour, up to a pause.

    `pauses` has the index of each fault that no other follows closely.
    """
    following = bisect_left(fault_times, gap_end)
    if following == len(fault_times) or fault_times[following] > gap_end + timeout + _LEAD:
        return gap_end
    return fault_times[pauses[bisect_left(pauses, following)]]


def _excuse_until_pair(events: Sequence[LogEvent], standing: Standing) -> None:
    """Excuse the events before the first pair. Those next to it are in doubt, since lines can overtake each other."""
    unpaired = _take_until_pair(events)
    _mark_alone(unpaired, standing)
    if rest := events[len(unpaired) :]:
        _mark_alone((event for event in rest if abs(event.at - rest[0].at) < SECOND), Standing.UNSURE)


def _take_until_pair(events: Sequence[LogEvent]) -> Sequence[LogEvent]:
    first_pair = next((index for index, event in enumerate(events) if event.standing is Standing.PAIRED), len(events))
    return events[:first_pair]


def _estimate_chance_by_id(alarms: Sequence[LogEvent]) -> float:
    """A voter that blames every request names every wrong one too. Trust none if a third of its alarms are false."""
    decided = len(alarms) - len(_select(alarms, Standing.UNSURE))
    strays = len(_select(alarms, Standing.ALONE)) + len(_select(alarms, Standing.DISTANT))
    return float(3 * strays >= decided > 0)


def _estimate_chance_by_arrival(
    faults: Sequence[LogEvent], alarms: Sequence[LogEvent], timeout: int, rules: PairingRules
) -> float:
    """Return the chance that a stray alarm falls within a fault's timeout; 1 if luck explains all the pairs."""
    lags = [fault.answer.at - fault.last_at for fault in _select(faults, Standing.PAIRED) if fault.answer]
    if not lags:
        return 0.0
    # If most alarms are slower than the default timeout, the quick ones may be slow answers to earlier faults.
    if rules.timeout is None and len(_select(faults, Standing.LATE)) > len(lags):
        return 1.0
    # How often would faults at random moments be followed by an alarm of their id as closely as these were?
    duration = max(1, rules.end - rules.start)
    reach = max(0, *lags) + round(fmean(fault.last_at - fault.at for fault in faults))
    covered_by_id = {
        name: measure_union([(alarm.at - reach, alarm.at + _LEAD) for alarm in same_id], rules.start, rules.end)
        for name, same_id in group_by_id(alarms).items()
    }
    covered = fmean(covered_by_id.get(fault.line.id, 0) for fault in faults)
    if binomial_p_value(len(faults) - len(lags), len(faults), 1 - covered / duration) > _LUCK:
        return 1.0

    # A system that works in ticks has one chance of an alarm per tick, however short the timeout is.
    tick = min((later.at - earlier.at for earlier, later in pairwise(alarms)), default=0)
    window = max(timeout, tick)
    windows = [(fault.at, fault.last_at + window) for fault in faults]
    free_time = duration - measure_union(windows, rules.start, rules.end)
    strays = sum(alarm.standing is not Standing.PAIRED for alarm in _select_counted(alarms, rules.end))
    return min(1.0, strays * window / max(window, free_time))


def measure_union(spans: Iterable[tuple[int, int]], start: int, end: int) -> int:
    """Return the time between `start` and `end` that the spans cover."""
    covered = 0
    for first, last in sorted(spans):
        covered += max(0, min(last, end) - max(first, start))
        start = max(start, last)
    return covered


def _select(events: Iterable[LogEvent], standing: Standing) -> list[LogEvent]:
    return [event for event in events if event.standing is standing]


def _select_counted(events: Iterable[LogEvent], end: int) -> list[LogEvent]:
    return [event for event in events if event.standing is not Standing.IGNORED and event.at <= end]


def _mark_alone(events: Iterable[LogEvent], standing: Standing) -> None:
    """Give this standing to the events that have no other."""
    for event in _select(events, Standing.ALONE):
        event.standing = standing
