"""A run as NumPy columns: whether each intended request was served, and its latency at each stage."""

from dataclasses import dataclass, field, replace

import numpy as np
from numpy.typing import NDArray

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.messages import Status
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.logged_values import LoggedMeasure
from experimento.runs.models import RunPlan
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from experimento.stats.intervals import Flags, Floats, ShareSample, rise_p_value
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import measure_progress

_MOMENT = 10_000  # microseconds; requests in one such slot, as in a burst, share their weight
_NEW_CONNECTION_ALPHA = 0.005  # the chance that a sound service is doubted for its new connections

_ANSWERED = (Status.AVAILABLE, Status.UNAVAILABLE)


@dataclass(frozen=True, slots=True, eq=False)
class Measures:
    """One row per request, ordered by intended time. Times are microseconds, or NaN if missing."""

    intended: NDArray[np.int64]
    clock: NDArray[np.int64]  # intended times on a clock that pauses during maintenance
    done: NDArray[np.int64]  # completion time; the intended time if there is none
    accepted: Flags
    served: Flags  # accepted and, if the run was reconciled, answered within the deadline
    answered: Flags  # the receptor answered, however late
    available: Flags  # the answer was `Disponible`
    stages: dict[str, Floats]  # latency of the GET, of each hop and end to end
    request: str = ""  # the request's description, for systems other than the suite
    is_unjudged: bool = False  # no request has a known result, so `served` is no measurement
    end_margin: Floats | None = None  # if witnesses timed the work, how much earlier each request may have ended
    # The certain values of each `[[measure]]`, in order of arrival. They are not tied to the requests.
    logged_times: dict[str, Floats] = field(default_factory=dict)
    logged_answers: dict[str, Flags] = field(default_factory=dict)


def compute_time_weights(intended: NDArray[np.int64]) -> Floats:
    """Return each request's weight in microseconds: the time until the next request (sample and hold).

    Requests in the same 10 ms slot share the time until the next slot equally. Those in the last slot get none.
    """
    _, slot_starts, slots, slot_sizes = np.unique(
        (intended - intended[:1]) // _MOMENT, return_index=True, return_inverse=True, return_counts=True
    )
    return np.asarray((np.diff(intended[slot_starts], append=intended[slot_starts[-1:]]) / slot_sizes)[slots])


def compute_share_by_time(intended: NDArray[np.int64], good: Flags, selection: Flags | None = None) -> float | None:
    """Return the time-weighted share of good requests, or None if the requests span no time.

    Users who wait for a hung service send nothing. Counted by request, an outage therefore weighs only as much as the
    number of users; counted by time, it weighs its duration. With a `selection`, only those requests count, each until
    the next request of the whole run.
    """
    spans = compute_time_weights(intended)
    if selection is not None:
        good = good[selection]
        spans = spans[selection]
    return min(1.0, float(np.average(good, weights=spans))) if spans.any() else None


def measure_run_progress(run: Run, measures: Measures) -> float:
    """Return the progress of `is_plain_failure`: 1 for a run that made all its planned requests."""
    elapsed = int(np.ptp(measures.intended)) if len(measures.intended) else 0
    return measure_progress(len(run.records), run.plan.get("planned"), elapsed)


def compute_hop_medians(measures: Measures) -> dict[str, int]:
    """Return the median latency of each hop over the completed checks; empty if there are none.

    For diagnosis, not for verdicts: under overload most requests are refused, but the rest show where the time goes.
    """
    known_times = {
        hop: times[~np.isnan(times)] for hop, times in measures.stages.items() if hop not in (GET, END_TO_END)
    }
    return {hop: int(np.median(times)) for hop, times in known_times.items() if len(times)}


def flag_certain_values(measure: LoggedMeasure) -> Flags:
    """Flag the entries of a `[[measure]]` that are readable, whole and certainly of the run."""
    certain = ~np.isnan(np.array(measure["values"], float))
    for positions in measure["doubtful"].values():
        certain[positions] = False
    return certain


