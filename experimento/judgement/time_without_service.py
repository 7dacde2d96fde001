"""Measure how long clients were without service: from each injection until service is back, whoever repairs it.

A client is without service if its request fails, hangs far longer than usual, or gets the suite's `No disponible`. Each
of these *symptoms* may also occur without a fault, so only a burst of one counts. Service is back with the first good
request after the last burst, or with the last late answer if that comes later. If service comes back for a while and
then fails again, those are two outages, and the longer one counts. An outage that begins only with the undo counts
from there. Times are microseconds.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import pairwise
from math import inf, log
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from experimento.judgement.added_answers import are_answers_comparable
from experimento.judgement.masking import InjectionTimes, list_active_faults
from experimento.judgement.measures import Measures, count_as_served, flag_unjudged, measure_run
from experimento.judgement.models import ServiceGap, TimeWithoutService
from experimento.judgement.witness_times import assume_earliest_ends, is_work_untimed
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.bursts import Burst, compute_start_costs, estimate_usual_share, find_bursts, is_burst_over
from experimento.stats.intervals import Flags, Floats, longest_failure_run

SLOW_FACTOR = 3  # only a request that takes this many times the p90 before the first fault can count as hung
_HANG = 1_000_000  # it must also take this long
STALL = 250_000  # this long is enough just after an injection, if nobody is answered meanwhile
_ODDS = 300  # against chance, for a burst to count
_ODDS_IF_FLAWLESS = 10  # enough for a burst that begins with the injection, if its symptom never occurs otherwise
_ODDS_TO_SUSPECT = 5  # a weaker burst does not count, but it prevents a pass
_ONSET_REQUESTS = 2  # a burst that begins within so many requests after an injection begins with it
_FLAWLESS_SAMPLE = 500  # after so many requests without a symptom, even 1 % of it is unlikely to be usual
_USUAL_STREAK = 5  # a streak this long before the first fault shows that the service has bursts of its own
_STREAK_FACTOR = 2  # a later burst is certain if it has over this many times the failures of that streak
_STABLE_TIME = 2_000_000  # of service, after which a further burst is another outage


class Outage(NamedTuple):
    """What the clients saw of one injection. The three durations are infinite if service was not seen to return."""

    fault: InjectionTimes
    start: float  # the injection, unless the longest outage began later
    first_return: float  # when service returned for the first time
    parts: int  # the outages that followed this injection; the durations are those of the longest
    duration: float  # the best estimate
    shortest: float  # service was certainly down for this long; always finite
    longest: float  # with the failures that may or may not be usual ones
    silence: float  # the longest time without a good answer, from the return of service until the undo
    resolution: float  # by how much the time between requests may lengthen a duration
    backlog_time: float = inf  # if the load ended amid late work: from `start` until that was done
    first_seen_down: float = inf  # when a client was first certainly without service

    @property
    def seen_duration(self) -> float:
        """The duration, or its lower bound if only the load's end kept service from being seen to return."""
        return min(self.duration, self.backlog_time)


@dataclass(frozen=True, slots=True, eq=False)
class _Requests:
    """The requests with a known result, in the order in which they were sent."""

    sent: Floats
    ended: Floats
    due: Floats  # when it ended, or would have in normal service; it belongs to the last injection before that
    is_good: Flags
    is_late: Flags  # it was answered, but only after it hung
    symptoms: list[Flags]  # `is_late` and the others; a request that is not good has exactly one
    usual_latency: float


class _Symptom(NamedTuple):
    """One way of being without service, and how common it is outside the faults."""

    flags: Flags
    usual_share: float
    flawless_requests: int = 0  # the number of requests outside the faults; 0 if any of them had the symptom
    usual_streak: int = 0  # its longest streak before the first fault; 0 if that is below `_USUAL_STREAK`


class _End(NamedTuple):
    """The end of a burst."""

    last_seen_down: float  # the last time at which a client was without service
    first_seen_up: float  # infinite if service was not seen to return


class _Confidence(Enum):
    """How sure it is that the fault caused a burst."""

    POSSIBLE = auto()  # they may be usual failures, so they only raise the upper bound
    LIKELY = auto()  # they count in the reported duration
    CERTAIN = auto()  # they also raise the lower bound


