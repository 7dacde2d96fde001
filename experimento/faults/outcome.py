"""What a fault did to a run, read from its records and the ways of its checks. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Any

import numpy as np

from experimento.exits import Exit
from experimento.faults.catalogue import NOTHING, Fault
from experimento.judgement.measures import Measures, measure, share_of_time, undecided
from experimento.judgement.summary import summarize
from experimento.reports.judge_folder import requirements_of
from experimento.runs.latency import END_TO_END
from experimento.runs.records import Outcome, Record
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags, Floats
from experimento.stats.verdict import Estimate, estimate

SERVICE = 0.99  # the share of requests that has to be served, overall and again after the fault, if a load names none
WINDOW = 5_000_000  # microseconds after a fault that is over at once that count as "during"
SPAN = 1_000_000  # microseconds of requests over which it is judged whether the service is back
STEP = 100_000
BEGINS = 2_000_000  # microseconds of normal service after which a failure or a backlog is no longer the fault's
_LEAST = 10  # checks in flight that are never called a backlog


@dataclass(frozen=True, slots=True)
class Phase:
    service: Estimate
    by_time: float | None


@dataclass(frozen=True, slots=True)
class Result:
    """One row of the table; times in microseconds."""

    name: str
    injected: int
    undone: int
    before: Phase
    during: Phase
    after: Phase
    whole: Phase
    accepted: int
    lost: int | None  # None: nobody accounted for the requests
    duplicated: int | None
    held: int  # accepted, and still in flight when no more answers came
    unknown: int | None  # checks that were made for requests whose client never learned of it
    outage: int  # the longest time that one client waited from a first request to one that was accepted
    recovery: int | None  # from the end of the fault until the service is back and the backlog gone; None: it was not
    steady: bool  # every process ready and nothing in flight at the end
    required: float  # the share of the requests that has to be served
    summary: Mapping[str, Any] = field(default_factory=dict)  # the judge's, as `load` and `report` give it
    watched: int | None = None  # how long requests went on after the fault's end; negative: they stopped before it
    undecided: int = 0  # requests whose end is unknown, or that a limit of the load generator ended

    @property
    def broken(self) -> bool:
        return bool(self.lost or self.duplicated)


def result(
    fault: Fault,
    run: Run,
    injected: int,
    undone: int,
    *,
    unknown: int | None,
    steady: bool,
    back: int | None = 0,
    ended: Mapping[str, int] | None = None,
) -> Result:
    """Judge a run and measure what a fault did to it, from `injected` to `undone` (microseconds).

    `back`: when the process that the fault ended worked again; None if it never did, 0 if there is no such process.
    `ended`: when requests that were not answered came to their end, by id, where that is known.
    """
    wanted = requirements_of(run)
    summary = summarize(run, wanted)
    if fault.excuse:  # the table shows the requests that the excuse keeps from the judge
        run = replace(run, plan={**run.plan, "maintenance": ()})
    measures = measure(run)
    over = max(undone, injected + WINDOW, back or 0)
    before = _ends(run, measures, ended or {}) < injected
    after = measures.intended >= over
    accounting = summary["accounting"]
    required = next((each.share for each in wanted if each.subject == "service"), SERVICE)
    recovered = recovery(measures, injected, undone, required)
    return Result(
        name=fault.name,
        injected=injected,
        undone=undone,
        before=_phase(measures, before & ~after),
        during=_phase(measures, ~before & ~after),
        after=_phase(measures, after),
        whole=_phase(measures, np.ones(len(after), bool)),
        accepted=int(measures.accepted.sum()),
        lost=_finding(accounting, "lost"),
        duplicated=_finding(accounting, "duplicated"),
        held=accounting["in_flight"] if accounting else 0,
        unknown=unknown,
        outage=longest_outage(run.records),
        recovery=None if recovered is None or back is None else max(recovered, back - undone),
        steady=steady,
        required=required,
        summary=summary,
        watched=max((record.intended for record in run.records), default=0) - undone,
        undecided=undecided(run, measures) + sum(record.client_limit for record in run.records),
    )


def shortfalls(fault: Fault, found: Result) -> list[str]:
    """Name what was observed and should not have been: `accounting`, `held`, `service`, `recovery`, `steady`.

    `service` and `held` describe the run; `exit_of` leaves it to the judge what they prove.
    """
    served = found.whole.service.ratio or 0.0
    wrong = {
        "accounting": found.broken,
        "held": bool(found.held),
        "service": served < found.required and not fault.excuse,
        "recovery": _is_recovered(fault, found) is False,
        "steady": not found.steady,
    }
    return [name for name, is_wrong in wrong.items() if is_wrong]


def is_unobserved(fault: Fault, found: Result) -> bool:
    """Tell whether the evidence is too short or too incomplete to show if the system recovered in time."""
    return _is_recovered(fault, found) is None


def exit_of(fault: Fault, found: Result) -> Exit:
    """Return the judge's exit code for the run, made stricter by the fault's own conditions: recovery, steady state."""
    judged, wrong = Exit(found.summary.get("exit", Exit.MET)), shortfalls(fault, found)
    if judged is Exit.BROKEN or found.broken:
        return Exit.BROKEN
    if judged is Exit.NOT_MET or "recovery" in wrong or "steady" in wrong:
        return Exit.NOT_MET
    return Exit.INCONCLUSIVE if found.held or is_unobserved(fault, found) else judged


def _is_recovered(fault: Fault, found: Result) -> bool | None:
    """Tell whether the system recovered within the fault's limit; None if the evidence does not say."""
    limit = fault.recovers * 1e6
    if fault.name == NOTHING or (found.recovery is not None and found.recovery <= limit):
        return True
    if found.undecided or found.summary.get("gaps"):  # requests with an unknown end look like failures
        return None
    return None if found.recovery is None and found.watched is not None and found.watched < limit else False


