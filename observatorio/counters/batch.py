"""Aggregate a batch of the call center's ended checks into counter increments."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise, repeat
from operator import floordiv, sub
from typing import NamedTuple

from comun.checks import Check
from comun.messages import LEGS, Status
from observatorio.counters.latency import BUCKETS, find_bins, find_buckets
from observatorio.counters.time_buckets import Count, Increments


class Aggregate(NamedTuple):
    """The increments for one batch. A leg is the time from one hop to the next."""

    buckets: Increments  # request second → `Count` → increment
    sketches: Increments  # request second → bucket of the end-to-end latency sketch → increment
    legs: dict[int, dict[int, int]]  # answer minute → leg × BUCKETS + sketch bucket → increment
    totals: dict[str, int]  # name → increment; `4:17` is bin 17 of the leg to hop 4, `check:us` a sum


def aggregate_batch(checks: Sequence[Check], deadline: float) -> Aggregate:
    """Return the increments for a batch of ended checks. Answers slower than `deadline` (seconds) count as late.

    Works on columns rather than rows, because `map` and `Counter` run in C (1.5 µs per check).
    """
    buckets, sketches, legs = (defaultdict[int, dict[int, int]](lambda: defaultdict(int)) for _ in range(3))
    result = Aggregate(buckets, sketches, legs, defaultdict(int))
    by_second_and_status = Counter((check.trail[0] // 1_000_000, int(check.status or 0)) for check in checks)
    for (second, status), count in by_second_and_status.items():
        result.buckets[second][status] += count
        result.totals[Status(status).name.lower()] += count
    if trails := [check.trail for check in checks if check.status is not Status.UNANSWERED]:
        _count_durations(trails, result, int(deadline * 1e6))
    return result


def _count_durations(trails: Sequence[tuple[int, ...]], result: Aggregate, deadline: int) -> None:
    columns = list(zip(*trails, strict=True))
    durations = list(map(sub, columns[-1], columns[0], strict=True))
    for start in [start for start, duration in zip(columns[0], durations, strict=True) if duration > deadline]:
        result.buckets[start // 1_000_000][Count.LATE] += 1
        result.totals["late"] += 1
    for (second, bucket), count in _count_by_period_and_bucket(columns[0], 1_000_000, durations).items():
        result.sketches[second][bucket] += count
    for bin_, count in Counter(find_bins(durations)).items():
        result.totals[f"check:{bin_}"] += count
    result.totals["check:us"] += max(0, sum(durations))
    for leg, (before, after) in enumerate(pairwise(columns)):
        durations = list(map(sub, after, before, strict=True))
        hop = int(LEGS[leg])
        for (minute, bucket), count in _count_by_period_and_bucket(columns[-1], 60_000_000, durations).items():
            result.legs[minute][leg * BUCKETS + bucket] += count
        for bin_, count in Counter(find_bins(durations)).items():
            result.totals[f"{hop}:{bin_}"] += count
        result.totals[f"{hop}:us"] += max(0, sum(durations))


def _count_by_period_and_bucket(times: Iterable[int], unit: int, durations: Iterable[int]) -> Counter[tuple[int, int]]:
    return Counter(zip(map(floordiv, times, repeat(unit)), find_buckets(durations), strict=True))
