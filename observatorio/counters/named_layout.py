"""The storage layout of a named target's counters: a few kilobytes, where the call center's take 2.5 MB.

The levels are coarser and shorter, and there are no latency sketches. A chunk is ordered by counter, then by time slot,
with the rare counters last, so that a target that never uses them does not store them.
"""

from array import array
from collections.abc import Mapping, Sequence

from observatorio.counters.time_buckets import WIDTH, ChunkIncrements, Count, Level, locate_increments, unpack_sketches

MINUTE = Level("m", 60, 60, 6 * 3_600 + 120)  # the longer burn rate window, from the start of its first minute
HOUR = Level("h", 3_600, 48, 8 * 86_400)
DAY = Level("d", 86_400, 100, 400 * 86_400)
LEVELS = (MINUTE, HOUR, DAY)

USUAL = (Count.ACCEPTED, Count.AVAILABLE, Count.UNAVAILABLE)
COLUMNS = (*USUAL, Count.LATE, Count.UNANSWERED, Count.REFUSED, Count.UNCONFIRMED, Count.OVERLOADED)  # stored order
_COLUMN = {int(counter): column for column, counter in enumerate(COLUMNS)}


def locate_named_counters(increments: Mapping[int, Mapping[int, int]]) -> ChunkIncrements:
    """Map per-second increments to chunk offsets, at every level.

    Each chunk also gets an increment of 0 at the end of the usual counters. Redis thus allocates the string at its
    final size; it would double the allocation of one that grows.
    """
    counters = locate_increments(increments, lambda level, slot, counter: _COLUMN[counter] * level.slots + slot, LEVELS)
    for chunk, offsets in counters.items():
        offsets.setdefault(len(USUAL) * chunk.level.slots - 1, 0)
    return counters


def unpack_named_chunk(raw: bytes | None, level: Level) -> Sequence[int]:
    """Decode a chunk into the layout of `unpack_chunk`, so that the same functions add it up."""
    size = len(COLUMNS) * level.slots * 4
    stored = array("I", unpack_sketches((raw or b"").ljust(size, b"\0")[:size], level))
    counters = array("I", bytes(level.slots * WIDTH * 4))
    for column, counter in enumerate(COLUMNS):
        counters[counter::WIDTH] = stored[column * level.slots : (column + 1) * level.slots]
    return counters
