"""The two t tests of `repetition.py`: one for latencies and one for shares. Each takes one value per run.

Both return the interval of the difference, and the size of a change that they would detect with probability POWER.
"""

from math import inf, isfinite, pi, sin, sqrt

import numpy as np

from comun.stats.intervals import Interval
from experimento.stats.intervals import Floats

POWER = 0.8


def run_welch_test(one: Floats, other: Floats, alpha: float) -> tuple[Interval, float]:
    """Compare two means by Welch's test (1947).

    Both results are infinite if any value is, or if the variance is zero, which says nothing about the next run.
    """
    parts = [float(side.var(ddof=1)) / len(side) if np.isfinite(side).all() else inf for side in (one, other)]
    error = sqrt(sum(parts))
    if not error or not isfinite(error):
        return Interval(-inf, inf), inf
    degrees = sum(parts) ** 2 / sum(part**2 / (len(side) - 1) for part, side in zip(parts, (one, other), strict=True))
    change = float(other.mean() - one.mean())
    margin, detectable = _compute_margins(error, degrees, alpha)
    return Interval(change - margin, change + margin), detectable


def run_arcsine_test(before: Floats, after: Floats, alpha: float, sample_size: int) -> tuple[Interval, float]:
    """Compare shares of at least `sample_size` requests by a pooled t test on their angles, arcsin(sqrt(share)).

    A share near 90 % scatters ten times as much as one near 99.9 %, but their angles scatter alike. So both sides
    estimate one variance, and three runs a side give four degrees of freedom where Welch's test has about two.
    """
    # Anscombe's correction adds 3/8 of a good and of a bad request. Without it, no failure is too far from a few.
    padding = 3 / 8 / sample_size

    def to_share(angle: float) -> float:
        padded_share = sin(min(max(angle, 0), pi / 2)) ** 2
        return min(max(padded_share * (1 + 2 * padding) - padding, 0), 1)

    sides = [np.arcsin(np.sqrt((shares + padding) / (1 + 2 * padding))) for shares in (before, after)]
    degrees = len(before) + len(after) - 2
    pooled_variance = sum(float(angles.var()) * len(angles) for angles in sides) / degrees
    sampling_variance = 1 / (4 * sample_size)  # six runs at 100 % do not scatter, but a seventh might
    error = sqrt(max(pooled_variance, sampling_variance) * (1 / len(before) + 1 / len(after)))
    margin, detectable_angle = _compute_margins(error, degrees, alpha)

    # An angle is worth more points at 90 % than at 99.9 %. The error may be either side's, or half each: allow for all.
    start, end = (float(angles.mean()) for angles in sides)
    differences = [float(after.mean() - before.mean())]
    for shift in (-margin, margin):
        differences += [to_share(end + part * shift) - to_share(start - (1 - part) * shift) for part in (0, 0.5, 1)]
    detectable_fall = to_share(start) - to_share(start - detectable_angle)
    detectable_rise = to_share(start + detectable_angle) - to_share(start)
    return Interval(min(differences), max(differences)), max(detectable_fall, detectable_rise)


def _compute_margins(error: float, degrees: float, alpha: float) -> tuple[float, float]:
    """Return half the width of the interval, and the detectable difference, for a standard error."""
    from scipy.special import stdtrit  # noqa: PLC0415 slow to import

    critical_value = float(-stdtrit(degrees, alpha / 2))
    return critical_value * error, (critical_value + float(stdtrit(degrees, POWER))) * error
