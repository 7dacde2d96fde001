"""Select the requests that show whether an injected fault was masked.

A served request earns credit only while the component is broken: from the end of the injection until its recovery.
A failed request counts from the start of the first injection on, whenever it fails. Times are microseconds.
"""

from dataclasses import replace
from typing import NamedTuple

import numpy as np

from comun.i18n.language import _
from comun.stats.intervals import Interval, exact
from experimento.judgement.measures import Measures, flag_unjudged
from experimento.runs.events import EventKind
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import Flags
from experimento.stats.verdict import Estimate, estimate_rate

DEFAULT_HOLD = (
    5_000_000  # the default time for which a fault is held, and for which an instantaneous one counts as active
)
NOTHING = "nothing"  # the name of the baseline, which injects no fault
INSTANT = 500_000  # a single fault that is undone sooner is instantaneous
_PAUSE = 2_000_000  # time without a failure that ends an outage
_SPACINGS = 10  # so does a run of served requests this many times longer than was usual during the fault
_NEVER = 2**62


class InjectionTimes(NamedTuple):
    """The times of one injection."""

    started: int  # the injection began
    injected: int  # it returned, so the fault was certainly active
    undoing: int  # the undo began
    undone: int  # it returned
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
    if run.detection:
        return [
            InjectionTimes(start.earliest, start.latest, end.earliest, end.latest, end.reported_at or 0)
            for start, end in run.detection.list_periods()
        ]
    last = max((record.intended + 1 for record in run.records), default=0)
    faults = []
    for index, event in enumerate(run.events):
        if event.kind is EventKind.INJECTED and event.name != NOTHING:
            ends = (
                later.at for later in run.events[index:] if (later.kind, later.name) == (EventKind.UNDONE, event.name)
            )
            undone = next(ends, last)
            injected = event.at
            undoing = max(undone, event.at + DEFAULT_HOLD)
            if run.injection is not None:
                injected = run.injection["injected"]
                undoing = run.injection["undoing"] or _NEVER
                undoing = undoing if undoing - injected >= INSTANT else injected + DEFAULT_HOLD
            faults.append(InjectionTimes(event.at, injected, undoing, max(undone, min(undoing, last))))
    return faults


def list_fault_spans(run: Run) -> list[tuple[int, int]]:
    """Return the start of each injection and the end of its undo."""
    return [(fault.started, fault.undone) for fault in list_active_faults(run)]


def select_requests(run: Run, measures: Measures) -> Masking:
    """Sort the requests by their relation to the run's faults."""
    faults = list_active_faults(run)
    failed = ~measures.served
    during = np.zeros(len(failed), bool)
    for fault, recovered in _pair_with_recoveries(faults, measures):
        during |= (measures.done >= np.where(failed, fault.started, fault.injected)) & (measures.intended < recovered)
    # An accepted request that got no answer may have been in progress until its deadline.
    ended = np.where(failed & measures.accepted, measures.intended + round(run.deadline * 1e6), measures.done)
    exposed = during | (ended >= (faults[0].started if faults else _NEVER))
    return Masking(during, exposed & failed & ~during, exposed)


def flag_during_faults(run: Run, measures: Measures) -> Flags:
    """Flag the requests that were in progress, or started, between the start of an injection and the recovery."""
    during = np.zeros(len(measures.intended), bool)
    for fault, recovered in _pair_with_recoveries(list_active_faults(run), measures):
        during |= (measures.done >= fault.started) & (measures.intended < recovered)
    return during


def count_noticed_faults(run: Run, measures: Measures) -> int:
    """Count the injections during which some request was not served."""
    failed = ~measures.served & ~flag_unjudged(run, measures)
    noticed = 0
    for fault, recovered in _pair_with_recoveries(list_active_faults(run), measures):
        is_during = (measures.done >= fault.started) & (measures.intended < recovered)
        noticed += bool((failed & is_during).any())
    return noticed


def estimate_masked_share(served: Flags, outage: int = 1) -> Estimate:
    """Estimate the share served during the faults.

    The lower bound allows for clustered failures, as for any share. The upper bound does not: an outage that coincides
    with an injected fault is its effect, and no chance event.
    """
    share = estimate_rate(served, outage)
    return replace(share, interval=Interval(share.interval.low, exact(share.good, share.total).high))


def explain_masking_doubt(run: Run, measures: Measures, target: float = 0.0) -> str:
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
    if run.injection is not None:
        is_cut = measures.intended.max(initial=0) < min(faults[-1].undoing, run.injection["undoing"] or _NEVER)
        return _("la carga terminó antes que el fallo") if is_cut else ""
    # The run does not record how long its injection took, so the fault may have begun at the first failure.
    served = measures.served[select_requests(run, measures).counted]
    if served.all() or served[served.argmin() :].mean() >= target:
        return ""
    return _("no consta cuánto tardó la inyección, y desde la primera petición fallida no se alcanza el objetivo")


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
