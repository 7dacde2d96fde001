"""Measure how long clients were without service under a fault, whoever repaired it. Times are microseconds.

A client is without service if its request fails, hangs far longer than usual, or gets the suite's `No disponible`. Each
of these *symptoms* may also occur without a fault, so only a burst of one counts. An outage begins after the last good
request before its burst. It ends with the first good request after it, or with the last late answer if that comes
later. If service comes back for a while and then fails again, those are two outages, and the longer one counts.

A late answer that later requests have overtaken has two readings: its client had no service, or it was only slow.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, auto
from functools import partial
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


class Confidence(IntEnum):
    """How sure it is that the fault caused some failures."""

    POSSIBLE = auto()  # they may be usual failures, so they only raise the upper bound
    LIKELY = auto()  # they count in the reported duration
    CERTAIN = auto()  # they also raise the lower bound


class Stretch(NamedTuple):
    """Failures that may be an outage, or a part of one."""

    last_seen_up: float  # it began after this: the last good request, or the injection
    first_seen_down: float  # and by this
    noticed: float  # when its first request was due
    last_seen_down: float
    first_seen_up: float  # infinite if service was not seen to return
    confidence: Confidence

    @property
    def duration(self) -> float:
        return max(1, self.first_seen_up - self.last_seen_up)  # 0 would mean no outage

    @property
    def least_duration(self) -> float:
        return max(0, self.last_seen_down - self.first_seen_down)


class Outage(NamedTuple):
    """What the clients saw of one injection. The durations are infinite if service was not seen to return."""

    fault: InjectionTimes
    start: float  # the earliest start of the longest outage; the injection if there was none
    first_return: float  # when an outage that went on from before this injection would have ended
    duration: float  # the best estimate
    longest: float  # with the failures that may or may not be usual ones
    shortest: float = 0.0  # service was certainly down for this long; always finite
    parts: int = 0  # the outages that followed this injection; the durations are those of the longest
    silence: float = 0.0  # outside them, the longest time without a good answer before the undo
    resolution: float = 0.0  # by how much the time between requests may lengthen a duration
    backlog_time: float = inf  # if the load ended amid late work: from `start` until that was done
    stretches: Sequence[Stretch] = ()

    @property
    def seen_duration(self) -> float:
        """The duration, or its lower bound if only the load's end kept service from being seen to return."""
        return min(self.duration, self.backlog_time)

    def is_noticed_before(self, time: float, confidence: Confidence) -> bool:
        return any(stretch.noticed < time and stretch.confidence >= confidence for stretch in self.stretches)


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
    counts_overtaken: bool = True  # an outage lasts until its last late answer, even if later requests are served


class _Symptom(NamedTuple):
    """One way of being without service, and how common it is outside the faults."""

    flags: Flags
    usual_share: float
    flawless_requests: int = 0  # the number of requests outside the faults; 0 if any of them had the symptom
    usual_streak: int = 0  # its longest streak before the first fault; 0 if that is below `_USUAL_STREAK`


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
    run: Run, measures: Measures, assume_served: int = 0, *, assume_earliest: bool = False, count_overtaken: bool = True
) -> list[Outage]:
    """Return an outage for each injection; none if no request with a known result followed the first.

    `assume_served` of the accepted requests that have no answer count as served. With `assume_earliest`, the work ended
    as early as the witnesses allow. Without `count_overtaken`, an outage ends as soon as a later request is served.
    """
    faults = list_active_faults(run)
    if not faults:
        return []
    run, measures = _reopen_maintenance(run, measures, faults)
    if assume_earliest:
        measures = assume_earliest_ends(run, measures)
    requests = _read_requests(run, count_as_served(measures, assume_served), faults)
    requests = replace(requests, counts_overtaken=count_overtaken)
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


def _iter_stretches(symptom: _Symptom, window: Flags, requests: _Requests, fault: InjectionTimes) -> Iterator[Stretch]:
    """Yield each stretch of a symptom that may be an outage.

    A service fails 6 times in a row before the fault. Long after the injection, it takes 13 failures to be certain.
    """
    rows = np.flatnonzero(window & (symptom.flags | requests.is_good))
    failed = symptom.flags[rows]
    is_scattered = failed.copy()

    def describe_burst(burst: Burst, confidence: Confidence) -> Stretch:
        stretch = _locate_stretch(rows[burst.first : burst.last + 1], window, requests, fault, confidence)
        return stretch if is_burst_over(burst, failed, symptom.usual_share) else stretch._replace(first_seen_up=inf)

    for burst in _find_symptom_bursts(symptom, rows, requests, fault, _ODDS):
        begins_with_fault = requests.sent[rows[burst.first]] < fault.injected + _HANG
        is_longer_than_usual = failed[burst.first : burst.last + 1].sum() > _STREAK_FACTOR * symptom.usual_streak
        is_scattered[burst.first : burst.last + 1] = False
        yield describe_burst(
            burst, Confidence.CERTAIN if begins_with_fault or is_longer_than_usual else Confidence.POSSIBLE
        )
    for burst in _find_symptom_bursts(symptom, rows, requests, fault, _ODDS_TO_SUSPECT):
        if requests.sent[rows[burst.first]] <= fault.undone:
            yield describe_burst(burst, Confidence.POSSIBLE)

    # One failure under the fault is no burst, but the service was never seen to fail otherwise.
    if not symptom.flawless_requests:
        return
    confidence = Confidence.LIKELY if symptom.flawless_requests >= _FLAWLESS_SAMPLE else Confidence.POSSIBLE
    failures = rows[is_scattered & (requests.sent[rows] <= fault.undone)]
    is_before_undo = requests.due[failures] < fault.undoing
    for scattered in (failures[is_before_undo], failures[~is_before_undo]):
        if len(scattered):
            yield _locate_stretch(scattered, window, requests, fault, confidence)


