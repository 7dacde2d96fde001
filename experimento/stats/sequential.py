"""Anytime-valid sequential tests for `--until-decided`. The verdict may be checked after every request."""

from collections.abc import Iterable, Mapping, Sequence
from copy import deepcopy
from heapq import heappop, heappush
from math import ceil, sqrt
from typing import Any, NamedTuple

from comun.errors import ConfigurationError
from comun.i18n.figures import percent
from comun.i18n.language import _
from comun.stats.intervals import ALPHA
from comun.stats.sequential import RateEvidence
from experimento.stats.intervals import MIN_EFFECTIVE_SIZE, infer_outage_size
from experimento.stats.outage import read_declared_outage
from experimento.stats.time_claim import is_proven_sequentially
from experimento.stats.verdict import Verdict, is_plain_failure, measure_progress

_REQUESTS_PER_USER = 2  # minimum mean number of requests per user before a decision
_PAUSES = 1.5  # a user's longest pause, as a multiple of the mean
_DEVIATIONS = 5  # allowance for random arrivals, in standard deviations above the mean
_LEAST_SPAN = 1.0  # minimum seconds before a decision: a shorter run samples a single moment


class MinimumSample(NamedTuple):
    """The minimum sample before a sequential test may decide."""

    requests: int = 0
    span: int = 0  # microseconds from the first intended time to the last one


def compute_minimum_sample(plan: Mapping[str, Any]) -> MinimumSample:
    """Return the minimum sample for the load described in `run.json`.

    Users start together, so their first requests sample a single moment, and 447 or more of them would decide the run
    alone. A decision therefore waits for two requests per user and for the longest pause.
    """
    pause = plan.get("pause") or 0.0
    requests = max(MIN_EFFECTIVE_SIZE, _REQUESTS_PER_USER * (plan.get("threads") or 0))
    return MinimumSample(requests, round(max(_LEAST_SPAN, _PAUSES * pause) * 1e6))


def bound_outage_requests(plan: Mapping[str, Any]) -> int:
    """Return the maximum number of requests that the declared outage can hit, given the load in `run.json`.

    The test needs this bound before the first request. For users without a pause, the only bound is their total number
    of requests, so such a run never stops early.
    """
    outage = read_declared_outage(plan)
    if outage is None or outage.seconds is None:
        return 1 if outage is None else outage.requests or 1
    if precomputed := plan.get("outage_requests"):  # precomputed for a load with a varying rate
        return int(precomputed)
    users = plan.get("threads") or 0
    pause = plan.get("pause")
    pace = plan.get("rate") or (users / pause if pause else None)
    if pace is None:
        return int(users * plan["requests"])
    expected: float = pace * outage.seconds
    scatter = _DEVIATIONS * sqrt(expected) if plan.get("arrivals") == "poisson" else 0
    return ceil(expected + max(scatter, users))  # users start together


class SequentialTest:
    """A betting test on outage sizes (`comun.stats.sequential`), fed in order of intended send time.

    A failure opens an outage that covers the next `longest` requests, itself included. Nothing is decided while an
    outage is open. An outage that lasts longer counts in full against MET, but as a single event towards NOT_MET,
    unless no request has ever succeeded. MET must also hold against the longest observed outage. A run that ends
    undecided is judged again with the exact bounds, also at alpha, for a total error of 5 %.
    """

    def __init__(self, target: float, longest: int = 1, alpha: float = ALPHA) -> None:
        """Raises ConfigurationError unless 0 < target < 1."""
        if not 0 < target < 1:
            ends = {"low": percent(0), "high": percent(1)}
            raise ConfigurationError(
                _("la prueba secuencial necesita un objetivo mayor que {low} y menor que {high}", **ends)
            )
        self._allowed = 1 - target
        self._alpha = alpha
        self._evidence = RateEvidence(self._allowed, longest, alpha)
        self._met_from: int | None = None  # None: not computed since the last failure
        self._longest = longest
        self._total = self._failures = self._outage_remaining = 0  # the last two describe the open outage
        self._failed = self._streak = self._longest_streak = 0  # total failures, current streak, longest streak
        self._last_good = True
        self._served = self._is_continuation = self._refuted = False

    def update(self, good: bool) -> Verdict | None:
        """Add the next request and return the verdict, or None if undecided."""
        self.add(good)
        return self.verdict()

    def add(self, good: bool) -> None:
        """Add the next request without computing a verdict."""
        self._total += 1
        self._failed += not good
        self._streak = 0 if good else self._streak + 1
        self._longest_streak = max(self._longest_streak, self._streak)
        if not good and not self._outage_remaining:
            self._outage_remaining = self._longest
            self._failures = 0
            self._is_continuation = not self._last_good
        if self._outage_remaining:
            self._outage_remaining -= 1
            self._failures += not good
            if not self._outage_remaining:
                self._evidence.add(self._failures, goes_on=self._is_continuation)
                self._met_from = None
                self._refuted = self._evidence.is_not_met(self._total)
        self._served |= good
        self._last_good = good

    def verdict(self) -> Verdict | None:
        """Return the current verdict, or None if undecided."""
        if self._outage_remaining:
            return None
        if not self._served:  # until the first success, every failure counts separately
            evidence = RateEvidence(self._allowed, self._longest, self._alpha)
            evidence.add(self._longest, self._failed / self._longest)
            return Verdict.NOT_MET if evidence.is_not_met(self._total) else None
        self._refuted = self._refuted and self._evidence.is_not_met(self._total)  # successes weaken the evidence
        if self._refuted:
            return Verdict.NOT_MET
        if self._last_good and self._met_from is None:
            first = self._evidence.met_from()
            self._met_from = max(first, self._size_for_observed_outage(max(first, self._total)))
        return Verdict.MET if self._met_from is not None and self._total >= self._met_from else None

    def has_failed_plainly(self, progress: float) -> bool:
        """Return whether the requests so far are a plain failure; see `is_plain_failure`."""
        return is_plain_failure(self._failed / self._total, 1 - self._allowed, progress)

    def _size_for_observed_outage(self, total: int) -> int:
        """Return the sample size for MET against the longest observed outage, assuming no more failures."""
        observed_outage = infer_outage_size(total, self._failed, self._longest_streak)
        if observed_outage <= self._longest:
            return 0
        evidence = RateEvidence(self._allowed, observed_outage, self._alpha)
        evidence.add(observed_outage, self._failed / observed_outage)
        return evidence.met_from()


