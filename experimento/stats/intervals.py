"""Confidence bounds for correlated requests (clustering tests, design effect) and for independent repetitions.

The exact binomial bounds come from `comun.stats.intervals`. `scipy.special` is imported lazily because it takes half a
second; `scipy.stats` is avoided because it would take as long again.
"""

from math import ceil, hypot, inf, log
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

from comun.stats.intervals import ALPHA, Interval, exact, lower_bounds, upper_bounds

Floats = NDArray[np.float64]
Flags = NDArray[np.bool_]

MIN_EFFECTIVE_SIZE = 30
"""Minimum effective sample size for an interval. Dependence is estimated from blocks of at most a tenth of the sample,
so longer-range dependence is missed: with 100 autocorrelated requests, a 95 % interval of the median had 35 % coverage.
"""
_MIN_FAILURES = 10  # minimum number of failures that shows how they are distributed
_CHANCE_THRESHOLD = 0.05


def bounds_against_outages(failures: int, total: int, outage: int) -> Interval:
    """Return bounds on the success rate if outages start at random and hit at most `outage` requests each.

    The number of outages is Poisson distributed (Garwood 1936), and F failures imply at least F / outage outages.
    Clopper-Pearson bounds for total / outage requests are slightly too narrow: their error rate is 2.9 % instead of 2.5
    % when 10 % of requests may fail.
    """
    from scipy.special import gammainccinv, gammaincinv  # noqa: PLC0415

    outages = failures / outage
    size = outage / total
    fewest = float(gammaincinv(outages, ALPHA)) if failures else 0.0
    return Interval(max(0.0, 1 - size * float(gammainccinv(outages + 1, ALPHA))), max(0.0, 1 - size * fewest))


def binomial_quantile(chance: float, sizes: ArrayLike, shares: ArrayLike) -> Floats:
    """Return the smallest k with P(X <= k) >= `chance`, for each binomial size and success probability."""
    from scipy.special import bdtr, bdtrik  # noqa: PLC0415

    root = np.nan_to_num(bdtrik(chance, sizes, shares))  # NaN for a share of 0
    ceiling = np.ceil(root)  # one too high if rounding error lifts an integer root
    fewer = np.maximum(ceiling - 1, 0)
    return np.asarray(np.where(bdtr(fewer, np.asarray(sizes, int), shares) >= chance, fewer, np.maximum(ceiling, 0)))


def count_failure_runs(failed: Flags) -> int:
    """Count the unbroken runs of failures in a sequence."""
    return int(failed[:1].sum() + np.count_nonzero(failed[1:] & ~failed[:-1]))


def longest_failure_run(failed: Flags) -> int:
    """Return the length of the longest run of consecutive failures."""
    changes = np.flatnonzero(np.diff(failed, prepend=False, append=False))  # start and end of each run
    return int((changes[1::2] - changes[::2]).max(initial=0))


def infer_outage_size(total: int, failures: int, longest: int) -> int:
    """Return the size in requests of the longest observed outage: `longest`, or 1 if chance explains that run.

    With ten or more failures, a run of failures is attributed to chance if independent failures would be expected to
    produce it in more than one experiment out of twenty.
    """
    by_chance = failures >= _MIN_FAILURES and total * (failures / total) ** longest > _CHANCE_THRESHOLD
    return 1 if by_chance or not longest else longest


def runs_p_value(total: int, failures: int, runs: int) -> float:
    """Return the probability of at most `runs` runs of failures in a random order (Wald and Wolfowitz 1940).

    The test is exact: the number of occupied gaps among the `total - failures + 1` gaps is hypergeometric.
    """
    from scipy.special import gammaln  # noqa: PLC0415

    def log_combinations(size: Any, chosen: Any) -> Floats:  # logarithm of the binomial coefficient
        return np.asarray(
            gammaln(np.add(size, 1)) - gammaln(np.add(chosen, 1)) - gammaln(np.subtract(size, chosen) + 1)
        )

    run_counts = np.arange(1, min(runs, failures, total - failures + 1) + 1)
    chances = (
        log_combinations(total - failures + 1, run_counts)
        + log_combinations(failures - 1, run_counts - 1)
        - log_combinations(total, failures)
    )
    return min(1.0, float(np.exp(chances).sum()))


