"""Random access to the lines that were read. They stay in their segments where possible, to spare a copy."""

import os
import weakref
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import IO, NamedTuple

import numpy as np

from experimento.journal.folding.digests import Integers, find_run_starts
from experimento.journal.folding.storage import Spool
from experimento.journal.segments import get_descriptor_limit

_BUFFER = 1 << 14  # bytes


class Origin(NamedTuple):
    """The place of a block in a segment."""

    file: IO[bytes]
    offset: int


@dataclass(slots=True)
class _Block:
    file: IO[bytes]  # a segment, or the spool's file
    offset: int
    length: int


class JournalText:
    """Blocks of lines, addressed as if they were one file."""

    def __init__(self) -> None:
        self.size = 0
        self._blocks: list[_Block] = []
        self._starts: list[int] = []
        self._spool = Spool()
        self._segments: dict[tuple[int, int], IO[bytes]] = {}  # by device and inode
        weakref.finalize(self, _close_segments, self._segments)

    def append(self, data: bytes, origin: Origin | None = None) -> int:
        """Return the offset of a new block. `origin` is where a segment has exactly this data."""
        if origin and (segment := self._keep_open(origin.file)):
            self._blocks.append(_Block(segment, origin.offset, len(data)))
        else:
            self._blocks.append(_Block(self._spool.file, self._spool.append(data), len(data)))
        self._starts.append(self.size)
        self.size += len(data)
        return self._starts[-1]

    def release_deleted(self) -> None:
        """Copy the blocks of the segments that were rotated away, which frees the application's disk."""
        for key, segment in list(self._segments.items()):
            if not os.fstat(segment.fileno()).st_nlink:
                for block in (block for block in self._blocks if block.file is segment):
                    segment.seek(block.offset)
                    block.offset = self._spool.append(segment.read(block.length))
                    block.file = self._spool.file
                self._segments.pop(key).close()

    def lines(self, offsets: Integers) -> Iterator[bytes]:
        """Yield the line at each of these ascending offsets. It may be wrong if its segment was overwritten."""
        blocks = np.searchsorted(self._starts, offsets, "right") - 1
        bounds = pairwise([*find_run_starts(blocks).tolist(), len(offsets)])
        return chain.from_iterable(self._read_lines(int(blocks[start]), offsets[start:end]) for start, end in bounds)

    def _read_lines(self, index: int, offsets: Integers) -> list[bytes]:
        block = self._blocks[index]
        lines = []
        seek = block.file.seek
        readline = block.file.readline
        for offset in (offsets + (block.offset - self._starts[index])).tolist():
            seek(offset)
            lines.append(readline())
        return lines

    def _keep_open(self, file: IO[bytes]) -> IO[bytes] | None:
        """Return a lasting handle on a segment. Without one, its lines are copied."""
        with suppress(OSError):  # a pinned segment has no descriptor of its own
            status = os.fstat(file.fileno())
            key = status.st_dev, status.st_ino
            if key not in self._segments and len(self._segments) < get_descriptor_limit() // 3:
                self._segments[key] = os.fdopen(os.dup(file.fileno()), "rb", _BUFFER)
            return self._segments.get(key)
        return None


def _close_segments(segments: dict[tuple[int, int], IO[bytes]]) -> None:
    for segment in segments.values():
        segment.close()
