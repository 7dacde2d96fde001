"""Measure a fault's effect from a run's records and trails: availability by phase, losses and recovery time."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby, pairwise
from typing import Any

import numpy as np

from comun.i18n.language import _
from experimento.exits import Exit
from experimento.faults.catalogue import Fault
from experimento.judgement.logged_values import is_logged_result
from experimento.judgement.masking import DEFAULT_HOLD, NOTHING, list_fault_spans
from experimento.judgement.measures import (
    Measures,
    compute_share_by_time,
    count_unknown_outcomes,
    is_wholly_unjudged,
    measure_run,
)
from experimento.judgement.periods import Periods, split_by_fault
from experimento.judgement.readings import advise_on_marks, fail_marked_requests
from experimento.judgement.summary import summarize
from experimento.judgement.unmeasured import get_measured_count
from experimento.judgement.witness_times import assume_earliest_ends, flag_borderline
from experimento.reports.judge_folder import read_requirements
from experimento.runs.latency import END_TO_END
from experimento.runs.models import FaultTimes
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags
from experimento.stats.metrics import Metric, find_metric
from experimento.stats.verdict import Estimate, estimate_rate

SERVICE = 0.99  # default availability target, both overall and after the fault
WINDOW = DEFAULT_HOLD  # minimum length of the "during" phase, in microseconds
SPAN = 1_000_000  # sliding window for judging recovery, in microseconds
STEP = 100_000
STABLE_TIME = 2_000_000  # microseconds of normal service after which a failure or backlog is unrelated to the fault
_MIN_BACKLOG = 10  # up to this many in-flight checks never count as a backlog


@dataclass(frozen=True, slots=True)
class Phase:
    service: Estimate
    by_time: float | None
    unavailable: float | None = None  # the share of the suite's answers that were `No disponible`
    is_unjudged: bool = False  # it has requests, and the result of none is known


@dataclass(frozen=True, slots=True)
class FaultResult:
    """The measured outcome of one fault. Times are in microseconds."""

    name: str
    injected: int
    undone: int
    before: Phase
    during: Phase
    after: Phase
    whole: Phase
    accepted: int
    lost: int | None  # None: the evidence is missing or incomplete
    duplicated: int | None
    held: int | None  # accepted requests still in flight at the end of the run
    unknown: int | None  # checks that were processed although their client saw no acceptance
    outage: int  # the longest time that any client waited for a request to be accepted; 0 in an open load
    recovery: int | None  # from the undo until service is restored and the backlog is gone; None: never
    steady: bool  # every process ready and nothing in flight at the end
    required: float  # the availability target
    summary: Mapping[str, Any] = field(default_factory=dict)  # the run summary, as in `load` and `report`
    watched: int | None = None  # how long the load continued after the undo; negative if it stopped earlier
    undecided: int = 0  # requests whose end is unknown, or that a limit of the load generator ended
    times: FaultTimes | None = None  # what divided the run into the three phases
    borderline: int = 0  # requests that the witnesses show neither on time nor late
    recovery_doubt: str = ""  # why the recovery is within its limit by one reading of the evidence, and not by another
    has_phases: bool = True  # without them, no recovery was measured

    @property
    def broken(self) -> bool:
        """Whether requests were lost or duplicated, beyond what a met requirement allows."""
        allowed = (self.summary.get("accounting") or {}).get("allowed", ())
        has_losses = self.lost and "lost" not in allowed
        has_duplicates = self.duplicated and "duplicated" not in allowed
        return bool(has_losses or has_duplicates)


def measure_result(
    fault: Fault,
    run: Run,
    injected: int,
    undone: int,
    *,
    unknown: int | None,
    steady: bool,
    back: int | None = 0,
    ended: Mapping[str, int] | None = None,
) -> FaultResult:
    """Judge a run, and measure the effect of a fault that lasted from `injected` to `undone` (microseconds).

    `back` is when the killed or restarted process worked again: None if it never did, 0 if there is no such process.
    `ended` has the known end times of unanswered requests, by id. For a repeated fault, the times are those of its last
    repetition, "after" includes the pauses between repetitions, and the recovery is the slowest one.
    """
    requirements = read_requirements(run)
    times: FaultTimes = {"injected": injected, "undone": undone, "back": back, "ended": dict(ended or {})}
    summary = summarize(replace(run, fault_times=times), requirements)
    if fault.excuse:  # the table includes the maintenance window, which the verdict excludes
        run = replace(run, plan={**run.plan, "maintenance": ()})
    measures = measure_run(run)
    has_phases = not (fault.is_own or run.plan.get("no_load"))
    nothing = np.zeros(len(measures.served), bool)
    periods = split_by_fault(run, measures, times) if has_phases else Periods(nothing, nothing, nothing)
    accounting = summary["accounting"]
    required = next((wanted.share for wanted in requirements if wanted.metric is Metric.SERVICE), SERVICE)
    recovery = _measure_slowest_recovery(run, measures, times, required) if has_phases else None
    return FaultResult(
        name=fault.name,
        injected=injected,
        undone=undone,
        before=_measure_phase(run, measures, periods.before),
        during=_measure_phase(run, measures, periods.during),
        after=_measure_phase(run, measures, periods.after),
        whole=_measure_phase(run, measures, np.ones(len(measures.served), bool)),
        accepted=int(measures.accepted.sum()),
        lost=get_measured_count(accounting, "lost"),
        duplicated=get_measured_count(accounting, "duplicated"),
        held=get_measured_count(accounting, "in_flight"),
        unknown=unknown,
        outage=find_longest_wait(run.records),
        recovery=recovery,
        steady=steady,
        required=required,
        summary=summary,
        watched=max((record.intended for record in run.records), default=0) - undone,
        undecided=count_unknown_outcomes(run, measures) + sum(record.client_limit for record in run.records),
        times=times,
        borderline=int(flag_borderline(run, measures).sum()),
        has_phases=has_phases,
        recovery_doubt=_doubt_recovery(fault, run, measures, times, required) if has_phases else "",
    )


def _doubt_recovery(fault: Fault, run: Run, measures: Measures, times: FaultTimes, required: float) -> str:
    def is_in_time(reading: Measures) -> bool:
        return _is_within_limit(fault, _measure_slowest_recovery(run, reading, times, required))

    if run.ends and not is_in_time(measures) and is_in_time(assume_earliest_ends(run, measures)):
        return _("los testigos no muestran con suficiente precisión cuándo se recuperó")
    if run.has_error_marks and is_in_time(measures) and not is_in_time(measure_run(fail_marked_requests(run))):
        return advise_on_marks(run)
    return ""


def _measure_slowest_recovery(run: Run, measures: Measures, times: FaultTimes, required: float) -> int | None:
    recovered = measure_recovery(_discount_stalls(run, measures), times["injected"], times["undone"], required)
    if recovered is None or times["back"] is None:
        return None
    spans = list_fault_spans(run) if run.is_repeated else []
    earlier = [
        measure_recovery(_slice_by_time(measures, start - WINDOW, following), start, end, required)
        for (start, end), (following, _end) in pairwise(spans)
    ]
    # A recovery that the next injection cut short says nothing about its duration.
    return max(recovered, times["back"] - times["undone"], *(time for time in earlier if time is not None))


def _is_within_limit(fault: Fault, recovery: int | None) -> bool:
    return recovery is not None and recovery <= fault.recovers * 1e6


def list_shortfalls(fault: Fault, found: FaultResult) -> list[str]:
    """Return the conditions that failed, out of `accounting`, `held`, `service`, `recovery` and `steady`.

    `service` and `held` are descriptive: neither one by itself makes `decide_exit` return NOT_MET.
    """
    service = found.whole.service
    best_share = (service.good + found.undecided + found.borderline) / max(1, service.total)
    metrics = {find_metric(item["subject"]) for item in found.summary.get("requirements", ())}
    has_own_criterion = any(metric.counts_requests or metric.needs_fault for metric in metrics)
    has_own_criterion |= any(is_logged_result(item, found.summary) for item in found.summary.get("requirements", ()))
    is_about_service = Metric.SERVICE in metrics or not has_own_criterion
    conditions = {
        "accounting": found.broken,
        "held": bool(found.held),
        "service": best_share < found.required and not fault.excuse and is_about_service,
        "recovery": _is_recovered(fault, found) is False,
        "steady": not found.steady,
    }
    return [name for name, is_wrong in conditions.items() if is_wrong]


def is_unobserved(fault: Fault, found: FaultResult) -> bool:
    """Return whether the evidence is too short or incomplete to show that the system recovered in time."""
    return _is_recovered(fault, found) is None


def decide_exit(fault: Fault, found: FaultResult) -> Exit:
    """Return the run's exit code, made stricter by the fault's own conditions: recovery time and steady state."""
    run_exit = Exit(found.summary.get("exit", Exit.MET))
    failed_conditions = list_shortfalls(fault, found)
    if run_exit is Exit.BROKEN or found.broken:
        return Exit.BROKEN
    if run_exit is Exit.NOT_MET or "recovery" in failed_conditions or "steady" in failed_conditions:
        return Exit.NOT_MET
    return Exit.INCONCLUSIVE if found.held or is_unobserved(fault, found) else run_exit


def _is_recovered(fault: Fault, outcome: FaultResult) -> bool | None:
    """Return whether the system recovered within the fault's limit; None if the evidence is insufficient."""
    limit = fault.recovers * 1e6
    if not outcome.has_phases or fault.name == NOTHING:
        return True
    if outcome.recovery_doubt:
        return None
    if _is_within_limit(fault, outcome.recovery):
        return True
    if outcome.undecided or outcome.summary.get("gaps"):  # requests with an unknown end look like failures
        return None
    return None if outcome.recovery is None and outcome.watched is not None and outcome.watched < limit else False