class TimeTest:
    """The betting test weighted by time, against outages of at most `size` microseconds; see `time_claim`."""

    def __init__(self, target: float, size: float) -> None:
        self._target = target
        self._size = size
        self._observed = self._down = self._gap = 0.0
        self._last: tuple[int, bool] | None = None

    def add(self, intended: int, good: bool) -> None:
        """Add the next request, in order of intended send time."""
        if self._last is not None:
            self._gap = min(intended - self._last[0], self._size)
            self._observed += self._gap
            self._down += 0 if self._last[1] else self._gap
        self._last = intended, good

    def is_met(self) -> bool:
        return is_proven_sequentially(self._observed + self._gap, self._down, self._size, self._target)


class OrderedTest:
    """Reorder completed requests by intended send time and feed them to a sequential test.

    In completion order, fast successes arrive long before timeouts, and the first 408 successes could decide the test
    however many requests hang. Each request is therefore buffered until all earlier ones have completed. Nothing is
    decided before the minimum sample (`reach`).
    """

    def __init__(
        self,
        test: SequentialTest,
        reach: MinimumSample | None = None,
        by_time: TimeTest | None = None,
        planned: int | None = None,
    ) -> None:
        """With `by_time`, MET also requires that test to pass. With `planned` requests, a plain failure is NOT_MET."""
        self._by_time = by_time
        self._planned = planned
        self.judged = 0
        self._test = test
        self._reach = reach or MinimumSample()
        self._first = 0
        self._waiting: list[tuple[int, bool]] = []

    def update(self, ended: Iterable[tuple[int, bool]], before: int) -> Verdict | None:
        """Add completed requests as (intended time, success) pairs, and return the verdict or None.

        `before` is a watermark: every request intended before it has completed and been passed in.
        """
        for request in ended:
            heappush(self._waiting, request)
        while self._waiting and self._waiting[0][0] < before:
            intended, good = heappop(self._waiting)
            self._first = self._first if self.judged else intended
            self.judged += 1
            self._test.add(good)
            if self._by_time is not None:
                self._by_time.add(intended, good)
            has_enough = self.judged >= self._reach.requests and intended - self._first >= self._reach.span
            verdict = self._decide(intended - self._first) if has_enough else None
            if verdict and (verdict is not Verdict.MET or self._by_time is None or self._by_time.is_met()):
                return verdict
        return None

    def _decide(self, elapsed: int) -> Verdict | None:
        """The betting test counts an endless outage as one event, so the error budget has to end an overload."""
        if self._planned and self._test.has_failed_plainly(measure_progress(self.judged, self._planned, elapsed)):
            return Verdict.NOT_MET
        return self._test.verdict()


class StopRule:
    """End a load once its verdict would stand, whatever became of the requests that the generator itself failed."""

    def __init__(self, test: OrderedTest) -> None:
        self._worst_case = test
        self._best_case: OrderedTest | None = None  # only needed from the first such request on

    def is_decided(self, ended: Sequence[tuple[int, bool | None]], before: int) -> bool:
        """Add requests as `OrderedTest.update` does. A success of None is unknown."""
        if self._best_case is None and any(good is None for _intended, good in ended):
            self._best_case = deepcopy(self._worst_case)
        worst = self._worst_case.update([(intended, good is True) for intended, good in ended], before)
        if self._best_case is None:
            return worst is not None
        best = self._best_case.update([(intended, good is not False) for intended, good in ended], before)
        return worst is Verdict.MET or best is Verdict.NOT_MET


def make_ordered_test(target: float, plan: Mapping[str, Any]) -> OrderedTest:
    """Build the test for a run's `run.json`. The live load and the later judgement both use it."""
    outage = read_declared_outage(plan)
    by_time = TimeTest(target, outage.seconds * 1e6) if outage and outage.seconds else None
    test = SequentialTest(target, bound_outage_requests(plan))
    return OrderedTest(test, compute_minimum_sample(plan), by_time, plan.get("planned"))
