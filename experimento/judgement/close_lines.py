"""Find out whether a system logs several lines for each fault, and join them as `lasts` would. Times are microseconds.

Faults at random moments are sometimes close too. So lines are only joined if far more of them are close than the rate
of the others explains, or if the monitor missed only close ones.
"""

from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import ceil, floor, log, log10
from typing import NamedTuple

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.runs.fault_record import (
    Alarm,
    FaultRecord,
    ObservedFault,
    PairingMethod,
    ReportOutcome,
    Transition,
)
from experimento.stats.intervals import Floats

_LEAST_EVIDENCE = 4.0  # a log-likelihood ratio, which chance reaches at one limit in about 400
_LEAST_RATE_RATIO = 2.0  # among thousands of faults, a slight change of their rate is significant too
_LIMIT_STEP = 1.25  # the ratio between two limits that are tried
_LONGEST_PAUSE = 4.0  # times the median; a longer one does not lower the estimated rate
_FEW_FAULTS = 5
_MOST_LINES = 20  # of each of so few faults; more are rather the busy periods of the system
_MOST_CROWDED = 2 / 3  # if a larger share of the faults has a neighbour that near, it is not close
_LUCK = 0.05  # misses at random would all be that close to another fault this often
_MARGIN = 1.5  # of `lasts` over the longest time between two lines of a fault
_LEAST_LASTS = 50_000  # on a busy machine, lines that were written together may be read this far apart
_PATIENCE = 10_000_000  # the least time for which a line can take a late alarm


class _Report(NamedTuple):
    at: int
    silent_until: int


@dataclass(frozen=True, slots=True)
class JoinedLines:
    """What a run would have recorded if its file had set `lasts`."""

    record: FaultRecord
    lasts: int
    lines: int


def join_close_lines(record: FaultRecord) -> JoinedLines | None:
    """Return each group of lines as one fault; None if `lasts` is set, or if the lines do not come in groups."""
    if not record.log or record.log.lasts or record.log.is_of_requests or not record.faults:
        return None
    if record.pairing is PairingMethod.BY_ID and not any(fault.id for fault in record.faults):
        return None  # without the stored ids, close lines may well be those of different requests
    lines_by_id = defaultdict[str, list[ObservedFault]](list)
    for line in record.faults:
        lines_by_id[line.id].append(line)
    resolution = max(1, record.poll, round(np.median([line.known_at - line.start.earliest for line in record.faults])))

    # A fault may write two lines at once and a third 300 ms later, so the groups are examined again.
    lasts = 0
    while True:
        groups_by_id = {name: _group_lines(lines, lasts) for name, lines in lines_by_id.items()}
        gaps = np.concatenate([_measure_gaps(groups, record.log.watched) for groups in groups_by_id.values()])
        faults_by_id = {name: _pair_again(groups, record.timeout) for name, groups in groups_by_id.items()}
        joined_faults = [fault for faults in faults_by_id.values() for fault in faults]
        limit = _find_longest_close_gap(gaps, resolution) or _find_gap_of_misses(joined_faults, gaps, resolution)
        longer_lasts = _round_up(max(_MARGIN * limit, _LEAST_LASTS))
        fewer_faults = sum(len(_group_lines(lines, longer_lasts)) for lines in lines_by_id.values())
        are_busy_periods = fewer_faults < _FEW_FAULTS and len(record.faults) > _MOST_LINES * fewer_faults
        if not limit or longer_lasts <= lasts or are_busy_periods:
            break
        lasts = longer_lasts
    if len(gaps) == len(record.faults):
        return None

    def is_repeated(alarm: Alarm) -> bool:
        faults = faults_by_id.get(alarm.id, [])
        latest = bisect_right(faults, alarm.at, key=lambda fault: fault.known_at) - 1
        if latest < 0 or faults[latest].start.outcome is not ReportOutcome.SEEN:
            return False
        return alarm.at <= groups_by_id[alarm.id][latest][-1].known_at + max(lasts, record.timeout)

    false_alarms = [alarm for alarm in record.false_alarms if not is_repeated(alarm)]
    return JoinedLines(replace(record, faults=joined_faults, false_alarms=false_alarms), lasts, len(record.faults))


