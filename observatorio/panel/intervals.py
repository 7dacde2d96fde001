"""The Clopper-Pearson interval of `comun.stats.intervals`, computed without SciPy.

The panel needs only a few intervals per poll, and SciPy would add about 45 MB to every API process.
"""

from math import exp, expm1, lgamma, log, sqrt

from comun.stats.intervals import ALPHA, Interval

# Safety limits; both iterations converge long before.
_MAX_STEPS = 50
_MAX_TERMS = 10_000


def compute_exact_interval(good: float, total: float) -> Interval:
    """Return both exact bounds of a success rate, or (0, 1) if `total` is 0. The sizes need not be whole numbers."""
    return Interval(_lower_bound(good, total), 1 - _lower_bound(total - good, total))


def _lower_bound(good: float, total: float) -> float:
    """Return the ALPHA quantile of Beta(good, total - good + 1).

    Newton's method solves ln I(x) = ln ALPHA for ln x. That function is concave, so the iteration cannot diverge.
    """
    if good <= 0:
        return 0.0
    a = good
    b = max(0.0, total - good) + 1
    log_scale = lgamma(a + b) - lgamma(a + 1) - lgamma(b)
    spread = sqrt(b / (a * (a + b)))  # about the standard deviation of ln x
    log_x = log(a / (a + b)) - 2 * spread
    for _step in range(_MAX_STEPS):
        rest = -expm1(log_x)
        fraction = _continued_fraction(a, b, exp(log_x))
        log_probability = log_scale + a * log_x + b * log(rest) - log(fraction)
        change = (log_probability - log(ALPHA)) * rest / (a * fraction)
        log_x -= change
        if abs(change) < 1e-5 * spread:
            break
    return exp(log_x)


def _continued_fraction(a: float, b: float, x: float) -> float:
    """Evaluate 1 + d₁/(1 + d₂/(1 + …)) of the incomplete beta function by Lentz's method.

    It converges quickly because x lies in the lower tail.
    """
    value = 1.0
    upper = 1.0
    lower = 0.0
    for m in range(_MAX_TERMS):
        before = value
        odd = -(a + m) * (a + b + m) * x / ((a + 2 * m) * (a + 2 * m + 1))
        even = (m + 1) * (b - m - 1) * x / ((a + 2 * m + 1) * (a + 2 * m + 2))
        for term in (odd, even):
            upper = 1 + term / upper
            lower = 1 / (1 + term * lower)
            value *= upper * lower
        if abs(value / before - 1) < 1e-12:
            break
    return value
