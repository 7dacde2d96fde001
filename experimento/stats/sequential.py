"""The test that may be looked at after every request, for `--until-decided`. Pure; fed by the load's shell."""

from collections.abc import Iterable, Mapping
from heapq import heappop, heappush
from math import ceil, sqrt
from typing import Any, NamedTuple

from comun.errors import ConfigurationError
from comun.i18n.figures import percent
from comun.i18n.language import _
from comun.stats.sequential import Evidence
from experimento.stats.intervals import ALPHA, LEAST_WORTH, outage_shown
from experimento.stats.outage import declared
from experimento.stats.time_claim import bets_prove
from experimento.stats.verdict import Verdict

_VOLLEYS = 2  # requests of each user at least, on average, before a run may be decided
_PAUSES = 1.5  # the longest pause of a user, in means
_DEVIATIONS = 5  # standard deviations that random arrivals may exceed their mean by
_LEAST_SPAN = 1.0  # seconds; however fast the load, a shorter look has seen one moment


class Reach(NamedTuple):
    """How far the requests have to reach before they may decide, whatever they show."""

    requests: int = 0
    span: int = 0  # microseconds from the first intended time to the last one


def reach_of(plan: Mapping[str, Any]) -> Reach:
    """Return what the load of a run demands, from its `run.json`.

    Users start together: their first requests look at one moment, and with 447 users or more those alone would decide.
    So each has to have asked twice, and the longest pause to have passed.
    """
    pause = plan.get("pause") or 0.0
    requests = max(LEAST_WORTH, _VOLLEYS * (plan.get("threads") or 0))
    return Reach(requests, round(max(_LEAST_SPAN, _PAUSES * pause) * 1e6))


def outage_of(plan: Mapping[str, Any]) -> int:
    """Return how many requests the declared outage can hit at the most, from what the `run.json` says of the load.

    The test has to know before the first request. Of users who ask again at once no limit is known but their number
    of requests: such a run is not stopped early.
    """
    outage = declared(plan)
    if outage is None or outage.seconds is None:
        return 1 if outage is None else outage.requests or 1
    if known := plan.get("outage_requests"):  # of a load whose rate changes
        return int(known)
    users, pause = plan.get("threads") or 0, plan.get("pause")
    pace = plan.get("rate") or (users / pause if pause else None)
    if pace is None:
        return int(users * plan["requests"])
    expected: float = pace * outage.seconds
    scatter = _DEVIATIONS * sqrt(expected) if plan.get("arrivals") == "poisson" else 0
    return ceil(expected + max(scatter, users))  # users start together