def find_longest_wait(records: Sequence[Record]) -> int:
    """Return the longest time that one client waited for an acceptance, in microseconds.

    It begins with the first request since the client's last acceptance. A load without numbered clients has none.
    """
    longest = 0
    numbered = sorted(
        (record for record in records if record.user is not None), key=lambda record: (record.user, record.intended)
    )
    for _user, client_records in groupby(numbered, key=lambda record: record.user):
        waiting_since = None
        for record in client_records:
            waiting_since = record.intended if waiting_since is None else waiting_since
            longest = max(longest, (record.done or record.intended) - waiting_since)
            if record.outcome is RequestOutcome.ACCEPTED:
                waiting_since = None
    return longest


def measure_recovery(measures: Measures, injected: int, undone: int, required: float) -> int | None:
    """Return the microseconds from the undo until service was restored and the backlog was gone; None if never."""
    if not len(measures.intended):
        return None
    back = _find_service_restored(measures, undone, required)
    drained = _find_backlog_cleared(measures, injected, undone)
    return None if back is None or drained is None else max(back, drained) - undone


def _discount_stalls(run: Run, measures: Measures) -> Measures:
    """Subtract the generator's lag from the requests that it delayed while the system had almost nothing to do.

    A generator that stalls for a second sends that second's requests at once, which is no backlog of the system's.
    If many requests were waiting for the system, the delay counts.
    """
    sent = np.array([record.sent or record.intended for record in run.counted], np.int64)
    lag = np.array([record.lag or 0 for record in run.counted], np.int64)
    sent_before = np.searchsorted(np.sort(sent), measures.intended)
    done_before = np.searchsorted(np.sort(measures.done), measures.intended)
    own_lag = np.where(sent_before - done_before < _MIN_BACKLOG, lag, 0)
    stages = {**measures.stages, END_TO_END: measures.stages[END_TO_END] - own_lag}
    return replace(measures, done=measures.done - own_lag, stages=stages)