def select_certain_values(measure: LoggedMeasure) -> Floats:
    """Return the values that the figures of a `[[measure]]` count."""
    return np.array(measure["values"], float)[flag_certain_values(measure)]


def measure_run(run: Run) -> Measures:
    """Join records and trails by id."""
    rows = run.counted
    hops = run.timed_hops
    no_trail = Trail(None, (None,) * len(hops))
    trails = [run.trails.get(record.id or "", no_trail) for record in rows]
    intended = np.array([record.intended for record in rows], np.int64)
    done = np.array([record.done for record in rows], float)  # None becomes NaN
    accepted = np.array([record.outcome is RequestOutcome.ACCEPTED for record in rows], bool)
    status = np.array([trail.status for trail in trails], float)
    hop_times = np.array([trail.times[: len(hops)] for trail in trails], float).reshape(len(rows), len(hops))
    # A response may name a check of an earlier run, which ended long before this request.
    earlier = (hop_times[:, -1:] < (intended - run.deadline * 1e6)[:, None]).any(axis=1)
    # only completed checks have hop latencies
    hop_times[np.isnan(hop_times).any(axis=1) | ~accepted | earlier] = np.nan
    start = intended + np.array([record.excused or 0 for record in rows], np.int64)
    stages = {
        GET: np.where(accepted, done - start, np.nan),
        **dict(zip(hops, np.diff(hop_times, axis=1, prepend=start[:, None]).T, strict=True)),
        END_TO_END: hop_times[:, -1] - start if hops else np.full(len(rows), np.nan),
    }
    end_margin = None
    if run.ends:
        bounds = np.array([run.ends.get(record.id or "", (None, None)) for record in rows], float).reshape(-1, 2)
        earliest, latest = np.maximum(0, bounds.T - start)
        stages[END_TO_END] = np.where(accepted, latest, np.nan)
        end_margin = np.nan_to_num(latest - earliest)
    answered = accepted & ~earlier & np.isin(status, _ANSWERED)
    late = stages[END_TO_END] > run.deadline * 1e6  # an answer with an unknown time is not late
    in_time = answered & ~late
    maintenance_times = [np.clip(intended - start, 0, end - start) for start, end in run.windows]
    measures = Measures(
        intended=intended,
        clock=intended - np.sum(maintenance_times, axis=0, dtype=np.int64),
        done=np.where(np.isnan(done), intended, done).astype(np.int64),
        accepted=accepted,
        served=in_time if run.reconciled else accepted,
        answered=answered,
        available=accepted & (status == Status.AVAILABLE),
        stages=stages,
        logged_times={name: select_certain_values(each) for name, each in run.logged.items() if each["unit"]},
        logged_answers={
            name: select_certain_values(each) == 1 for name, each in run.logged.items() if not each["unit"]
        },
        request=run.plan.get("request") or "",
        end_margin=end_margin,
    )
    return replace(measures, is_unjudged=not measures.served.any() and is_wholly_unjudged(run, measures))


def flag_late(measures: Measures) -> Flags:
    """Flag the requests that were answered after their deadline."""
    return measures.answered & ~measures.served


def flag_untimed(measures: Measures, stage: str) -> Flags:
    """Flag the requests that finished but have no time for this stage. Their latency is unknown, not infinite."""
    return np.asarray(measures.answered & np.isnan(measures.stages[stage]))


def count_unknown_outcomes(run: Run, measures: Measures) -> int:
    """Return the number of accepted requests with an unknown outcome.

    They have no id, have expired from the ledger, or were in flight and within their deadline at reconciliation.
    """
    had_time = measures.intended + run.deadline * 1e6 > run.plan.get("joined", np.inf)
    unanswered = int((measures.accepted & ~measures.answered & had_time).sum())
    without_id = sum(not record.id for record in run.counted if record.outcome is RequestOutcome.ACCEPTED)
    reconciliation = run.reconciliation or {}
    return (
        min(unanswered, reconciliation.get("in_flight") or 0)
        + (reconciliation.get("cut") or 0)
        + without_id * run.reconciled
    )


