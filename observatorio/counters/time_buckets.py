"""The storage layout of per-second, per-minute and per-hour counters, and sums over any time range.

A bucket holds the counters of one second, minute or hour. A chunk is a Redis string of consecutive buckets.
"""

import sys
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import IntEnum
from itertools import pairwise
from typing import NamedTuple

from observatorio.counters.latency import BINS, BUCKETS


class Count(IntEnum):
    """The counters of a bucket; the first three are numbered like `Status`."""

    UNAVAILABLE = 0  # ended: the receptor answered "unavailable"
    AVAILABLE = 1  # ended: the receptor answered "available"
    UNANSWERED = 2  # ended without an answer
    ACCEPTED = 3  # accepted by the API, or scheduled by the monitor
    REFUSED = 4  # refused by the API with a 503
    WATCHED = 5  # seconds in which the monitor was running; availability is unknown for the rest
    LATE = 6  # answered, but after the deadline
    OVERLOADED = 7  # refused because too many checks were in flight
    UNCONFIRMED = 8  # refused because the broker did not respond in time


WIDTH = Count.LATE + BINS
"""Counters per bucket, each an unsigned 32-bit big-endian integer. The first release stored a latency histogram from
offset LATE on, which `legacy_latency` reads. The offsets that `Count` reuses were always 0, because no check ended
within a millisecond."""


class Level(NamedTuple):
    """A resolution. Each chunk holds `slots` buckets of `seconds` each, and expires `kept` seconds after its end."""

    letter: str
    seconds: int
    slots: int
    kept: int


SECOND = Level("s", 1, 60, 3_600)
MINUTE = Level("m", 60, 60, 2 * 86_400)
HOUR = Level("h", 3_600, 24, 400 * 86_400)
LEVELS = (SECOND, MINUTE, HOUR)


class Span(NamedTuple):
    """The buckets [first, last) of one level, numbered from the epoch."""

    level: Level
    first: int
    last: int


class Chunk(NamedTuple):
    """A Redis string that holds `level.slots` consecutive buckets."""

    level: Level
    number: int

    @property
    def expires(self) -> int:
        """The epoch second at which the chunk expires."""
        return (self.number + 1) * self.level.slots * self.level.seconds + self.level.kept


Increments = dict[int, dict[int, int]]  # epoch second → counter or sketch bucket → increment
ChunkIncrements = dict[Chunk, dict[int, int]]  # chunk → offset of the counter in the chunk → increment


def locate_counters(increments: Mapping[int, Mapping[int, int]]) -> ChunkIncrements:
    """Map per-second increments to chunk offsets, at every level."""
    return locate_increments(increments, lambda level, slot, counter: slot * WIDTH + counter)


def locate_sketches(increments: Mapping[int, Mapping[int, int]]) -> ChunkIncrements:
    """Map per-second sketch increments to chunk offsets, at every level.

    A chunk is ordered by sketch bucket, then by time slot, so its length grows only with its highest latency.
    """
    return locate_increments(increments, lambda level, slot, bucket: bucket * level.slots + slot)