class SequentialTest:
    """Bets on the size of each outage (`comun.stats.sequential`), fed in the order of the intended times.

    A failure begins an outage, which takes in the `longest` requests from it on; until those have ended nothing is
    decided. One that goes on beyond them counts against MET in full, and only once for NOT MET: it is one event,
    unless nothing was ever served. MET also has to hold against outages as long as the longest that was seen. At its
    end a run that was not decided is judged once more by the exact bounds, at alpha as well: 5 % together.
    """

    def __init__(self, target: float, longest: int = 1, alpha: float = ALPHA) -> None:
        """Start with nothing seen. Raises ConfigurationError unless 0 < target < 1."""
        if not 0 < target < 1:
            ends = {"low": percent(0), "high": percent(1)}
            raise ConfigurationError(
                _("decidir sobre la marcha necesita un objetivo mayor que {low} y menor que {high}", **ends)
            )
        self._allowed, self._alpha = 1 - target, alpha
        self._evidence = Evidence(self._allowed, longest, alpha)
        self._met_from: int | None = None  # not asked since the last failure
        self._longest = longest
        self._total = self._failures = self._left = 0  # the last two: of the outage that is open
        self._failed = self._row = self._longest_row = 0  # all failures; those in a row now, and at the most
        self._last_good = True
        self._served = self._goes_on = self._refuted = False

    def update(self, good: bool) -> Verdict | None:
        """Take one more request, in the order of the intended times; return the verdict, or None to go on."""
        self.add(good)
        return self.verdict()

    def add(self, good: bool) -> None:
        """Take one more request, without a look at what it means."""
        self._total += 1
        self._failed += not good
        self._row = 0 if good else self._row + 1
        self._longest_row = max(self._longest_row, self._row)
        if not good and not self._left:
            self._left, self._failures = self._longest, 0
            self._goes_on = not self._last_good
        if self._left:
            self._left -= 1
            self._failures += not good
            if not self._left:
                self._evidence.add(self._failures, goes_on=self._goes_on)
                self._met_from, self._refuted = None, self._evidence.is_not_met(self._total)
        self._served |= good
        self._last_good = good

    def verdict(self) -> Verdict | None:
        """Return the verdict as it stands, or None to go on."""
        if self._left:
            return None
        if not self._served:  # there is no service to have an outage: each failure counts until something is served
            never = Evidence(self._allowed, self._longest, self._alpha)
            never.add(self._longest, self._failed / self._longest)
            return Verdict.NOT_MET if never.is_not_met(self._total) else None
        self._refuted = self._refuted and self._evidence.is_not_met(self._total)  # what is served weakens it
        if self._refuted:
            return Verdict.NOT_MET
        if self._last_good and self._met_from is None:
            first = self._evidence.met_from()
            self._met_from = max(first, self._met_from_as_shown(max(first, self._total)))
        return Verdict.MET if self._met_from is not None and self._total >= self._met_from else None

    def _met_from_as_shown(self, total: int) -> int:
        """Return from how many requests on it holds against the longest outage that so many show, if no more fail."""
        shown = outage_shown(total, self._failed, self._longest_row)
        if shown <= self._longest:
            return 0
        evidence = Evidence(self._allowed, shown, self._alpha)
        evidence.add(shown, self._failed / shown)
        return evidence.met_from()


class TimeTest:
    """The same bets on time, against outages of at most `size` microseconds; see `time_claim`."""

    def __init__(self, target: float, size: float) -> None:
        self._target, self._size = target, size
        self._observed = self._down = self._gap = 0.0
        self._last: tuple[int, bool] | None = None

    def add(self, intended: int, good: bool) -> None:
        """Take one more request, in the order of the intended times."""
        if self._last is not None:
            self._gap = min(intended - self._last[0], self._size)
            self._observed += self._gap
            self._down += 0 if self._last[1] else self._gap
        self._last = intended, good

    def is_met(self) -> bool:
        return bets_prove(self._observed + self._gap, self._down, self._size, self._target)


class InOrder:
    """Feeds a test from requests as they end, in the order in which they were *intended*.

    In the order of their ends a test sees the quick successes long before the failures that take a time-out: 408
    good ones first, however many hang. So each waits here until every earlier one has ended, and nothing is decided
    before the requests reach far enough.
    """

    def __init__(self, test: SequentialTest, reach: Reach | None = None, by_time: TimeTest | None = None) -> None:
        """With `by_time`, a MET waits until that test agrees."""
        self._by_time = by_time
        self.judged = 0
        self._test = test
        self._reach = reach or Reach()
        self._first = 0
        self._waiting: list[tuple[int, bool]] = []

    def update(self, ended: Iterable[tuple[int, bool]], before: int) -> Verdict | None:
        """Take requests that ended, as (intended time, good); return the verdict as soon as there is one.

        `before`: every request that was intended earlier has ended and been taken.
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
            far = self.judged >= self._reach.requests and intended - self._first >= self._reach.span
            verdict = self._test.verdict() if far else None
            if verdict and (verdict is not Verdict.MET or self._by_time is None or self._by_time.is_met()):
                return verdict
        return None


def in_order(target: float, plan: Mapping[str, Any]) -> InOrder:
    """Return the test of a run with that `run.json`: the running load and the judging of it use the same one."""
    outage = declared(plan)
    by_time = TimeTest(target, outage.seconds * 1e6) if outage and outage.seconds else None
    return InOrder(SequentialTest(target, outage_of(plan)), reach_of(plan), by_time)
