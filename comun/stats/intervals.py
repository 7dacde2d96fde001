"""Exact (Clopper-Pearson) confidence bounds for a success rate, used by run verdicts and the panel.

`scipy.special` is imported on first use: it takes 0.4 s and 45 MB, half the cost of `scipy.stats`.
"""

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import ArrayLike, NDArray

ALPHA = 0.025
"""Error probability of *each* bound; together they form the usual 95 % interval. Verdicts use these same bounds, which
leaves a margin below 5 % for undetected clustering of failures."""


class Interval(NamedTuple):
    """Two one-sided confidence bounds, each with an error probability of at most alpha."""

    low: float
    high: float


def lower_bounds(good: ArrayLike, total: ArrayLike, alpha: float = ALPHA) -> NDArray[np.float64]:
    """Return the exact one-sided lower bounds of the share of successes (Clopper and Pearson 1934).

    Sizes need not be whole numbers, so that an effective sample size fits (Korn and Graubard 1998).
    """
    import numpy as np  # noqa: PLC0415
    from scipy.special import betaincinv  # noqa: PLC0415

    good = np.asarray(good, float)
    total = np.asarray(total, float)
    has_successes = good > 0
    return np.asarray(
        np.where(has_successes, betaincinv(np.where(has_successes, good, 1.0), total - good + 1, alpha), 0.0)
    )


def upper_bounds(good: ArrayLike, total: ArrayLike, alpha: float = ALPHA) -> NDArray[np.float64]:
    """Return the exact one-sided upper bounds: one minus the lower bounds of the failure rate."""
    import numpy as np  # noqa: PLC0415

    good = np.asarray(good, float)
    total = np.asarray(total, float)
    return 1 - lower_bounds(total - good, total, alpha)


def exact(good: float, total: float, alpha: float = ALPHA) -> Interval:
    """Return both exact bounds of a success rate, or (0, 1) if `total` is 0."""
    if not total:
        return Interval(0.0, 1.0)
    return Interval(float(lower_bounds(good, total, alpha)), float(upper_bounds(good, total, alpha)))
