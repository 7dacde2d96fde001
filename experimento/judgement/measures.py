"""A run as columns: for each intended request, in order of time, whether it was served and how long it took. Pure."""

from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from comun.messages import Status
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.records import Outcome
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from experimento.stats.intervals import Flags, Floats

_MOMENT = 10_000  # microseconds: requests intended together, as in a volley, speak for their moment with one voice

_ANSWERED = (Status.AVAILABLE, Status.UNAVAILABLE)


@dataclass(frozen=True, slots=True, eq=False)
class Measures:
    """One row a request, in the order of the intended times; times in microseconds, NaN where there is none."""

    intended: NDArray[np.int64]
    clock: NDArray[np.int64]  # the intended times by a clock that stands during maintenance
    done: NDArray[np.int64]  # the intended time where nothing came back
    accepted: Flags
    served: Flags  # accepted and, if the run was reconciled, answered within the deadline
    answered: Flags  # the receptor spoke, whenever
    available: Flags  # and it said `Disponible`
    stages: dict[str, Floats]  # latency of the GET, of each hop and end to end
    request: str = ""  # of another system than the suite: what it is asked


def held(intended: NDArray[np.int64]) -> Floats:
    """Return for how long each request, in order, speaks for the service: to the next one (microseconds).

    Sample and hold. Those of one moment share the time until the next moment equally; those of the last one have none.
    """
    _, firsts, where, together = np.unique(
        (intended - intended[:1]) // _MOMENT, return_index=True, return_inverse=True, return_counts=True
    )
    return np.asarray((np.diff(intended[firsts], append=intended[firsts[-1:]]) / together)[where])


def share_of_time(intended: NDArray[np.int64], good: Flags) -> float | None:
    """Return the share of the time from the first to the last intended request, in order, in which requests succeed.

    Users who wait for a service that hangs do not ask, so by request an outage weighs as much as they have hands, by
    time as long as it lasts. None if there is no time between the requests.
    """
    spans = held(intended)
    return min(1.0, float(np.average(good, weights=spans))) if spans.any() else None


def medians_of_answered(measures: Measures) -> dict[str, int]:
    """Return the median time to reach each hop, of the checks that came back; empty if none is known to have.

    Not for a verdict: overload refuses most requests, and the few others still show where they waited.
    """
    known = {hop: times[~np.isnan(times)] for hop, times in measures.stages.items() if hop not in (GET, END_TO_END)}
    return {hop: int(np.median(times)) for hop, times in known.items() if len(times)}


def measure(run: Run) -> Measures:
    """Join records and trails by id."""
    rows = run.counted
    hops = run.timed_hops
    nowhere = Trail(None, (None,) * len(hops))
    found = [run.trails.get(record.id or "", nowhere) for record in rows]
    intended = np.array([record.intended for record in rows], np.int64)
    done = np.array([record.done for record in rows], float)  # None becomes NaN
    accepted = np.array([record.outcome is Outcome.ACCEPTED for record in rows], bool)
    status = np.array([trail.status for trail in found], float)
    ways = np.array([trail.times[: len(hops)] for trail in found], float).reshape(len(rows), len(hops))
    # An answer may name a check of an earlier run: it ended long before it was asked for.
    earlier = (ways[:, -1:] < (intended - run.deadline * 1e6)[:, None]).any(axis=1)
    ways[np.isnan(ways).any(axis=1) | ~accepted | earlier] = np.nan  # a check that did not come back has no hop times
    stages = {
        GET: np.where(accepted, done - intended, np.nan),
        **dict(zip(hops, np.diff(ways, axis=1, prepend=intended[:, None]).T, strict=True)),
        END_TO_END: ways[:, -1] - intended if hops else np.full(len(rows), np.nan),
    }
    answered = accepted & ~earlier & np.isin(status, _ANSWERED)
    late = stages[END_TO_END] > run.deadline * 1e6  # not so where nobody knows when: that it ended has to do
    in_time = answered & ~late
    passed = [np.clip(intended - start, 0, end - start) for start, end in run.windows]
    return Measures(
        intended=intended,
        clock=intended - np.sum(passed, axis=0, dtype=np.int64),
        done=np.where(np.isnan(done), intended, done).astype(np.int64),
        accepted=accepted,
        served=in_time if run.reconciled else accepted,
        answered=answered,
        available=accepted & (status == Status.AVAILABLE),
        stages=stages,
        request=run.plan.get("request") or "",
    )


def untimed(measures: Measures, stage: str) -> Flags:
    """Flag the requests that finished but have no time for this stage. Their latency is unknown, not infinite."""
    return np.asarray(measures.answered & np.isnan(measures.stages[stage]))


def undecided(run: Run, measures: Measures) -> int:
    """Return of how many accepted requests nobody knows how they ended.

    They have no id, have left the ledger, or were under way, with time left, when that was looked up.
    """
    had_time = measures.intended + run.deadline * 1e6 > run.plan.get("joined", np.inf)
    unanswered = int((measures.accepted & ~measures.answered & had_time).sum())
    nameless = sum(not record.id for record in run.counted if record.outcome is Outcome.ACCEPTED)
    found = run.reconciliation or {}
    return min(unanswered, found.get("in_flight") or 0) + (found.get("cut") or 0) + nameless * run.reconciled


def with_served(measures: Measures, number: int) -> Measures:
    """Return the same run with so many accepted requests that nobody answered taken for served, and at once."""
    without = measures.accepted & ~measures.answered
    spared = without & (np.cumsum(without) <= number)
    stages = {name: times if name == GET else np.where(spared, 0.0, times) for name, times in measures.stages.items()}
    return replace(measures, served=measures.served | spared, stages=stages)
