"""Exact statistics for independent repetitions: percentile intervals, and the sample size that decides a share."""

from math import ceil, inf, log

import numpy as np

from experimento.stats.intervals import ALPHA, Floats, Interval, lower_bounds, upper_bounds

_MAX_REPETITIONS = 100_000  # repetitions beyond which no advice is given


def percentile(values: Floats, share: float) -> float:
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


def count_repetitions_needed(good: int, total: int, share: float) -> int | None:
    """Return the total repetitions that give a verdict if the rate of failures stays as observed; None if too many."""
    if good == total:
        return max(total + 1, count_flawless_needed(share))
    sizes = np.unique(np.geomspace(total + 1, max(_MAX_REPETITIONS, total + 1), 1_000).round())
    successes = sizes * good / total
    is_met, is_not_met = (
        lower_bounds(np.floor(successes), sizes) >= share,
        upper_bounds(np.ceil(successes), sizes) < share,
    )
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
