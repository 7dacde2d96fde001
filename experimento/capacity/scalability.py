"""How throughput grows with the users at once: the universal scalability law fitted to a search's probes. Pure.

X(N) = λN / (1 + σ(N − 1) + κN(N − 1)) (Gunther 2007): what one user gets done, held back by waiting for one another (σ)
and by keeping one another up to date (κ). It says nothing of latency.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, inf, sqrt

import numpy as np

from experimento.stats.intervals import Floats

LEAST = 4  # different loads: three parameters, and something left that tells how well they fit
_SURE = 0.95


@dataclass(frozen=True, slots=True, eq=False)
class Scalability:
    """The law's parameters, and how well they are known."""

    alone: float  # λ: requests a second of a single user
    contention: float  # σ
    coherency: float  # κ
    covariance: Floats  # of ln λ, σ and κ
    reach: float  # standard errors from the curve to the edge of its band

    @property
    def knee(self) -> float:
        """Users who would reach the highest throughput if they never waited for one another; infinite: it has none."""
        if not self.coherency:
            return 1 / self.contention if self.contention else inf
        peak = max(1.0, sqrt(max(0.0, 1 - self.contention) / self.coherency))
        return peak / float(self._slowed(np.array(peak)))

    def throughput(self, users: Floats) -> tuple[Floats, Floats, Floats]:
        """Return the curve in requests a second, and the lower and upper edge of its band of 95 % (delta method)."""
        slowed = self._slowed(users)
        slopes = np.stack([np.ones_like(users), (1 - users) / slowed, users * (1 - users) / slowed])
        error = np.sqrt(np.einsum("in,ij,jn->n", slopes, self.covariance, slopes))
        curve = self.alone * users / slowed
        return curve, curve * np.exp(-self.reach * error), curve * np.exp(self.reach * error)

    def _slowed(self, users: Floats) -> Floats:
        return 1 + (users - 1) * (self.contention + self.coherency * users)


def fit(users: Sequence[int], throughputs: Sequence[float]) -> Scalability | None:
    """Fit the law to what each probe got done, errors in proportion.

    None if too few loads got anything done, or if what they got done is nothing like it.
    """
    from scipy.optimize import curve_fit  # noqa: PLC0415
    from scipy.special import stdtrit  # noqa: PLC0415

    loads, done = np.array(users, float), np.array(throughputs)
    loads, done = loads[done > 0], done[done > 0]
    if len(np.unique(loads)) < LEAST:
        return None
    scale = np.array([1, 1 / loads.max(), 1 / loads.max() ** 2])  # all parameters of the size of one, for the solver

    def logarithm(load: Floats, *scaled: float) -> Floats:
        alone, contention, coherency = scale * scaled
        return np.asarray(alone + np.log(load) - np.log(1 + (load - 1) * (contention + coherency * load)))

    start, lowest = (np.log(done / loads).max(), 1, 1), (-inf, 0, 0)
    try:
        found, covariance = curve_fit(logarithm, loads, np.log(done), start, bounds=(lowest, inf))
    except RuntimeError:  # it came to no end
        return None
    alone, contention, coherency = (scale * found).tolist()
    reach = float(stdtrit(len(loads) - len(scale), (1 + _SURE) / 2))
    return Scalability(exp(alone), contention, coherency, covariance * np.outer(scale, scale), reach)
