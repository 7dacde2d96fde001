"""Recognise lines that arrive together, as a command's history or a buffer's content does. Times are microseconds."""

from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

BLOCK_GAP = 20_000  # the most between two lines of one block
BLOCK_SILENCE = 250_000  # the least before a block
SMALLEST_BUFFER = 4_096  # bytes
# The usual sizes of a buffer, and by how much a block may fall short. Python 3.14 fills its own in pieces of 8 KiB.
_BUFFERS = {SMALLEST_BUFFER: 0, 8_192: 0, 131_072: 8_192}
_STRAY_LINES = 4  # that an unbuffered stream may add to a block, such as those of stderr


class Arrival(NamedTuple):
    """A matching line. It was written no later than `at` and, unless it was buffered, after `after`."""

    after: int
    at: int
    id: str = ""
    is_in_bulk: bool = False  # it was read with a bufferful of text
    may_be_old: bool = False  # as in `Entry`


def find_first_block(lines: Sequence[Arrival], *, is_followed: bool) -> list[Arrival]:
    """Return the first lines if several entries came in one reading, with those that followed in blocks.

    A long history takes several readings, and may stall. It has ended when an entry comes alone. If none ever does, as
    in a buffered log, a silence ends it.
    """
    readings = [list(group) for _at, group in groupby(lines, key=lambda line: line.at)]
    if not is_followed:  # a listing has all its history at once
        del readings[1:]
    ends_at_silence = not any(map(_is_one_entry, readings))
    block: list[Arrival] = []
    for reading in readings:
        if _is_one_entry(reading):
            is_end_of_block = block and reading[0].at - block[-1].at <= BLOCK_GAP
            return block + reading if is_end_of_block else block
        if ends_at_silence and block and reading[0].after - block[-1].at >= BLOCK_SILENCE:
            break
        block += reading
    return block


def _is_one_entry(lines: Sequence[Arrival]) -> bool:
    return len(lines) == 1 or (bool(lines[0].id) and len({line.id for line in lines}) == 1)


def is_one_buffer(lines: Sequence[str]) -> bool:
    """Return whether the lines of one reading have the size of a full buffer, with either line ending."""
    lengths = [len(line.encode(errors="replace")) for line in lines]
    longest = max(lengths) + len("\r\n")
    return len(lines) > _STRAY_LINES and any(
        full - shortfall - longest <= sum(lengths) + ending * len(lines) <= full + _STRAY_LINES * longest
        for full, shortfall in _BUFFERS.items()
        for ending in (1, 2)
    )
