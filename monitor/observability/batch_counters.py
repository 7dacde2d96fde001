"""Batch counters (pure): what a batch of ended checks adds to every counter, with no loop over the checks in Python."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise, repeat
from operator import floordiv, sub
from typing import NamedTuple

from comun.messages import LEGS, Check, Status
from monitor.observability.histogram_bins import bins_of
from monitor.observability.latency_sketch import BUCKETS, buckets_of
from monitor.observability.time_buckets import Count, Increments


class Aggregate(NamedTuple):
    buckets: Increments  # by the second of the request
    sketches: Increments  # by the second of the request: bucket of the whole way's latency sketch → how many more
    legs: dict[int, dict[int, int]]  # minute of the answer → leg × BUCKETS + bucket → how many more
    totals: dict[str, int]  # name → how many more; `4:17` is bin 17 of the way to hop 4, `check:us` a sum


def aggregate(checks: Sequence[Check], deadline: float) -> Aggregate:
    """Count ended checks; columns instead of rows, because `map` and `Counter` run in C (1.5 µs a check).

    What took longer than the deadline (seconds) is late.
    """
    buckets, sketches, legs = (defaultdict[int, dict[int, int]](lambda: defaultdict(int)) for _ in range(3))
    result = Aggregate(buckets, sketches, legs, defaultdict(int))
    ids_statuses = Counter((check.trail[0] // 1_000_000, int(check.status or 0)) for check in checks)
    for (second, status), count in ids_statuses.items():
        result.buckets[second][status] += count
        result.totals[Status(status).name.lower()] += count
    if trails := [check.trail for check in checks if check.status is not Status.UNANSWERED]:
        _count_durations(trails, result, int(deadline * 1e6))
    return result


def _count_durations(trails: Sequence[tuple[int, ...]], result: Aggregate, longest: int) -> None:
    columns = list(zip(*trails, strict=True))
    took = list(map(sub, columns[-1], columns[0]))
    for start in [start for start, each in zip(columns[0], took, strict=True) if each > longest]:
        result.buckets[start // 1_000_000][Count.LATE] += 1
        result.totals["late"] += 1
    for (second, bucket), count in _pairs(columns[0], 1_000_000, took).items():
        result.sketches[second][bucket] += count
    for place, count in Counter(bins_of(took)).items():
        result.totals[f"check:{place}"] += count
    result.totals["check:us"] += max(0, sum(took))
    for leg, (before, after) in enumerate(pairwise(columns)):
        took = list(map(sub, after, before))
        hop = int(LEGS[leg])
        for (minute, bucket), count in _pairs(columns[-1], 60_000_000, took).items():
            result.legs[minute][leg * BUCKETS + bucket] += count
        for place, count in Counter(bins_of(took)).items():
            result.totals[f"{hop}:{place}"] += count
        result.totals[f"{hop}:us"] += max(0, sum(took))


def _pairs(times: Iterable[int], unit: int, took: Iterable[int]) -> Counter[tuple[int, int]]:
    return Counter(zip(map(floordiv, times, repeat(unit)), buckets_of(took), strict=True))