class _Candidate(NamedTuple):
    """Failures that may be an outage, or a part of one."""

    start: float  # when the first of their requests was sent
    noticed: float  # when that request was due
    end: _End
    confidence: _Confidence
    is_burst: bool = True  # otherwise they are scattered, and service went on between them

    @property
    def does_count(self) -> bool:
        return self.confidence is not _Confidence.POSSIBLE


class _Span(NamedTuple):
    """The time from the start of an outage until service returned after one of its candidates."""

    candidate: _Candidate
    start: float
    end: float

    @property
    def duration(self) -> float:
        return self.end - self.start


def summarize_time_without_service(run: Run, measures: Measures) -> TimeWithoutService | None:
    """Return the summary's figure; None if no request with a known result followed an injection."""
    outages = measure_outages(run, measures)
    if not outages:
        return None
    gaps: list[ServiceGap] = [
        {"start": round(outage.start), "duration": _round_if_finite(outage.seen_duration)} for outage in outages
    ]
    for gap, outage in zip(gaps, outages, strict=True):
        if outage.seen_duration < outage.duration:
            gap["is_cut"] = True
    longest = max(outage.seen_duration for outage in outages)
    figure: TimeWithoutService = {
        "longest": _round_if_finite(longest),
        "resolution": round(max(outage.resolution for outage in outages)),
        "gaps": gaps,
    }
    # Witnesses bound an outage between 3 s and 4 s. The figure is 4 s, and its resolution grows by 1 s.
    witness_margin = 0.0
    if run.ends:
        best_case = max(outage.seen_duration for outage in measure_outages(run, measures, assume_earliest=True))
        witness_margin = longest - best_case if longest > best_case else 0.0
        figure["resolution"] += _round_if_finite(witness_margin) or 0
    may_hide_late_work = not longest and is_work_untimed(run, measures)
    if witness_margin == inf or run.plan.get("buffered_witnesses") or may_hide_late_work:
        figure.update({"longest": None, "unmeasured": ["longest"]})
        for gap in gaps:
            gap["duration"] = None
            gap.pop("is_cut", None)
    return figure


def measure_outages(
    run: Run, measures: Measures, assume_served: int = 0, *, assume_earliest: bool = False
) -> list[Outage]:
    """Return an outage for each injection; none if no request with a known result followed the first.

    `assume_served` of the accepted requests that have no answer count as served. With `assume_earliest`, the work ended
    as early as the witnesses allow.
    """
    faults = list_active_faults(run)
    if not faults:
        return []
    run, measures = _reopen_maintenance(run, measures, faults)
    if assume_earliest:
        measures = assume_earliest_ends(run, measures)
    requests = _read_requests(run, count_as_served(measures, assume_served), faults)
    if not (requests.due >= faults[0].started).any():
        return []

    starts = [*(fault.started for fault in faults), inf]
    windows = [(requests.due >= start) & (requests.due < end) for start, end in pairwise(starts)]
    symptoms = [_learn_symptom(flags, requests, faults, windows) for flags in requests.symptoms if flags.any()]
    outages: list[Outage] = []
    next_return = inf  # an outage may run into the next injection, so measure the last one first
    for fault, window in reversed(list(zip(faults, windows, strict=True))):
        outage = _measure_outage(fault, window, requests, symptoms, next_return)
        outages.append(outage)
        next_return = outage.first_return
    return outages[::-1]


def _round_if_finite(time: float) -> int | None:
    return None if time == inf else round(time)


def _reopen_maintenance(run: Run, measures: Measures, faults: Sequence[InjectionTimes]) -> tuple[Run, Measures]:
    """Put back the requests of the maintenance windows that meet a fault. Its outage is excused, but it took place."""
    load_start = min((record.intended for record in run.records), default=0)

    def meets_fault(window: Sequence[float]) -> bool:
        start, end = (load_start + seconds * 1e6 for seconds in window)
        return any(start <= fault.undone and fault.started <= end for fault in faults)

    windows = run.plan.get("maintenance", ())
    unrelated = [window for window in windows if not meets_fault(window)]
    if len(unrelated) == len(windows):
        return run, measures
    run = replace(run, plan={**run.plan, "maintenance": unrelated})
    return run, measure_run(run)


