"""Find the outage duration that a MET verdict holds against, by weighting requests with time.

Counting requests is not enough: users blocked by a hanging service send few, and an outage between two requests hits
none. Against outages of at most D, each request therefore represents the time until the next one, capped at D. Times
are in microseconds.
"""

from collections.abc import Mapping
from math import ceil, sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from comun.config.durations import spoken
from comun.i18n.language import _
from comun.stats.intervals import ALPHA
from comun.stats.sequential import RateEvidence
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import Flags, Floats
from experimento.stats.outage import read_declared_outage
from experimento.stats.verdict import Verdict

_SHORTEST = 0.1  # shortest useful claim, as a fraction of the time that the tolerated requests span
_STEPS = 12  # bisection steps, for three significant digits
_ROUNDING = 1 + 1e-6  # intended times are whole microseconds


def compute_gaps(times: NDArray[np.int64]) -> Floats:
    """Return the time from each request to the next; the last one gets the mean."""
    gaps = np.diff(times).astype(float)
    return np.append(gaps, gaps.mean() if len(gaps) else 0.0)[: len(times)]


def is_proven_sequentially(observed: float, down: float, size: float, target: float) -> bool:
    """Return whether the anytime-valid test proves the target against outages of at most `size`."""
    evidence = RateEvidence(1 - target, ceil(size))
    evidence.add(ceil(size), down / size)
    return evidence.is_met(ceil(observed * _ROUNDING))


def add_time_claim(
    item: dict[str, Any], times: NDArray[np.int64], good: Flags, plan: Mapping[str, Any], pace: float
) -> dict[str, Any]:
    """Add `groups_time` to a met requirement, or make it inconclusive if a declared duration is not proven.

    `times` are the sorted intended times of the judged requests, and `pace` is the run's mean gap between requests.
    Without a declared duration the per-request verdict stands, and `groups_time` is None unless one is proven.
    """
    if item["verdict"] != Verdict.MET:
        return item
    outage = read_declared_outage(plan)
    target = item["target"]
    gaps = compute_gaps(times)
    declared_size = outage.seconds * 1e6 if outage and outage.seconds else 0.0
    by_requests = item["groups"] * pace
    low = max(declared_size or _SHORTEST * by_requests, _find_longest_outage(times, good), 1.0)

    def is_proven(size: float) -> bool:
        observed, down = _sum_observed_and_down(gaps, good, size)
        if item["decided_after"]:  # the run stopped early, so the test must be anytime-valid
            return is_proven_sequentially(observed, down, size, target) or (
                size == declared_size and _is_enough_time(observed, down, size, target)
            )
        return _is_enough_time(observed, down, size, target)

    high = max(low, by_requests)
    if is_proven(high):
        return {**item, "groups_time": round(high)}
    if is_proven(low):
        for _step in range(_STEPS):
            middle = sqrt(low * high)
            low, high = (middle, high) if is_proven(middle) else (low, middle)
        return {**item, "groups_time": int(low)}
    if not declared_size:
        return {**item, "groups_time": None}
    observed, down = _sum_observed_and_down(gaps, good, low)
    reason = _(
        "{reason}; por tiempo no se demuestra frente a cortes de hasta {outage}: se observaron {observed} y hacen "
        "falta al menos {needed}",
        reason=item["reason"],
        outage=format_duration(low),
        observed=spoken(observed / 1e6),
        needed=spoken(ceil(_compute_time_needed(down, low, target) / 1e6)),
    )
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": reason, "groups": None}


def _find_longest_outage(times: NDArray[np.int64], good: Flags) -> float:
    """Return the longest time from the first to the last of consecutive failures."""
    first, after = np.flatnonzero(np.diff(~good, prepend=False, append=False)).reshape(-1, 2).T
    return float((times[after - 1] - times[first]).max(initial=0))


def _sum_observed_and_down(gaps: Floats, good: Flags, size: float) -> tuple[float, float]:
    weights = np.minimum(gaps, size)
    return float(weights.sum()), float(weights[~good].sum())


def _is_enough_time(observed: float, down: float, size: float, target: float) -> bool:
    return observed * _ROUNDING >= _compute_time_needed(down, size, target)


def _compute_time_needed(down: float, size: float, target: float) -> float:
    """Return the observed time T from which Q(down / size + 1, T (1 - target) / size) <= ALPHA (Garwood 1936)."""
    from scipy.special import gammainccinv  # noqa: PLC0415

    return size * float(gammainccinv(down / size + 1, ALPHA)) / (1 - target)
