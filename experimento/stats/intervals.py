"""What clustering in time leaves of a sample's size; the exact intervals themselves are the kernel's.

Pure; called by verdict, comparison and summary. `scipy.special` is imported where used: it takes half a second,
and `scipy.stats` would take as much again for the same figures.
"""

import numpy as np
from numpy.typing import ArrayLike, NDArray

from comun.stats.intervals import ALPHA, Interval, exact, lower_bounds, upper_bounds

__all__ = ["ALPHA", "Interval", "exact", "lower_bounds", "upper_bounds"]  # a run is judged by the panel's bounds

Floats = NDArray[np.float64]
Flags = NDArray[np.bool_]

LEAST_WORTH = 30
"""Independent requests: of fewer no interval is claimed. How requests depend on one another is read from blocks of a
tenth of the sample at most, so dependence that reaches further is not seen: with 100 autocorrelated requests an
interval of 95 % of the median covered 35 %."""
_TELLING = 10  # failures; fewer say little of how they come
_USUAL = 0.05


def bounds_against_outages(failures: int, total: int, outage: int, alpha: float = ALPHA) -> Interval:
    """Return the bounds of the share served if outages hit at most `outage` requests and begin at any time.

    Their number is Poisson's (Garwood 1936), and F failures are F / outage of them at the fewest. Clopper and Pearson's
    bounds for total / outage requests are a little too narrow: wrong in 2.9 % instead of 2.5 % where 10 % may fail.
    """
    from scipy.special import gammainccinv, gammaincinv  # noqa: PLC0415

    seen, size = failures / outage, outage / total
    fewest = float(gammaincinv(seen, alpha)) if failures else 0.0
    return Interval(max(0.0, 1 - size * float(gammainccinv(seen + 1, alpha))), max(0.0, 1 - size * fewest))


def binomial_quantile(chance: float, sizes: ArrayLike, shares: ArrayLike) -> Floats:
    """Return the fewest successes that are not exceeded with at least this chance, for each size and share."""
    from scipy.special import bdtr, bdtrik  # noqa: PLC0415

    root = np.nan_to_num(bdtrik(chance, sizes, shares))  # none for a share of 0
    found = np.ceil(root)  # one too many where the root is a whole number, but rounded up
    fewer = np.maximum(found - 1, 0)
    return np.asarray(np.where(bdtr(fewer, np.asarray(sizes, int), shares) >= chance, fewer, np.maximum(found, 0)))


def failure_runs(failed: Flags) -> int:
    """Count the unbroken runs of failures in a sequence."""
    return int(failed[:1].sum() + np.count_nonzero(failed[1:] & ~failed[:-1]))


def longest_failure_run(failed: Flags) -> int:
    """Return how many requests failed in a row at the most."""
    changes = np.flatnonzero(np.diff(failed, prepend=False, append=False))  # where a run begins, and where it has ended
    return int((changes[1::2] - changes[::2]).max(initial=0))


def outage_shown(total: int, failures: int, longest: int) -> int:
    """Return how many requests the longest outage of a run hit: `longest` failures in a row, or 1 if those are chance.

    Ten or more failures show how they come. If as many independent ones have such a row in one run of twenty or more
    often, each of them may have been an event of its own.
    """
    by_chance = failures >= _TELLING and total * (failures / total) ** longest > _USUAL
    return 1 if by_chance or not longest else longest


def runs_p_value(total: int, failures: int, runs: int) -> float:
    """Return the chance of so few runs of failures if every order is equally likely (Wald and Wolfowitz 1940).

    Exact: the failures fall into `runs` of the `total - failures + 1` gaps, a hypergeometric count.
    """
    from scipy.special import gammaln  # noqa: PLC0415

    def ways(size: ArrayLike, taken: ArrayLike) -> Floats:  # logarithm of the binomial coefficient
        return np.asarray(gammaln(np.add(size, 1)) - gammaln(np.add(taken, 1)) - gammaln(np.subtract(size, taken) + 1))

    few = np.arange(1, min(runs, failures, total - failures + 1) + 1)
    chances = ways(total - failures + 1, few) + ways(failures - 1, few - 1) - ways(total, failures)
    return min(1.0, float(np.exp(chances).sum()))


def dispersion_p_value(failed: Flags) -> float:
    """Return the chance of counts so uneven over blocks of time if failures are independent.

    Index of dispersion (Cochran 1954) over blocks that expect at least one failure each; 1.0 below ten failures,
    where the chi-square approximation is not to be trusted and the runs test has to do.
    """
    from scipy.special import chdtrc  # noqa: PLC0415

    total, failures = len(failed), int(failed.sum())
    if min(failures, total - failures) < _TELLING:
        return 1.0
    blocks = min(failures, 50, total // 2)
    edges = np.linspace(0, total, blocks + 1).astype(int)
    counts = np.add.reduceat(failed.astype(float), edges[:-1])
    share = failures / total
    expected = np.diff(edges) * share
    statistic = ((counts - expected) ** 2 / (expected * (1 - share))).sum()
    return float(chdtrc(blocks - 1, statistic))


def is_clustered(failed: Flags, alpha: float = 0.05) -> bool:
    """Tell whether failures, in order of time, come in groups: either test at half of alpha (Bonferroni)."""
    failures = int(failed.sum())
    if not 1 < failures < len(failed):
        return False
    runs = runs_p_value(len(failed), failures, failure_runs(failed))
    return min(runs, dispersion_p_value(failed)) <= alpha / 2


def design_effect(values: ArrayLike) -> float:
    """Return how many dependent observations are worth one independent one (at least 1; Kish 1965).

    The variance of the mean by the circular block bootstrap over time (Politis and Romano 1992), against that of
    independent values. Its limit for infinitely many resamples has a closed form, the variance of the means of all
    overlapping blocks, so neither chance nor a seed is needed. The block lengths are the powers of two up to a tenth
    of the sample; the largest effect counts, the careful side.
    """
    series = np.asarray(values, float)
    total, variance = len(series), float(np.var(series))
    if not variance:
        return 1.0
    around = np.concatenate((series, series[: total // 10])) - series.mean()  # as a circle, so that the ends count too
    sums = np.concatenate(([0.0], np.cumsum(around)))
    effect, length = 1.0, 2
    while length <= total // 10:
        means = (sums[length : length + total] - sums[:total]) / length
        effect = max(effect, float(np.mean(means**2)) * length / (1 - length / total) / variance)
        length *= 2
    return effect