def dispersion_p_value(failed: Flags) -> float:
    """Return the p-value of the index of dispersion (Cochran 1954) under independent failures.

    Failures are counted in consecutive blocks that each expect at least one. Returns 1.0 with fewer than ten failures
    or successes, where the chi-square approximation is unreliable and only the runs test applies.
    """
    from scipy.special import chdtrc  # noqa: PLC0415

    total = len(failed)
    failures = int(failed.sum())
    if min(failures, total - failures) < _MIN_FAILURES:
        return 1.0
    blocks = min(failures, 50, total // 2)
    edges = np.linspace(0, total, blocks + 1).astype(int)
    counts = np.add.reduceat(failed.astype(float), edges[:-1])
    share = failures / total
    expected = np.diff(edges) * share
    statistic = ((counts - expected) ** 2 / (expected * (1 - share))).sum()
    return float(chdtrc(blocks - 1, statistic))


def is_clustered(failed: Flags, alpha: float = 0.05) -> bool:
    """Return whether failures cluster in time, by the runs or dispersion test at alpha / 2 each (Bonferroni)."""
    failures = int(failed.sum())
    if not 1 < failures < len(failed):
        return False
    runs = runs_p_value(len(failed), failures, count_failure_runs(failed))
    return min(runs, dispersion_p_value(failed)) <= alpha / 2


def design_effect(values: ArrayLike) -> float:
    """Return the design effect (Kish 1965): the sample size divided by the effective sample size, at least 1.

    It is the variance of the mean under the circular block bootstrap (Politis and Romano 1992), divided by the variance
    for independent values. With infinitely many resamples the bootstrap has a closed form, the variance of the means of
    all overlapping blocks, so no random numbers are needed. Block lengths are the powers of two up to a tenth of the
    sample. The largest effect is returned, which is conservative.
    """
    series = np.asarray(values, float)
    total = len(series)
    variance = float(np.var(series))
    if not variance:
        return 1.0
    wrapped = np.concatenate((series, series[: total // 10])) - series.mean()  # wrap around so that the ends count too
    sums = np.concatenate(([0.0], np.cumsum(wrapped)))
    effect = 1.0
    length = 2
    while length <= total // 10:
        means = (sums[length : length + total] - sums[:total]) / length
        effect = max(effect, float(np.mean(means**2)) * length / (1 - length / total) / variance)
        length *= 2
    return effect


_MAX_REPETITIONS = 100_000  # repetitions beyond which no advice is given


def pick_nearest_rank(values: Floats, share: float) -> float:
    """Return the nearest-rank percentile of a sample that is not empty and may contain infinity."""
    return float(np.sort(values)[max(1, ceil(round(share * len(values), 9))) - 1])


def percentile_interval(lows: Floats, highs: Floats, share: float) -> Interval:
    """Return distribution-free bounds of a percentile, each wrong with probability at most ALPHA.

    Each observation lies between its entries in `lows` and `highs`. The bounds are the order statistics at which the
    Clopper-Pearson test of the share changes its verdict; a sample that is too small gives 0 or infinity.
    """
    total = len(highs)
    ranks = np.arange(1, total + 1)
    below = np.sort(lows)[upper_bounds(ranks - 1, total) < share]
    above = np.sort(highs)[lower_bounds(ranks, total) >= share]
    return Interval(float(below.max(initial=0.0)), float(above.min(initial=inf)))


def count_flawless_needed(share: float) -> int:
    """Return the number of repetitions that prove a share if none fails: 72 for 95 %."""
    return max(1, ceil(log(ALPHA) / log(share)))


def count_repetitions_needed(good: int, total: int, share: float, tested: int = 1) -> int | None:
    """Return the total repetitions that give a verdict if the rate of failures stays as observed; None if too many.

    With `tested` requirements, a "not met" must also stand the correction that makes it the verdict of the whole run.
    """
    from scipy.special import bdtr  # noqa: PLC0415

    if good == total:
        return max(total + 1, count_flawless_needed(share))
    sizes = np.unique(np.geomspace(total + 1, max(_MAX_REPETITIONS, total + 1), 1_000).round())
    successes = sizes * good / total
    is_met = lower_bounds(np.floor(successes), sizes) >= share
    is_not_met = bdtr(np.ceil(successes), sizes.astype(int), share) < ALPHA / tested
    decided = sizes[is_met | is_not_met]
    return int(decided[0]) if len(decided) else None


def binomial_p_value(good: int, total: int, share: float) -> float:
    """Return the p-value of "not met": the probability of at most `good` successes at exactly the required share."""
    from scipy.special import bdtr  # noqa: PLC0415

    return float(bdtr(good, total, share)) if total else 1.0


def poisson_p_value(number: int, mean: float) -> float:
    """Return the probability of at least `number` events of a Poisson process with this mean."""
    from scipy.special import gammainc  # noqa: PLC0415

    return float(gammainc(number, mean)) if number else 1.0


class ShareSample(NamedTuple):
    """The cases in a sample that is not empty. A design effect makes both numbers fractional."""

    cases: float
    size: float

    @property
    def share(self) -> float:
        return self.cases / self.size


def rise_p_value(before: ShareSample, after: ShareSample) -> float:
    """Return the probability of so many cases `after`, if the share has not changed: Fisher's exact test, one-sided."""
    from scipy.special import gammaln, softmax  # noqa: PLC0415

    others_before = before.size - before.cases
    others_after = after.size - after.cases
    # Every table with the same totals arises from moving some cases from `before` to `after`, and as many others back.
    moved = np.arange(-int(min(after.cases, others_before)), int(min(before.cases, others_after)) + 1)
    cells = np.array([before.cases - moved, others_before + moved, after.cases + moved, others_after - moved])
    chances = softmax(-gammaln(cells + 1).sum(axis=0))
    return float(chances[moved >= 0].sum())


def bound_rise(before: ShareSample, after: ShareSample, alpha: float) -> Interval:
    """Return bounds on the rise of a share, each wrong with a probability of about `alpha`.

    This is Newcombe's method, which adds the squared margins of the two shares. Here those margins are exact.
    """
    before_bounds = exact(before.cases, before.size, alpha)
    after_bounds = exact(after.cases, after.size, alpha)
    rise = after.share - before.share
    margin_below = hypot(after.share - after_bounds.low, before_bounds.high - before.share)
    margin_above = hypot(after_bounds.high - after.share, before.share - before_bounds.low)
    return Interval(rise - margin_below, rise + margin_above)
