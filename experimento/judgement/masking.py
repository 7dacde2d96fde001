"""Select the requests that show whether an injected fault was masked.

A served request earns credit only while the component is broken: from the fault's beginning until its recovery.
A failed request counts from the start of the first injection on, whenever it fails. Times are microseconds.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import NamedTuple

import numpy as np

from comun.i18n.language import _
from comun.stats.intervals import Interval, exact
from experimento.judgement.measures import Measures, flag_unjudged
from experimento.judgement.own_masking import flag_met_requests
from experimento.runs.events import EventKind
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import Flags
from experimento.stats.verdict import Estimate, estimate_rate

DEFAULT_HOLD = (
    5_000_000  # the default time for which a fault is held, and for which an instantaneous one counts as active
)
NOTHING = "nothing"  # the name of the baseline, which injects no fault
BEYOND_LIMIT = 2.0  # seconds for which a fault outlasts the limit of `time_without_service`
INSTANT = 500_000  # a single fault that is undone sooner is instantaneous
_PAUSE = 2_000_000  # time without a failure that ends an outage
_SPACINGS = 10  # so does a run of served requests this many times longer than was usual during the fault
_NEVER = 2**62


class InjectionTimes(NamedTuple):
    """The times of one injection."""

    started: int  # the injection began
    earliest: int  # the fault began no earlier: then, or when its component was last seen working
    injected: int  # the fault was certainly active
    undoing: int  # the undo began; an instantaneous fault counts as active for DEFAULT_HOLD
    undone: int  # it returned
    real_undo: float  # when the experiment really began to repair it; infinite if it never did
    reported: int = 0  # the monitor reported the recovery; 0 if it did not


class Masking(NamedTuple):
    """Flags for each request of a run."""

    during: Flags  # made while the component was broken, or failed during an injection
    stray: Flags  # failed between two faults or after the last
    exposed: Flags  # still open at the first injection, or made later

    @property
    def counted(self) -> Flags:
        return self.during | self.stray


def list_active_faults(run: Run) -> list[InjectionTimes]:
    """Return the run's injections in time order."""
    if record := run.detection:
        # A fault that ended by itself has that moment in place of its undo, which waited for the hold and the alarm.
        return [
            InjectionTimes(
                start.commanded_at, start.earliest, start.latest, end.earliest, end.latest,
                max(end.earliest, start.latest + record.hold, start.reported_at or 0), end.reported_at or 0,
            )
            for start, end in record.list_periods()
        ]  # fmt: skip
    last = max((record.intended + 1 for record in run.records), default=0)
    injections = iter(run.injections)
    faults = []
    for index, event in enumerate(run.events):
        if event.kind is not EventKind.INJECTED or event.name == NOTHING:
            continue
        ends = (later.at for later in run.events[index:] if (later.kind, later.name) == (EventKind.UNDONE, event.name))
        undone = next(ends, None)
        earliest = injected = event.at
        real_undo = undone or inf
        undoing = max(undone or last, injected + DEFAULT_HOLD)
        if injection := next(injections, None):
            earliest = max(earliest, injection.get("last_working", 0))
            injected = injection["injected"]
            real_undo = injection["undoing"] or inf
            undoing = int(min(real_undo, _NEVER)) if real_undo - injected >= INSTANT else injected + DEFAULT_HOLD
        faults.append(
            InjectionTimes(event.at, earliest, injected, undoing, max(undone or last, min(undoing, last)), real_undo)
        )
    return faults


def list_fault_spans(run: Run) -> list[tuple[int, int]]:
    """Return the start of each injection and the end of its undo."""
    return [(fault.started, fault.undone) for fault in list_active_faults(run)]


def select_requests(run: Run, measures: Measures, faults: list[InjectionTimes] | None = None) -> Masking:
    """Sort the requests by their relation to the run's faults, or to another reading of them."""
    if run.request_faults:
        met = flag_met_requests(run, run.request_faults)
        return Masking(met, np.zeros_like(met), met)
    faults = faults or list_active_faults(run)
    failed = ~measures.served
    during = np.zeros(len(failed), bool)
    for fault, recovered in _pair_with_recoveries(faults, measures):
        during |= (measures.done >= np.where(failed, fault.started, fault.injected)) & (measures.intended < recovered)
    # An accepted request that got no answer may have been in progress until its deadline.
    ended = np.where(failed & measures.accepted, measures.intended + round(run.deadline * 1e6), measures.done)
    exposed = during | (ended >= (faults[0].started if faults else _NEVER))
    return Masking(during, exposed & failed & ~during, exposed)


def begin_at_earliest(run: Run, measures: Measures) -> list[InjectionTimes]:
    """Return the best reading of the faults: each began as early as it can have, so more served requests count."""
    pairs = zip(list_active_faults(run), _list_first_failures(run, measures), strict=True)
    return [
        fault._replace(injected=min(fault.earliest, max(fault.started, failure or _NEVER))) for fault, failure in pairs
    ]