def _locate_stretch(
    rows: NDArray[np.intp], window: Flags, requests: _Requests, fault: InjectionTimes, confidence: Confidence
) -> Stretch:
    """Return the stretch of these rows, of which the first and the last are bad.

    A request that is answered late waited until then. One that times out shows only the client's timeout, so it ends
    as soon as a later request is served.
    """
    bad_rows = rows[~requests.is_good[rows]]
    first_bad, last_bad = bad_rows[0], bad_rows[-1]
    last_seen_up = requests.sent[:first_bad][requests.is_good[:first_bad]].max(initial=fault.started)
    first_seen_down = min(requests.ended[first_bad], requests.sent[first_bad] + requests.usual_latency)

    last_late_answer = requests.ended[rows[requests.is_late[rows]]].max(initial=0)
    later_good = last_bad + np.flatnonzero((window & requests.is_good)[last_bad:])
    # A request that was sent in the last moment of a pause looks good, but it was not served until the pause ended.
    served_at = np.maximum(requests.sent[later_good], requests.ended[later_good] - requests.usual_latency)
    next_served = served_at.min(initial=inf)
    if len(later_good) and requests.is_late[last_bad]:  # a closed load's users may pause before they ask again
        next_served = min(next_served, requests.ended[last_bad])
    first_seen_up = max(next_served, last_late_answer) if requests.counts_overtaken else next_served
    last_seen_down = min(first_seen_up, max(requests.sent[last_bad], requests.ended[bad_rows].max()))
    times = (last_seen_up, max(last_seen_up, first_seen_down), requests.due[first_bad], last_seen_down, first_seen_up)
    return Stretch._make((*map(float, times), confidence))


def _join_stretches(stretches: Sequence[Stretch], confidence: Confidence, next_return: float) -> list[Stretch]:
    """Return the outages that the stretches of at least this confidence form, in time order.

    A watchdog ends a crash after 1 s, and the undo restarts the service 10 s later. Those are two outages.
    Only the requests of the next injection can show the end of one that is not over: that is `next_return`.
    """
    outages: list[Stretch] = []
    for stretch in sorted(stretch for stretch in stretches if stretch.confidence >= confidence):
        if outages and stretch.first_seen_down - outages[-1].first_seen_up < _STABLE_TIME:
            last_seen_down = max(outages[-1].last_seen_down, stretch.last_seen_down)
            first_seen_up = max(outages[-1].first_seen_up, stretch.first_seen_up)
            outages[-1] = outages[-1]._replace(last_seen_down=last_seen_down, first_seen_up=first_seen_up)
        else:
            outages.append(stretch)
    return [outage._replace(first_seen_up=next_return) if outage.first_seen_up == inf else outage for outage in outages]


def _measure_outage(
    fault: InjectionTimes, window: Flags, requests: _Requests, symptoms: Sequence[_Symptom], next_return: float
) -> Outage:
    """Return one injection's outage. `next_return` is the next injection's `first_return`; infinite for the last."""
    sent = requests.sent[window]
    if not len(sent):
        return Outage(fault, fault.started, first_return=inf, duration=inf, longest=inf)
    stretches = [stretch for symptom in symptoms for stretch in _iter_stretches(symptom, window, requests, fault)]
    possible, counted, certain = (_join_stretches(stretches, confidence, next_return) for confidence in Confidence)

    worst = max(counted, key=lambda outage: outage.duration, default=None)
    start = worst.last_seen_up if worst else fault.started
    goes_on = counted and counted[0].first_seen_down - fault.started < _STABLE_TIME
    ends_in_backlog = worst and worst.duration == inf and requests.is_late[window & ~requests.is_good][-1]
    margins = [outage.duration - outage.least_duration for outage in counted if outage.first_seen_up < next_return]
    service_starts = [fault.started, *(outage.first_seen_up for outage in counted)]
    service_ends = [*(outage.last_seen_up for outage in counted), min(fault.undoing, float(sent[-1]))]
    return Outage(
        fault,
        start=start,
        first_return=counted[0].first_seen_up if goes_on else fault.started,
        duration=worst.duration if worst else 0.0,
        longest=max((outage.duration for outage in possible), default=0.0),
        shortest=max((outage.least_duration for outage in certain), default=0.0),
        parts=len(counted),
        silence=max(map(partial(_measure_silence, requests), service_starts, service_ends, strict=True)),
        resolution=max([_measure_spacing(sent), *margins]),
        backlog_time=float(requests.ended[window & requests.is_late].max()) - start if ends_in_backlog else inf,
        stretches=stretches,
    )


def _measure_spacing(sent: Floats) -> float:
    """Return the time between two requests around a typical moment. Ten at once in each second are a second apart."""
    spacings = np.sort(np.diff(sent))
    if not spacings.any():
        return 0.0
    elapsed = np.cumsum(spacings)
    return float(spacings[np.searchsorted(elapsed, elapsed[-1] / 2)])


def _measure_silence(requests: _Requests, start: float, end: float) -> float:
    """Return the longest time without a good answer between two moments.

    With one request every 3 s, an outage of 2 s could pass unseen.
    """
    if start > end:
        return 0.0
    answers = np.sort(requests.ended[requests.is_good] - requests.usual_latency)
    first, last = np.searchsorted(answers, (start, end))
    return float(np.diff(answers[first:last], prepend=start, append=end).max(initial=0))
