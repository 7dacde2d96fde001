"""Sample size and power calculations for planning a run."""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping
from dataclasses import dataclass
from math import ceil, exp, lgamma, log, sqrt
from typing import Any

import numpy as np

from experimento.stats.outage import read_declared_outage
from experimento.stats.sequential import bound_outage_requests
from experimento.stats.verdict import count_requests_needed

_MAX_OUTAGES = 100_000  # search limit, in outages; needing more means that the true rate is almost the target
_RARE = 0.01  # probability that random arrivals are worse than the plan assumes
_DEVIATIONS = 2.33  # the normal quantile of that probability
_LEVELS = 20  # grid size for the busiest window
_POINTS = 200  # grid size for the number of outages
_HORIZON = 20  # assumed run length, in tolerated outages; the busiest window barely depends on it
_PAUSE_VARIANCE = 1 / 12  # of a pause that is uniform within ± 50 %, relative to its mean


@dataclass(frozen=True, slots=True)
class PlanningGoal:
    """The claim that a planned run should prove."""

    target: float  # required success rate
    alpha: float  # allowed probability of a false MET
    outage: int = 1  # requests that the longest outage can hit
    mean: float | None = None  # requests that an outage of the declared duration hits on average
    poisson: bool = False  # with Poisson arrivals, a planned request count is only the mean

    def needed(self, outages: int) -> int:
        """Return the minimum number of requests for a MET verdict despite this many outages."""
        from scipy.special import pdtrik  # noqa: PLC0415

        failures = outages * self.outage
        if self.poisson and self.mean and outages:
            failures = min(failures, ceil(pdtrik(1 - _RARE, outages * self.mean)))
        requests = count_requests_needed(failures, self.target, self.outage, self.alpha)
        if not self.poisson:
            return requests
        return ceil((_DEVIATIONS / 2 + sqrt(_DEVIATIONS**2 / 4 + requests)) ** 2)  # solves n - z √n = requests

    def allowed(self, requests: int) -> int | None:
        """Return the most outages with which a run of this size is MET; None if it is too short even without any."""
        too_many = bisect_right(range(int(requests / self._requests_per_outage) + 1), requests, key=self.needed)
        return too_many - 1 if too_many else None

    def chance(self, requests: int, real: float) -> float:
        """Return the probability of MET for a run of this size if the true success rate is `real` (Poisson model)."""
        from scipy.special import gammaincc  # noqa: PLC0415

        if self.poisson and self.mean:
            return self._chance_of_poisson(requests, real, self.mean)
        allowed = self.allowed(requests)
        return (
            0.0 if allowed is None else float(gammaincc(allowed + 1, requests * (1 - real) / self._requests_per_outage))
        )

    def outages_to_expect(self, real: float, power: float) -> int | None:
        """Return the number of outages to plan for, so that the run is MET with probability `power`.

        Returns None if no practical number is enough, for example when `real` is barely above the target.
        """
        fewest = bisect_left(range(_MAX_OUTAGES), power, key=lambda outages: self.chance(self.needed(outages), real))
        return None if fewest == _MAX_OUTAGES else fewest

    def _chance_of_poisson(self, requests: int, real: float, mean: float) -> float:
        """Average over three random variables: the busiest window, the outage count and the requests hit."""
        from scipy.special import gammaln, pdtr, pdtrik, xlogy  # noqa: PLC0415

        expected = requests * (1 - real) / mean
        spread = 6 * sqrt(expected) + 6
        outages = np.unique(np.linspace(max(0, expected - spread), expected + spread, _POINTS).round())
        weights = np.exp(xlogy(outages, expected) - expected - gammaln(outages + 1))
        chances = []
        for level in (np.arange(_LEVELS) + 0.5) / _LEVELS:
            window = _bound_busiest_window(mean, requests / mean, -log(level))
            if requests < count_requests_needed(0, self.target, window, self.alpha):
                chances.append(0.0)
            else:
                failures = np.floor(window * pdtrik(self.alpha, requests * (1 - self.target) / window))
                chances.append(np.average(pdtr(failures, outages * mean), weights=weights))
        return float(np.mean(chances))

    @property
    def _requests_per_outage(self) -> float:
        return self.mean or self.outage


def make_goal(target: float, alpha: float, load: Mapping[str, Any]) -> PlanningGoal:
    """Return the aim for a load in the format of `run.json`. A declared duration requires a rate or a pause.

    As in the verdict, such an outage is assumed to hit as many requests as the busiest window of its length.
    """
    outage = read_declared_outage(load)
    poisson = bool(load.get("rate")) and load.get("arrivals") == "poisson"
    if outage is None or outage.seconds is None:
        return PlanningGoal(target, alpha, bound_outage_requests(load), poisson=poisson)
    mean = (load.get("rate") or load["threads"] / load["pause"]) * outage.seconds
    windows = _HORIZON / (1 - target)
    if poisson:
        return PlanningGoal(target, alpha, _bound_busiest_window(mean, windows), mean, poisson)
    busiest = bound_outage_requests(load)
    if not load.get("rate"):
        # Each user is a renewal process; its count in a window has about this variance.
        deviation = sqrt(mean * _PAUSE_VARIANCE + min(mean, load["threads"] / 6))
        busiest = max(busiest, int(mean + deviation * sqrt(2 * log(windows / _RARE))))
    return PlanningGoal(target, alpha, busiest, max(1.0, mean))


def _bound_busiest_window(mean: float, windows: float, excesses: float = _RARE) -> int:
    """Return the count that a sliding window exceeds `excesses` times on average, in `windows` window lengths."""
    peak = max(1, int(mean + sqrt(mean)))
    while True:
        # Expected number of times that an arrival finds `most` others in the window and begins a new excess.
        chance = exp(peak * log(mean) - mean - lgamma(peak + 1))
        if windows * max(peak, mean) * chance * (1 - mean / (peak + 1)) <= excesses:
            return peak
        peak += max(1, int(sqrt(mean) / 100))