def locate_increments(
    increments: Mapping[int, Mapping[int, int]],
    place: Callable[[Level, int, int], int],
    levels: Sequence[Level] = LEVELS,
) -> ChunkIncrements:
    """Map per-second increments to the chunk offsets that `place(level, slot, counter)` returns."""
    counters: ChunkIncrements = defaultdict(lambda: defaultdict(int))
    for second, by_counter in increments.items():
        for level in levels:
            number, slot = divmod(second // level.seconds, level.slots)
            offsets = counters[Chunk(level, number)]
            for counter, count in by_counter.items():
                offsets[place(level, slot, counter)] += count
    return counters


def cover_range(start: int, end: int, now: int, levels: Sequence[Level] = LEVELS) -> list[Span]:
    """Return the fewest spans that cover [start, end), in epoch seconds.

    An edge older than a level's retention is rounded outwards to the next coarser bucket.
    """
    if start >= end:
        return []  # otherwise rounding outwards would turn an empty range into a whole bucket
    start = _round_to_retained(start, now, levels, up=False)
    end = _round_to_retained(end, now, levels, up=True)
    spans: list[Span] = []
    for level, coarser in pairwise(levels):
        first_whole = -(-start // coarser.seconds)
        last_whole = end // coarser.seconds
        if first_whole >= last_whole:
            return [*spans, *_make_spans(level, start, end)]
        spans += _make_spans(level, start, first_whole * coarser.seconds)
        spans += _make_spans(level, last_whole * coarser.seconds, end)
        start = first_whole * coarser.seconds
        end = last_whole * coarser.seconds
    return [*spans, *_make_spans(levels[-1], start, end)]


def find_finest_level(start: int, now: int, levels: Sequence[Level] = LEVELS) -> Level:
    """Return the finest level that still holds `start`."""
    return next((level for level in levels if start >= now - level.kept), levels[-1])


def list_chunks(spans: Iterable[Span]) -> list[Chunk]:
    """Return the chunks that hold the spans, each once."""
    return list(
        dict.fromkeys(
            Chunk(level, number)
            for level, first, last in spans
            for number in range(first // level.slots, (last - 1) // level.slots + 1)
        )
    )


def unpack_chunk(raw: bytes | None, level: Level) -> Sequence[int]:
    """Decode a chunk, padding missing counters with 0."""
    size = level.slots * WIDTH * 4
    return _unpack_integers((raw or b"").ljust(size, b"\0")[:size])


def unpack_sketches(raw: bytes | None, level: Level) -> Sequence[int]:
    whole = (raw or b"")[: level.slots * BUCKETS * 4]
    return _unpack_integers(whole.ljust(-(-len(whole) // 4) * 4, b"\0"))


def _unpack_integers(raw: bytes) -> Sequence[int]:
    counters = array("I", raw)
    if sys.byteorder == "little":
        counters.byteswap()
    return counters


def iter_rows(span: Span, chunks: Mapping[Chunk, Sequence[int]]) -> Iterable[Sequence[int]]:
    """Yield the span's counters as one flat sequence per chunk, with WIDTH counters per bucket."""
    level, first, last = span
    for number in range(first // level.slots, (last - 1) // level.slots + 1):
        base = number * level.slots
        yield chunks[Chunk(level, number)][
            (max(first, base) - base) * WIDTH : (min(last, base + level.slots) - base) * WIDTH
        ]


def sum_counters(spans: Iterable[Span], chunks: Mapping[Chunk, Sequence[int]], width: int = len(Count)) -> list[int]:
    """Add up the first `width` counters over all the spans' buckets."""
    sums = [0] * width
    for span in spans:
        for run in iter_rows(span, chunks):
            for counter in range(width):
                sums[counter] += sum(run[counter::WIDTH])
    return sums


def merge_sketches(spans: Iterable[Span], chunks: Mapping[Chunk, Sequence[int]]) -> list[int]:
    """Merge the latency sketches of all the spans' buckets into one."""
    sketch = [0] * BUCKETS
    for level, first, last in spans:
        for number in range(first // level.slots, (last - 1) // level.slots + 1):
            counts = chunks[Chunk(level, number)]
            base = number * level.slots
            low = max(first, base) - base
            high = min(last, base + level.slots) - base
            for bucket in range(-(-len(counts) // level.slots)):
                sketch[bucket] += sum(counts[bucket * level.slots + low : bucket * level.slots + high])
    return sketch


def list_series(span: Span, chunks: Mapping[Chunk, Sequence[int]], counter: int) -> list[int]:
    """Return one counter's value in each bucket of the span."""
    return [count for run in iter_rows(span, chunks) for count in run[counter::WIDTH]]


def _round_to_retained(edge: int, now: int, levels: Sequence[Level], *, up: bool) -> int:
    size = find_finest_level(edge, now, levels).seconds
    return (-(-edge // size) if up else edge // size) * size


def _make_spans(level: Level, start: int, end: int) -> list[Span]:
    return [Span(level, start // level.seconds, end // level.seconds)] if end > start else []
