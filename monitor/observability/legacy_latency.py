"""Read latency history stored by the first release, which kept a histogram in each time bucket.

The histograms are merged with the sketches on read, so the store needs no migration.
"""

from collections.abc import Iterable, Mapping, Sequence

from monitor.observability.histogram_bins import BOUNDS
from monitor.observability.latency_sketch import buckets_of, upper_bound
from monitor.observability.time_buckets import WIDTH, Chunk, Count, Span, total

_WEIGHT = 1_000  # per check, so that a bin with few checks can still be spread over the sketch's buckets
_FIRST_BIN = len(Count) - Count.LATE  # the positions of the bins up to 1 ms now hold other counters


def with_histograms(sketch: Sequence[int], spans: Iterable[Span], chunks: Mapping[Chunk, Sequence[int]]) -> list[int]:
    """Return the sketch plus the spans' histograms, as weights for percentiles rather than counts.

    A bin is spread evenly between its bounds, as that release's percentiles assumed.
    """
    weights = [count * _WEIGHT for count in sketch]
    bounds = [round(bound * 1e6) for bound in BOUNDS]
    for place, count in enumerate(total(spans, chunks, WIDTH)[Count.LATE :]):
        if place >= _FIRST_BIN and count:
            _spread(weights, count * _WEIGHT, bounds[place - 1], bounds[min(place, len(bounds) - 1)])
    return weights


def _spread(weights: list[int], weight: int, low: int, high: int) -> None:
    """Add a weight to the buckets from `low` to `high` (microseconds), in proportion to their widths."""
    first, last = buckets_of((low, high))
    given = 0
    for bucket in range(first, last):
        share = weight * (upper_bound(bucket) - low) // (high - low)
        weights[bucket] += share - given
        given = share
    weights[last] += weight - given