def _ends(run: Run, measures: Measures, ended: Mapping[str, int]) -> Floats:
    """Return when each request ended (microseconds); infinity for one that was accepted and has no known end.

    A task that was running when its worker was killed never ends: it belongs to the fault, whenever it was accepted.
    """
    known = np.array([ended.get(record.id or "", np.inf) for record in run.counted], float)
    finished = measures.intended + measures.stages[END_TO_END]
    is_open = measures.accepted & ~measures.answered & run.reconciled
    return np.where(is_open, known, np.fmax(finished, measures.done))


def longest_outage(records: Sequence[Record]) -> int:
    """Return the longest time that one client waited for an acceptance, in microseconds.

    It begins with the first request since the client's last acceptance. A load without numbered clients has none.
    """
    longest = 0
    numbered = sorted((each for each in records if each.user is not None), key=lambda each: (each.user, each.intended))
    for _user, made in groupby(numbered, key=lambda each: each.user):
        since = None
        for record in made:
            since = record.intended if since is None else since
            longest = max(longest, (record.done or record.intended) - since)
            if record.outcome is Outcome.ACCEPTED:
                since = None
    return longest


def recovery(measures: Measures, injected: int, undone: int, required: float) -> int | None:
    """Return how long after its end a fault was felt: in what was served, or in what was in flight."""
    if not len(measures.intended):
        return None
    back, drained = _served_again(measures, undone, required), _drained(measures, injected, undone)
    return None if back is None or drained is None else max(back, drained) - undone


def _served_again(measures: Measures, undone: int, required: float) -> int | None:
    """Return the moment from which requests are served well enough for BEGINS, or to the end; None if there is none."""
    later = measures.intended >= undone
    times, good = measures.intended[later], measures.served[later]
    if not len(times):
        return None
    bad_until = undone
    for start in range(undone, int(times[-1]) - SPAN // 2, STEP):
        first, last = np.searchsorted(times, (start, start + SPAN))
        if last > first and good[first:last].mean() < required:
            failed = times[first:last][~good[first:last]]
            bad_until = max(bad_until, int(failed[-1]))
        elif last > first and start + SPAN >= bad_until + BEGINS:
            return bad_until
    tail = good[times > bad_until]
    return bad_until if len(tail) and tail.mean() >= required else None


def _drained(measures: Measures, injected: int, undone: int) -> int | None:
    """Return when the backlog of the fault was gone, the end of the fault if there was none; None if it stayed.

    A backlog is half as much again in flight as ever before the fault. One that begins later than BEGINS after the
    fault's end is another one.
    """
    whole = measures.stages[END_TO_END]
    ended = np.where(np.isnan(whole), measures.done, measures.intended + np.nan_to_num(whole)).astype(np.int64)
    starts, ends = np.sort(measures.intended), np.sort(ended)
    axis = np.arange(int(starts[0]), int(max(ends[-1], undone)) + STEP, STEP)
    flying = np.searchsorted(starts, axis, side="right") - np.searchsorted(ends, axis, side="right")
    usual = max(_LEAST, 1.5 * int(flying[axis < injected].max(initial=0)))
    gone = undone
    for moment in axis[(flying > usual) & (axis >= injected)].tolist():
        if moment > gone + BEGINS:
            break
        gone = max(gone, moment + STEP)
    return gone if gone <= int(starts[-1]) or gone == undone else None


def _phase(measures: Measures, chosen: Flags) -> Phase:
    served = measures.served[chosen]
    return Phase(estimate(served), share_of_time(measures.intended[chosen], served))


def _finding(accounting: Mapping[str, Any] | None, kind: str) -> int | None:
    """Return the count of a finding; None in place of a 0 that the evidence does not support."""
    if accounting is None:
        return None
    number: int = accounting[kind]["count"]
    return None if not number and (accounting["unknown"] or accounting["partial"]) else number