def _read_requests(run: Run, measures: Measures, faults: Sequence[InjectionTimes]) -> _Requests:
    """Return the requests with their symptoms. With a usual p90 of 0.5 s, an answer is late after 1.5 s."""
    records = run.counted
    lag = np.array([record.lag or 0 for record in records], float)  # the generator's delay is not the service's
    sent = measures.intended + lag
    rows = np.flatnonzero(~flag_unjudged(run, measures))
    rows = rows[np.argsort(sent[rows], kind="stable")]
    sent = sent[rows]
    ended = np.fmax(measures.done, measures.intended + measures.stages[END_TO_END])[rows]
    latency = (np.fmax(measures.stages[GET], measures.stages[END_TO_END]) - lag)[rows]
    is_served = measures.served[rows]
    is_answered = is_served | measures.answered[rows]

    usual_latencies = latency[is_served & (ended < faults[0].started) & np.isfinite(latency)]
    median, p90 = np.quantile(usual_latencies, (0.5, 0.9)) if len(usual_latencies) else (0.0, 0.0)
    slow_limit = max(STALL, SLOW_FACTOR * float(p90))
    is_stalled = _flag_stalled(sent, ended[is_answered], faults)
    is_slow = latency > np.where(is_stalled, slow_limit, max(slow_limit, _HANG))
    is_late = is_answered & (is_slow | ~is_served)

    # Refused connections are a symptom of their own, so that a service's usual 500s do not hide a few of them.
    outcomes = np.array([record.outcome.value for record in records], str)[rows]
    symptoms = [is_late, *(~is_answered & (outcomes == outcome.value) for outcome in RequestOutcome)]
    if are_answers_comparable(run):
        is_told_unavailable = (measures.answered & ~measures.available)[rows]
        symptoms.append(is_told_unavailable & ~is_late)
    is_unfinished = measures.accepted[rows] & ~is_answered
    due = np.where(is_unfinished, sent + slow_limit, np.clip(ended, sent, sent + slow_limit))
    is_good = ~np.any(symptoms, axis=0)
    return _Requests(sent, ended, due, is_good, is_late, symptoms, float(median))


def _flag_stalled(sent: Floats, answer_times: Floats, faults: Sequence[InjectionTimes]) -> Flags:
    """Flag the requests around an injection after which nobody got an answer for a while.

    A pause of half a second is then seen. A failover that adds as much to each request is no outage.
    """
    answers = np.append(np.sort(answer_times), inf)
    is_stalled = answers[np.searchsorted(answers, sent)] - sent > STALL
    is_onset = np.zeros(len(sent), bool)
    for fault in faults:
        is_onset |= (sent >= fault.started - STALL) & (sent < fault.injected + STALL)
    return np.asarray(is_stalled & is_onset)


def _learn_symptom(
    flags: Flags, requests: _Requests, faults: Sequence[InjectionTimes], windows: Sequence[Flags]
) -> _Symptom:
    """Learn how common a symptom is from the requests that met neither a fault nor its outage.

    A service answers 500 to one request in ten. Such answers under the fault then need a denser burst to count.
    """
    is_sampled = flags | requests.is_good
    is_before = is_sampled & (requests.due < faults[0].started)
    is_outside = is_sampled.copy()
    for fault in faults:
        # A restarted service is not back when `undo` returns, but with its first good request.
        first_good = requests.sent[requests.is_good & (requests.sent > fault.undone)].min(initial=inf)
        is_outside &= (requests.due < fault.started) | (requests.sent >= first_good)

    # A partial outage may last longer. Find those with a first guess, so that they do not pass for usual failures.
    guess = _Symptom(flags, min(estimate_usual_share(flags[is_before]), estimate_usual_share(flags[is_outside])))
    for fault, window in zip(faults, windows, strict=True):
        rows = np.flatnonzero(window & is_sampled)
        for burst in _find_symptom_bursts(guess, rows, requests, fault, _ODDS):
            is_outside[rows[burst.first : burst.last + 1]] = False

    flawless_requests = 0 if flags[is_outside].any() else int(is_outside.sum())
    streak = longest_failure_run(flags[is_before])
    usual_streak = streak if streak >= _USUAL_STREAK else 0
    return _Symptom(flags, estimate_usual_share(flags[is_outside]), flawless_requests, usual_streak)