def advise_lasts(joined: JoinedLines) -> str:
    """Give the `lasts` that makes one fault of each group of lines."""
    return _(
        "los fallos leídos llegan en grupos (líneas: {lines}, grupos: {groups}): si cada grupo es un solo fallo, "
        'escriba lasts = "{lasts}ms" en [[fault]], y si no, lasts = "1ms"',
        lines=count(joined.lines),
        groups=count(len(joined.record.faults)),
        lasts=str(joined.lasts // 1_000),
    )


def _group_lines(lines: Sequence[ObservedFault], lasts: int) -> list[list[ObservedFault]]:
    groups: list[list[ObservedFault]] = []
    for line in lines:
        if not groups or abs(line.known_at - groups[-1][-1].known_at) >= lasts:
            groups.append([])
        groups[-1].append(line)
    return groups


def _measure_gaps(groups: Sequence[Sequence[ObservedFault]], watched: int) -> Floats:
    """Return the time from each group to the next. The last one gets the rest of the time that was watched."""
    starts = np.array([group[0].known_at for group in groups], float)
    return np.diff(starts, append=starts[0] + watched).clip(min=0)


def _find_longest_close_gap(gaps: Floats, resolution: int) -> float:
    """Return the limit below which gaps are most clearly too frequent for independent faults; 0 if there is none.

    Independent faults come as often just after another as later on. So the share of gaps up to a limit is at most the
    share of the time up to that limit, also if the system works in ticks.
    """
    best_evidence, best_limit = _LEAST_EVIDENCE, 0.0
    tried = float(resolution)
    while (far_gaps := gaps[gaps > tried]).size:
        close_gaps = gaps[gaps <= tried]
        tried *= _LIMIT_STEP
        are_busy_periods = far_gaps.size < _FEW_FAULTS and gaps.size > _MOST_LINES * far_gaps.size
        if not close_gaps.size or are_busy_periods:
            continue
        pauses = far_gaps - close_gaps.max()
        limit = float(close_gaps.max()) + resolution
        close_time = gaps.size * limit
        far_time = np.minimum(pauses, _LONGEST_PAUSE * np.median(pauses)).sum()
        close_rate, far_rate = close_gaps.size / close_time, far_gaps.size / far_time
        mean_rate = gaps.size / (close_time + far_time)
        evidence = close_gaps.size * log(close_rate / mean_rate) + far_gaps.size * log(far_rate / mean_rate)
        if close_rate >= _LEAST_RATE_RATIO * far_rate and evidence > best_evidence:
            best_evidence, best_limit = evidence, limit
    return best_limit


def _find_gap_of_misses(faults: Sequence[ObservedFault], gaps: Floats, resolution: int) -> float:
    """Return the time within which every miss has a neighbour; 0 if chance explains that.

    A heartbeat logs each silence, and two in a row get one alarm. A weak monitor also misses isolated faults.
    """
    is_missed = np.array([fault.start.outcome is ReportOutcome.MISSED for fault in faults])
    nearest = np.minimum(gaps, np.roll(gaps, 1))
    limit = float(nearest[is_missed].max(initial=0)) + resolution
    crowded_share = (nearest <= _LIMIT_STEP * limit).mean()
    return limit if crowded_share <= _MOST_CROWDED and crowded_share ** is_missed.sum() <= _LUCK else 0.0


def _round_up(time: float) -> int:
    """Round up to two significant digits."""
    unit: int = 10 ** floor(log10(time / 10))
    return ceil(time / unit) * unit


def _pair_again(groups: Sequence[Sequence[ObservedFault]], timeout: int) -> list[ObservedFault]:
    """Return each group as one fault. The spare lines of one may have taken the alarms of the next ones."""
    starts = [line.start for group in groups for line in group]
    late_alarms = [_Report(start.late_at, start.late_at) for start in starts if start.late_at]
    timely_alarms = [_Report(start.reported_at, start.silent_until) for start in starts if start.reported_at]
    alarms = deque(sorted([*timely_alarms, *late_alarms]))
    faults = []
    doubt: Transition | None = None  # the latest line that may have taken an alarm whose time was not stored
    for group in groups:
        first, deadline = group[0], group[-1].known_at + timeout
        doubt = next((line.start for line in group[::-1] if line.start.outcome is ReportOutcome.UNOBSERVED), doubt)
        own_alarms = [line.start.reported_at for line in group if line.start.reported_at]
        while alarms and alarms[0].at < min([first.start.earliest, *own_alarms]):
            alarms.popleft()
        start = Transition(first.start.earliest, first.known_at, ReportOutcome.MISSED, deadline)
        if alarms and alarms[0].silent_until <= deadline:
            at, silent_until = alarms.popleft()
            start = replace(start, outcome=ReportOutcome.SEEN, silent_until=silent_until, reported_at=at)
        elif doubt and first.known_at <= doubt.latest + max(_PATIENCE, 2 * timeout):
            start = replace(start, outcome=doubt.outcome, silent_until=first.known_at, obstacle=doubt.obstacle)
        faults.append(replace(first, start=start))
    return faults