def count_as_served(measures: Measures, number: int) -> Measures:
    """Return the measures with the first `number` accepted but unanswered requests counted as served instantly."""
    unanswered = measures.accepted & ~measures.answered
    credited = unanswered & (np.cumsum(unanswered) <= number)
    stages = {name: times if name == GET else np.where(credited, 0.0, times) for name, times in measures.stages.items()}
    return replace(measures, served=measures.served | credited, stages=stages)


def flag_client_limited(run: Run) -> Flags:
    """Flag each counted request that a client limit ended."""
    return np.array([bool(record.client_limit) for record in run.counted], bool)


def sample_worse_new_connections(run: Run, good: Flags, selection: Flags) -> Flags | None:
    """Return `good` for the selected requests that opened a connection, if they clearly fared worse than the others.

    At 200 requests a second, a good replica's connection carries ten of them, and a hanging replica's only one. With
    one of three replicas hanging, 5 % of all requests fail, but far more of those that let the balancer choose.
    """
    is_new = np.array([record.new_connection for record in run.counted], bool)
    if not is_new.any():
        return None
    is_judged = selection & ~flag_client_limited(run)
    samples = [good[is_judged & ~is_new], good[is_judged & is_new]]
    if not all(map(len, samples)):
        return None
    on_old, on_new = (ShareSample(int((~sample).sum()), len(sample)) for sample in samples)
    return samples[1] if rise_p_value(on_old, on_new) <= _NEW_CONNECTION_ALPHA else None


def flag_unjudged(run: Run, measures: Measures) -> Flags:
    """Flag the requests that show no outage: a client limit ended them, or no source knows how they ended.

    A run stores only the number of the latter, so they are flagged only if no other request went unanswered.
    """
    unanswered = measures.accepted & ~measures.answered
    unknown = (run.reconciliation or {}).get("cut") or 0
    limited = flag_client_limited(run)
    return limited | unanswered if unknown >= unanswered.sum() else limited


def is_wholly_unjudged(run: Run, measures: Measures, selection: Flags | None = None) -> bool:
    """Return whether there are requests, and the result of none is known. Their served share is no measured 0 %."""
    unjudged = flag_unjudged(run, measures)
    unjudged = unjudged if selection is None else unjudged[selection]
    return bool(len(unjudged) and unjudged.all())


def has_client_limited(run: Run) -> bool:
    """Return whether a client limit ended any counted request."""
    return any(record.client_limit for record in run.counted)


def discount_client_limits(run: Run, measures: Measures) -> tuple[Measures, str] | None:
    """Return the measures that an ideal client might have seen and the cause, or None if they are the same.

    Requests that a client limit ended count as served instantly, and the generator's lag is subtracted from latencies.
    A "not met" stands only if these measures give it too.
    """
    limited = flag_client_limited(run)
    lag = np.array([record.lag or 0 for record in run.counted], float)
    if not limited.any() and not lag.any():
        return None
    from_intended = (GET, END_TO_END, *run.timed_hops[:1])
    stages = {
        name: np.where(limited, 0.0, times - lag if name in from_intended else times)
        for name, times in measures.stages.items()
    }
    served = measures.served | limited | (measures.answered & (stages[END_TO_END] <= run.deadline * 1e6))
    if unjudged := int(limited.sum()):
        cause = ngettext(
            "{n} petición terminó por un límite del cliente",
            "{n} peticiones terminaron por un límite del cliente",
            unjudged,
            n=count(unjudged),
        )
    else:
        cause = _("parte de la latencia es retraso del propio generador")
    return replace(measures, served=served, stages=stages), cause


def is_closed_model(plan: RunPlan) -> bool:
    """Return whether the load is a closed model, in which each user waits for a response, as in Locust."""
    return plan.get("model") in ("closed", "locust")


def flag_within_limit(requirement: Requirement, measures: Measures) -> Flags:
    """Flag the requests that meet the limit of a latency requirement."""
    times = measures.stages[requirement.subject]  # NaN (no answer) is never within the limit
    return times < requirement.value if requirement.strict else times <= requirement.value