def _find_symptom_bursts(
    symptom: _Symptom, rows: NDArray[np.intp], requests: _Requests, fault: InjectionTimes, odds: float
) -> Sequence[Burst]:
    """Return a symptom's bursts among these rows. They most likely begin with the injection, or with the undo."""
    failed = symptom.flags[rows]
    if not failed.any():
        return ()
    moments = (fault.injected, fault.undoing, fault.undone)
    injected, undoing, undone = map(int, np.searchsorted(requests.sent[rows], moments))
    during_injection = (0, injected)
    during_undo = (undoing, max(undoing, undone))
    costs = compute_start_costs(len(rows), [during_injection, during_undo], odds)
    if symptom.flawless_requests:  # two refusals just after a crash count, if the service never refuses otherwise
        onset = slice(injected + _ONSET_REQUESTS)
        costs[onset] = np.minimum(costs[onset], log(_ODDS_IF_FLAWLESS))
    return find_bursts(failed, symptom.usual_share, costs)


def _iter_candidates(
    symptom: _Symptom, window: Flags, requests: _Requests, fault: InjectionTimes
) -> Iterator[_Candidate]:
    """Yield each stretch of a symptom that may be an outage.

    A service fails 6 times in a row before the fault. Long after the injection, it takes 13 failures to be certain.
    """
    rows = np.flatnonzero(window & (symptom.flags | requests.is_good))
    failed = symptom.flags[rows]

    def describe_burst(burst: Burst, confidence: _Confidence) -> _Candidate:
        end = _locate_end(rows[burst.first : burst.last + 1], window, requests)
        if not is_burst_over(burst, failed, symptom.usual_share):
            end = end._replace(first_seen_up=inf)
        first = rows[burst.first]
        return _Candidate(float(requests.sent[first]), float(requests.due[first]), end, confidence)

    for burst in _find_symptom_bursts(symptom, rows, requests, fault, _ODDS):
        begins_with_fault = requests.sent[rows[burst.first]] < fault.injected + _HANG
        is_longer_than_usual = failed[burst.first : burst.last + 1].sum() > _STREAK_FACTOR * symptom.usual_streak
        is_unusual = begins_with_fault or is_longer_than_usual
        yield describe_burst(burst, _Confidence.CERTAIN if is_unusual else _Confidence.POSSIBLE)
    for burst in _find_symptom_bursts(symptom, rows, requests, fault, _ODDS_TO_SUSPECT):
        if requests.sent[rows[burst.first]] <= fault.undone:
            yield describe_burst(burst, _Confidence.POSSIBLE)

    # One failure under the fault is no burst, but the service was never seen to fail otherwise.
    if not symptom.flawless_requests:
        return
    confidence = _Confidence.LIKELY if symptom.flawless_requests >= _FLAWLESS_SAMPLE else _Confidence.POSSIBLE
    failures = rows[failed & (requests.sent[rows] <= fault.undone)]
    is_before_undo = requests.due[failures] < fault.undoing
    for scattered in (failures[is_before_undo], failures[~is_before_undo]):
        if len(scattered):
            start, noticed = float(requests.sent[scattered[0]]), float(requests.due[scattered[0]])
            yield _Candidate(start, noticed, _locate_end(scattered, window, requests), confidence, is_burst=False)


def _list_outage_starts(fault: InjectionTimes, candidates: Sequence[_Candidate]) -> list[float]:
    """Return the injection, and the start of each burst that follows an outage or the undo, after stable service.

    A watchdog ends a crash after 1 s, and the undo restarts the service 10 s later. That is no outage of 11 s.
    Nor is it one if a spare hid the crash altogether.
    """
    starts: list[float] = [fault.started]
    up_since: float = fault.started
    has_had_outage = False
    bursts = (candidate for candidate in candidates if candidate.is_burst or candidate.noticed >= fault.undoing)
    for burst in sorted(bursts, key=lambda burst: burst.start):
        may_be_apart = has_had_outage or burst.noticed >= fault.undoing
        if burst.does_count and may_be_apart and burst.start - up_since >= _STABLE_TIME:
            starts.append(burst.start)
        has_had_outage |= burst.does_count
        # The same burst may also be a suspect. Sorting is stable, so that one comes second.
        up_since = max(up_since, burst.end.first_seen_up)
    return starts


