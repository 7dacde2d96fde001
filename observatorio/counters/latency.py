"""Latency distributions: mergeable sketches (DDSketch) for percentiles, and the bins of the Prometheus histograms.

See Masson, Rim and Lee (2019), "DDSketch: a fast and fully-mergeable quantile sketch with relative-error guarantees",
PVLDB 12(12), 2195-2205. Bucket k counts values in (γᵏ⁻¹, γᵏ], where γ = (1 + a) / (1 - a). It is represented by 2γᵏ /
(γ + 1), whose relative error is at most `a` (ACCURACY). Sketches are merged by adding their counts (decision 0015).
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, repeat
from math import ceil, log

ACCURACY = 0.02
"""The maximum relative error of a nearest-rank percentile, for durations from 10 µs to a day."""

_GAMMA = (1 + ACCURACY) / (1 - ACCURACY)
# Durations are clamped to this range, in microseconds.
_SHORTEST = 10
_LONGEST = 86_400_000_000
_FULL = ceil(log(_LONGEST / _SHORTEST, _GAMMA)) + 1
_BOUNDS = [int(_SHORTEST * _GAMMA**bucket) for bucket in range(_FULL)]  # whole microseconds, like the durations

BUCKETS = _FULL + 1  # the last one has no bound


def find_buckets(durations: Iterable[int]) -> Iterator[int]:
    """Return the bucket of each duration (microseconds). Negative durations, from clock skew, go in the first."""
    return map(bisect_left, repeat(_BOUNDS), durations)


def get_upper_bound(bucket: int) -> int:
    """Return the longest duration of a bucket, in microseconds; the last bucket has none."""
    return _BOUNDS[bucket]


def compute_percentile(counts: Sequence[int], share: float) -> float | None:
    """Return the `share` quantile (0 to 1) of a sketch in seconds, or None if the sketch is empty."""
    total = sum(counts)
    if not total:
        return None
    rank = max(1, ceil(round(total * share, 6)))  # 0.07 × 100 is above 7 in binary
    bucket = bisect_left(list(accumulate(counts)), rank)
    if bucket in (0, BUCKETS - 1):
        return (_LONGEST if bucket else _SHORTEST) / 1e6
    return _SHORTEST * _GAMMA**bucket * 2 / (_GAMMA + 1) / 1e6


def compute_percentiles_ms(counts: Sequence[int], shares: Mapping[str, float]) -> dict[str, float | None]:
    """Return the named quantiles in `shares`, in milliseconds."""
    quantiles = {name: compute_percentile(counts, share) for name, share in shares.items()}
    return {name: None if seconds is None else seconds * 1e3 for name, seconds in quantiles.items()}


BOUNDS = (
    *(0.0005, 0.0007),
    *(0.001, 0.0015, 0.002, 0.003, 0.005, 0.007),
    *(0.01, 0.015, 0.02, 0.03, 0.05, 0.07),
    *(0.1, 0.15, 0.2, 0.3, 0.5, 0.7),
    *(1.0, 1.5, 2.0, 3.0, 5.0, 7.0),
    *(10.0, 15.0, 20.0, 30.0, 50.0),
)
"""Upper bounds in seconds, six per decade, each at most 5/3 of the previous one. A final bin is unbounded.

They must never change, because the stored counters are cumulative.
"""

BINS = len(BOUNDS) + 1
_MICROSECONDS = [round(bound * 1e6) for bound in BOUNDS]


def find_bins(durations: Iterable[int]) -> Iterator[int]:
    """Return the bin of each duration (microseconds). Negative durations, caused by clock skew, go in the first."""
    return map(bisect_left, repeat(_MICROSECONDS), durations)
