"""Fit the universal scalability law to the probes of a capacity search.

X(N) = λN / (1 + σ(N − 1) + κN(N − 1)) (Gunther 2007) is the throughput of N concurrent users, with single-user
throughput λ, contention σ and coherency cost κ. The law does not model latency.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, inf, sqrt

import numpy as np

from experimento.stats.intervals import Floats

MIN_LOADS = 4  # distinct loads required: three parameters and one degree of freedom
_CONFIDENCE = 0.95


@dataclass(frozen=True, slots=True, eq=False)
class Scalability:
    """The fitted parameters and their uncertainty."""

    alone: float  # λ: requests a second of a single user
    contention: float  # σ
    coherency: float  # κ
    covariance: Floats  # of ln λ, σ and κ
    reach: float  # half-width of the confidence band, in standard errors

    @property
    def knee(self) -> float:
        """The number of users at which linear scaling would reach the peak throughput; infinite without a peak."""
        if not self.coherency:
            return 1 / self.contention if self.contention else inf
        peak = max(1.0, sqrt(max(0.0, 1 - self.contention) / self.coherency))
        return peak / float(self._compute_slowdown(np.array(peak)))

    def throughput(self, users: Floats) -> tuple[Floats, Floats, Floats]:
        """Return the fitted requests per second, and the lower and upper 95 % bounds (delta method)."""
        slowdown = self._compute_slowdown(users)
        slopes = np.stack([np.ones_like(users), (1 - users) / slowdown, users * (1 - users) / slowdown])
        error = np.sqrt(np.einsum("in,ij,jn->n", slopes, self.covariance, slopes))
        curve = self.alone * users / slowdown
        return curve, curve * np.exp(-self.reach * error), curve * np.exp(self.reach * error)

    def _compute_slowdown(self, users: Floats) -> Floats:
        return 1 + (users - 1) * (self.contention + self.coherency * users)


def fit_scalability(users: Sequence[int], throughputs: Sequence[float]) -> Scalability | None:
    """Fit the law to the measured throughputs, minimizing relative errors.

    Returns None if too few loads have a positive throughput, or if the fit does not converge.
    """
    from scipy.optimize import curve_fit  # noqa: PLC0415
    from scipy.special import stdtrit  # noqa: PLC0415

    loads = np.array(users, float)
    rates = np.array(throughputs)
    loads = loads[rates > 0]
    rates = rates[rates > 0]
    if len(np.unique(loads)) < MIN_LOADS:
        return None
    scale = np.array([1, 1 / loads.max(), 1 / loads.max() ** 2])  # scale parameters to about 1 for the solver

    def predict_log_throughput(load: Floats, *scaled: float) -> Floats:
        alone, contention, coherency = scale * scaled
        return np.asarray(alone + np.log(load) - np.log(1 + (load - 1) * (contention + coherency * load)))

    start = (np.log(rates / loads).max(), 1, 1)
    lowest = (-inf, 0, 0)
    try:
        fitted, covariance = curve_fit(predict_log_throughput, loads, np.log(rates), start, bounds=(lowest, inf))
    except RuntimeError:  # no convergence
        return None
    alone, contention, coherency = (scale * fitted).tolist()
    reach = float(stdtrit(len(loads) - len(scale), (1 + _CONFIDENCE) / 2))
    return Scalability(exp(alone), contention, coherency, covariance * np.outer(scale, scale), reach)