def _locate_end(rows: NDArray[np.intp], window: Flags, requests: _Requests) -> _End:
    """Return the end of a burst of these rows.

    A request that is answered late waited until then. One that times out shows only the client's timeout, so it ends
    as soon as a later request is served.
    """
    bad_rows = rows[~requests.is_good[rows]]
    last_bad = bad_rows[-1]
    last_late_answer = requests.ended[rows[requests.is_late[rows]]].max(initial=0)
    later_good = last_bad + np.flatnonzero((window & requests.is_good)[last_bad:])
    # A request that was sent in the last moment of a pause looks good, but it was not served until the pause ended.
    served_at = np.maximum(requests.sent[later_good], requests.ended[later_good] - requests.usual_latency)
    next_served = served_at.min(initial=inf)
    if len(later_good) and requests.is_late[last_bad]:  # a closed load's users may pause before they ask again
        next_served = min(next_served, requests.ended[last_bad])
    first_seen_up = max(next_served, last_late_answer)
    last_seen_down = min(first_seen_up, max(requests.sent[last_bad], requests.ended[bad_rows].max()))
    return _End(float(last_seen_down), float(first_seen_up))


def _measure_outage(
    fault: InjectionTimes, window: Flags, requests: _Requests, symptoms: Sequence[_Symptom], next_return: float
) -> Outage:
    """Return one injection's outage. `next_return` is the next injection's `first_return`; infinite for the last."""
    sent = requests.sent[window]
    if not len(sent):
        return Outage(
            fault, fault.started, inf, parts=1, duration=inf, shortest=0.0, longest=inf, silence=0.0, resolution=0.0
        )
    candidates = [candidate for symptom in symptoms for candidate in _iter_candidates(symptom, window, requests, fault)]
    starts = _list_outage_starts(fault, candidates)
    spans = [_locate_span(candidate, starts, next_return) for candidate in candidates]
    counted = [span for span in spans if span.candidate.does_count]
    certain = [span for span in spans if span.candidate.confidence is _Confidence.CERTAIN]

    worst = max(counted, key=lambda span: span.duration, default=None)
    last_return = max((span.end for span in counted), default=fault.started)
    seen_ends = [span.candidate.end for span in counted if span.candidate.end.first_seen_up < inf]
    start = worst.start if worst else fault.started
    ends_in_backlog = worst and worst.end == inf and requests.is_late[window & ~requests.is_good][-1]
    return Outage(
        fault,
        start=start,
        first_return=max((span.end for span in counted if span.start == fault.started), default=fault.started),
        parts=len({span.start for span in counted}) or 1,
        duration=worst.duration if worst else 0.0,
        shortest=max([0.0, *(span.candidate.end.last_seen_down - span.start for span in certain)]),
        longest=max((span.duration for span in spans), default=0.0),
        silence=_measure_silence(requests, last_return, min(fault.undoing, float(sent[-1]))),
        resolution=max([_measure_spacing(sent), *(end.first_seen_up - end.last_seen_down for end in seen_ends)]),
        backlog_time=float(requests.ended[window & requests.is_late].max()) - start if ends_in_backlog else inf,
        first_seen_down=min((span.candidate.noticed for span in certain), default=inf),
    )


def _locate_span(candidate: _Candidate, starts: Sequence[float], next_return: float) -> _Span:
    """Return a candidate's span. `starts` are those of the injection's outages, and the first is the injection.

    A cache hides a fault for 6 s, and then requests fail for 4 s. The span begins at the injection, and lasts 10 s.
    """
    start = max((start for start in starts if start <= candidate.end.last_seen_down), default=starts[0])
    if candidate.end.first_seen_up == inf:  # only the requests of the next injection can show that it was over
        return _Span(candidate, start, next_return)
    return _Span(candidate, start, max(start + 1, candidate.end.first_seen_up))  # a duration of 0 would mean no outage


def _measure_spacing(sent: Floats) -> float:
    """Return the time between two requests around a typical moment. Ten at once in each second are a second apart."""
    spacings = np.sort(np.diff(sent))
    if not spacings.any():
        return 0.0
    elapsed = np.cumsum(spacings)
    return float(spacings[np.searchsorted(elapsed, elapsed[-1] / 2)])


def _measure_silence(requests: _Requests, start: float, end: float) -> float:
    """Return the longest time without a good answer that begins between two moments.

    With one request every 3 s, an outage of 2 s could pass unseen.
    """
    if start == inf:
        return 0.0
    answers = np.sort(requests.ended[requests.is_good] - requests.usual_latency)
    first, last = np.searchsorted(answers, (start, max(start, end)))
    return float(np.diff(answers[first : last + 1], prepend=start).max(initial=0))
