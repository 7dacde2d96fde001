"""Read latency history stored by the first release, which kept a histogram in each time bucket.

The histograms are merged with the sketches on read, so the store needs no migration.
"""

from collections.abc import Iterable, Mapping, Sequence

from observatorio.counters.latency import BOUNDS, find_buckets, get_upper_bound
from observatorio.counters.time_buckets import WIDTH, Chunk, Count, Span, sum_counters

_WEIGHT = 1_000  # per check, so that a bin with few checks can still be spread over the sketch's buckets
_FIRST_BIN = len(Count) - Count.LATE  # the positions of the bins up to 1 ms now hold other counters


def add_legacy_histograms(
    sketch: Sequence[int], spans: Iterable[Span], chunks: Mapping[Chunk, Sequence[int]]
) -> list[int]:
    """Return the sketch plus the spans' histograms, as weights for percentiles rather than counts.

    A bin is spread evenly between its bounds, as that release's percentiles assumed.
    """
    weights = [count * _WEIGHT for count in sketch]
    bounds = [round(bound * 1e6) for bound in BOUNDS]
    for index, count in enumerate(sum_counters(spans, chunks, WIDTH)[Count.LATE :]):
        if index >= _FIRST_BIN and count:
            _spread_weight(weights, count * _WEIGHT, bounds[index - 1], bounds[min(index, len(bounds) - 1)])
    return weights


def _spread_weight(weights: list[int], weight: int, low: int, high: int) -> None:
    """Add a weight to the buckets from `low` to `high` (microseconds), in proportion to their widths."""
    first, last = find_buckets((low, high))
    assigned = 0
    for bucket in range(first, last):
        share = weight * (get_upper_bound(bucket) - low) // (high - low)
        weights[bucket] += share - assigned
        assigned = share
    weights[last] += weight - assigned