def _find_service_restored(measures: Measures, undone: int, required: float) -> int | None:
    """Return the time from which availability meets the target for STABLE_TIME or to the end; None if never."""
    later = measures.intended >= undone
    times = measures.intended[later]
    good = measures.served[later]
    if not len(times):
        return None
    bad_until = undone
    for start in range(undone, int(times[-1]) - SPAN // 2, STEP):
        first, last = np.searchsorted(times, (start, start + SPAN))
        if last > first and good[first:last].mean() < required:
            failed = times[first:last][~good[first:last]]
            bad_until = max(bad_until, int(failed[-1]))
        elif last > first and start + SPAN >= bad_until + STABLE_TIME:
            return bad_until
    tail = good[times > bad_until]
    return bad_until if len(tail) and tail.mean() >= required else None


def _find_backlog_cleared(measures: Measures, injected: int, undone: int) -> int | None:
    """Return when the fault's backlog was gone: `undone` if there was none, and None if it never cleared.

    A backlog is more than 1.5 times the peak in-flight count before the fault. One that starts more than STABLE_TIME
    after the fault or its backlog has ended is unrelated.
    """
    latencies = measures.stages[END_TO_END]
    ended = np.where(np.isnan(latencies), measures.done, measures.intended + np.nan_to_num(latencies)).astype(np.int64)
    starts = np.sort(measures.intended)
    ends = np.sort(ended)
    axis = np.arange(int(starts[0]), int(max(ends[-1], undone)) + STEP, STEP)
    in_flight = np.searchsorted(starts, axis, side="right") - np.searchsorted(ends, axis, side="right")
    threshold = max(_MIN_BACKLOG, 1.5 * int(in_flight[axis < injected].max(initial=0)))
    cleared_at = undone
    for moment in axis[(in_flight > threshold) & (axis >= injected)].tolist():
        if moment > cleared_at + STABLE_TIME:
            break
        cleared_at = max(cleared_at, moment + STEP)
    return cleared_at if cleared_at <= int(starts[-1]) or cleared_at == undone else None


def _slice_by_time(measures: Measures, start: int, end: int) -> Measures:
    """Return the measures of the requests that were intended between two times."""
    rows = slice(*np.searchsorted(measures.intended, (start, end)))
    columns: dict[str, Any] = {
        name: value[rows] for name in measures.__slots__ if isinstance(value := getattr(measures, name), np.ndarray)
    }
    return replace(measures, **columns, stages={stage: times[rows] for stage, times in measures.stages.items()})


def _measure_phase(run: Run, measures: Measures, selection: Flags) -> Phase:
    is_unjudged = is_wholly_unjudged(run, measures, selection)
    by_time = compute_share_by_time(measures.intended, measures.served, selection)
    available = measures.available[measures.answered & selection]
    has_receptor = "experiment" not in run.plan
    unavailable = float(np.mean(~available)) if has_receptor and len(available) else None
    return Phase(estimate_rate(measures.served[selection]), by_time, unavailable, is_unjudged)
