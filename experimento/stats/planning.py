"""How long a run has to be to prove a requirement, and what one proves, before it is made. Pure; called by `plan`."""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping
from dataclasses import dataclass
from math import ceil, exp, lgamma, log, sqrt
from typing import Any

import numpy as np

from experimento.stats.outage import declared
from experimento.stats.sequential import outage_of
from experimento.stats.verdict import requests_needed

_MOST = 100_000  # outages; who needs more of them plans to measure the target itself
_RARE = 0.01  # chance that random arrivals are worse than a plan allows for
_DEVIATIONS = 2.33  # the normal quantile of that chance
_LEVELS, _POINTS = 20, 200  # of the distributions of the fullest window and of the number of outages
_HORIZON = 20  # length of a planned run in outages that the target allows; the fullest window hardly depends on it
_PAUSE_VARIANCE = 1 / 12  # of a pause that is uniform within ± 50 %, relative to its mean


@dataclass(frozen=True, slots=True)
class Aim:
    """What is to be proven."""

    target: float  # share of the requests that has to be served
    alpha: float  # chance of a wrong MET that is allowed
    outage: int = 1  # requests that the longest outage can hit
    mean: float | None = None  # requests that an outage of the declared duration hits on average
    poisson: bool = False  # arrivals are random, so a number of requests is only the mean of a run's

    def needed(self, outages: int) -> int:
        """Return the requests of the shortest run that is met although it sees so many outages."""
        from scipy.special import pdtrik  # noqa: PLC0415

        failures = outages * self.outage
        if self.poisson and self.mean and outages:
            failures = min(failures, ceil(pdtrik(1 - _RARE, outages * self.mean)))
        requests = requests_needed(failures, self.target, self.outage, self.alpha)
        if not self.poisson:
            return requests
        return ceil((_DEVIATIONS / 2 + sqrt(_DEVIATIONS**2 / 4 + requests)) ** 2)  # solves n - z √n = requests

    def allowed(self, requests: int) -> int | None:
        """Return the outages with which so many requests are still met; None if they prove nothing at all."""
        found = bisect_right(range(int(requests / self._hit) + 1), requests, key=self.needed)
        return found - 1 if found else None

    def chance(self, requests: int, real: float) -> float:
        """Return the chance that so many requests are met if really the share `real` is served (Poisson)."""
        from scipy.special import gammaincc  # noqa: PLC0415

        if self.poisson and self.mean:
            return self._chance_of_poisson(requests, real, self.mean)
        allowed = self.allowed(requests)
        return 0.0 if allowed is None else float(gammaincc(allowed + 1, requests * (1 - real) / self._hit))

    def outages_to_expect(self, real: float, power: float) -> int | None:
        """Return for how many outages a run has to be made so that it is met with the chance `power`.

        None if no sensible number will do, as where `real` is hardly above the target.
        """
        found = bisect_left(range(_MOST), power, key=lambda outages: self.chance(self.needed(outages), real))
        return None if found == _MOST else found

    def _chance_of_poisson(self, requests: int, real: float, mean: float) -> float:
        """Average over the fullest window, the number of outages and the requests that they hit: all are random."""
        from scipy.special import gammaln, pdtr, pdtrik, xlogy  # noqa: PLC0415

        expected = requests * (1 - real) / mean
        spread = 6 * sqrt(expected) + 6
        outages = np.unique(np.linspace(max(0, expected - spread), expected + spread, _POINTS).round())
        weights = np.exp(xlogy(outages, expected) - expected - gammaln(outages + 1))
        chances = []
        for level in (np.arange(_LEVELS) + 0.5) / _LEVELS:
            window = _fullest_poisson_window(mean, requests / mean, -log(level))
            if requests < requests_needed(0, self.target, window, self.alpha):
                chances.append(0.0)
            else:
                failures = np.floor(window * pdtrik(self.alpha, requests * (1 - self.target) / window))
                chances.append(np.average(pdtr(failures, outages * mean), weights=weights))
        return float(np.mean(chances))

    @property
    def _hit(self) -> float:
        return self.mean or self.outage


def aim_for(target: float, alpha: float, load: Mapping[str, Any]) -> Aim:
    """Return the aim for a load, described as in `run.json`; a declared duration needs a rate or a pause.

    The judge takes such an outage to hit as many requests as the run's fullest window of that length has.
    """
    outage, poisson = declared(load), bool(load.get("rate")) and load.get("arrivals") == "poisson"
    if outage is None or outage.seconds is None:
        return Aim(target, alpha, outage_of(load), poisson=poisson)
    mean = (load.get("rate") or load["threads"] / load["pause"]) * outage.seconds
    windows = _HORIZON / (1 - target)
    if poisson:
        return Aim(target, alpha, _fullest_poisson_window(mean, windows), mean, poisson)
    fullest = outage_of(load)
    if not load.get("rate"):
        # Each user is a renewal process; its count in a window has about this variance.
        deviation = sqrt(mean * _PAUSE_VARIANCE + min(mean, load["threads"] / 6))
        fullest = max(fullest, int(mean + deviation * sqrt(2 * log(windows / _RARE))))
    return Aim(target, alpha, fullest, max(1.0, mean))


def _fullest_poisson_window(mean: float, windows: float, excesses: float = _RARE) -> int:
    """Return the count that a sliding window is expected to exceed so many times in a run of so many windows."""
    most = max(1, int(mean + sqrt(mean)))
    while True:
        # Expected number of times that an arrival finds `most` others in the window and begins a new excess.
        chance = exp(most * log(mean) - mean - lgamma(most + 1))
        if windows * max(most, mean) * chance * (1 - mean / (most + 1)) <= excesses:
            return most
        most += max(1, int(sqrt(mean) / 100))