def begin_at_latest(run: Run, measures: Measures, shown: Sequence[bool], timed: Sequence[bool]) -> list[InjectionTimes]:
    """Return the worst reading: a fault that nothing `timed` began with its first failure, and one not `shown`, never.

    A primary drains for 8 s, and then 1 s of requests fail. Its drain must not count as masking.
    The suite repeats a fault by itself only while no request fails, so any later injection earns nothing either.
    """
    faults = []
    has_failed = False
    first_failures = _list_first_failures(run, measures)
    for fault, failure, is_shown, is_timed in zip(list_active_faults(run), first_failures, shown, timed, strict=True):
        is_credited = is_shown and not has_failed
        beginning = fault.injected if is_timed else max(fault.injected, failure)
        faults.append(fault._replace(injected=beginning if is_credited else _NEVER))
        has_failed |= bool(failure and run.injections)
    return faults


def flag_during_faults(run: Run, measures: Measures) -> Flags:
    """Flag the requests that were in progress, or started, between the start of an injection and the recovery."""
    during = np.zeros(len(measures.intended), bool)
    for fault, recovered in _pair_with_recoveries(list_active_faults(run), measures):
        during |= (measures.done >= fault.started) & (measures.intended < recovered)
    return during


def count_noticed_faults(run: Run, measures: Measures) -> int:
    """Count the injections during which some request was not served."""
    return sum(map(bool, _list_first_failures(run, measures)))


def _list_first_failures(run: Run, measures: Measures) -> list[int]:
    """Return when the first request that failed during each fault was made; 0 if none failed."""
    failed = ~measures.served & ~flag_unjudged(run, measures)
    times = []
    for fault, recovered in _pair_with_recoveries(list_active_faults(run), measures):
        failures = measures.intended[failed & (measures.done >= fault.started) & (measures.intended < recovered)]
        times.append(int(failures[0]) if len(failures) else 0)
    return times


def estimate_masked_share(served: Flags, outage: int = 1) -> Estimate:
    """Estimate the share served during the faults.

    The lower bound allows for clustered failures, as for any share. The upper bound does not: an outage that coincides
    with an injected fault is its effect, and no chance event.
    """
    share = estimate_rate(served, outage)
    return replace(share, interval=Interval(share.interval.low, exact(share.good, share.total).high))


def explain_masking_doubt(run: Run, measures: Measures) -> str:
    """Return why the run cannot prove masking, however many requests were served; "" if it can."""
    if not (faults := list_active_faults(run)):
        return ""
    if run.detection:
        shortest_hold = min(fault.undoing - fault.injected for fault in faults)
        if shortest_hold >= (run.detection.hold or DEFAULT_HOLD):
            return ""
        return _(
            "algún fallo se deshizo a los {time}: una caché o un reintento pudo ocultarlo",
            time=format_duration(shortest_hold),
        )
    is_cut = run.injections and measures.intended.max(initial=0) < min(faults[-1].undoing, faults[-1].real_undo)
    return _("la carga terminó antes que el fallo") if is_cut else ""


def _pair_with_recoveries(faults: list[InjectionTimes], measures: Measures) -> list[tuple[InjectionTimes, int]]:
    limits = [*(fault.started for fault in faults), _NEVER][1:]
    pairs = zip(faults, limits, strict=True)
    return [(fault, min(limit, _find_recovery_time(fault, limit, measures))) for fault, limit in pairs]


def _find_recovery_time(fault: InjectionTimes, limit: int, measures: Measures) -> int:
    """Return when the component worked again.

    If requests were failing around the undo, it is the end of that outage: `undo` may return, and the monitor may
    report "up", too early or too late. Otherwise it is the later of those two.
    """
    first, last = np.searchsorted(measures.intended, (fault.injected, limit))
    rows = first + np.flatnonzero(~measures.served[first:last])
    if len(rows) and 0 < fault.reported < fault.undoing:  # a supervisor repaired it before the undo
        repaired = max(fault.injected, fault.reported)
        fault = fault._replace(undoing=repaired, undone=repaired)
    announced = max(fault.undoing, fault.undone, fault.reported)
    undoing = np.searchsorted(measures.intended, fault.undoing)
    spacing = (undoing - first) / failures if (failures := int((rows < undoing).sum())) else np.inf
    rows = rows[measures.intended[rows] >= fault.undoing - _PAUSE]
    times = measures.intended[rows]
    if not len(rows) or times[0] > announced + _PAUSE:
        return announced
    is_break = (np.diff(times) > _PAUSE) | (np.diff(rows) > _SPACINGS * spacing)
    breaks = np.flatnonzero(is_break & (times[1:] > fault.undoing))
    return max(fault.undoing, int(times[breaks[0] if len(breaks) else -1]) + 1)
