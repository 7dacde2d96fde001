"""Find the segment files of journals, and read their new lines in blocks."""

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from math import inf
from pathlib import Path
from typing import BinaryIO

from celery_accounting.event import VERSION, Event, parse
from comun.brokers.health import is_probe
from comun.inputs.text_reader import decode_line, detect_encoding, stream_lines
from experimento.journal.gaps import Gap
from experimento.journal.tasks import WITH_ERROR, mask_detail

SUFFIX = ".tsv"
LOAD_FOLDER = "load-generator"  # inside a journal folder; it records the messages that `[put] task` published
_BLOCK_SIZE = 1 << 20  # bytes read at once; the arrays of a larger block miss the processor's cache
_RESAVED_BLOCK_LINES = 20_000  # lines taken at once from a re-saved journal
_HEAD_SIZE = 16_384  # bytes that show a file's encoding and line ending
_LINE_PREFIX = f"{VERSION}\t"  # prefix of every line


@dataclass(slots=True)
class Segment:
    """The reader's position in one file."""

    end: int = 0  # bytes read
    first: int = 0  # the time of the first line; 0 without one
    last: int = 0  # the time of the latest line
    is_cut: bool = False  # the file ends within a line
    has_shrunk: bool = False  # since it was first read
    corrupt: list[Gap] = field(default_factory=list)  # runs of unreadable lines

    def advance(self, time: int) -> None:
        """Record a readable line, which ends any run of unreadable ones."""
        self.first = self.first or time
        self.last = time
        if self.corrupt and self.corrupt[-1].until == inf:
            self.corrupt[-1].until = time


def find_segments(folders: Iterable[Path], suffix: str = SUFFIX) -> set[Path]:
    """Return the files with this suffix under some folders. Raises OSError for an unreadable folder.

    The load generator's journal is left out unless its folder is given: it is no sign of an instrumented application.
    """
    paths = set[Path]()
    for folder in folders:
        for directory, subfolders, names in os.walk(folder, onerror=_raise_unless_missing):
            subfolders[:] = [name for name in subfolders if name != LOAD_FOLDER]
            paths.update(Path(directory, name) for name in names if name.endswith(suffix))
    return paths


def find_load_folders(folders: Iterable[Path]) -> list[Path]:
    """Return the folders of the load generator's journals under some folders."""
    return sorted({path for folder in folders for path in folder.glob(f"**/{LOAD_FOLDER}") if path.is_dir()})


def parse_segment_name(path: Path) -> tuple[Path, str, int]:
    """Return the folder, host and number of a segment or its length file; the number is 0 if the name has none."""
    host, _dot, number = path.stem.rpartition(".")
    return (path.parent, host, int(number)) if number.isdecimal() else (path.parent, host or number, 0)


def get_descriptor_limit() -> int:
    """Return the number of files that this process may have open; 0 on Windows, where an open one cannot be deleted."""
    return 0 if sys.platform == "win32" else os.sysconf("SC_OPEN_MAX")


def read_blocks(source: BinaryIO, path: Path, segment: Segment) -> Iterator[tuple[bytes | list[str], int]]:
    """Yield a file's new complete lines in blocks, with their sizes. An unterminated line is left for the next read."""
    segment.is_cut = False
    if source.seek(0, os.SEEK_END) < segment.end:  # truncated in place: reread, skipping known lines
        segment.end = 0
        segment.has_shrunk = True
    source.seek(0)
    head = source.read(_HEAD_SIZE)
    codec, mark = detect_encoding(head)
    if (codec != "utf-8" and head[mark:].decode(codec, "ignore").startswith(_LINE_PREFIX)) or _has_only_cr(head):
        yield from _read_resaved_blocks(source, path, segment)
        return
    source.seek(segment.end or (mark if codec == "utf-8" else 0))
    while block := source.read(_BLOCK_SIZE):
        complete_size = block.rfind(b"\n") + 1
        if not complete_size and len(block) < _BLOCK_SIZE:
            segment.is_cut = True
            break
        complete_size = complete_size or _BLOCK_SIZE  # a power failure can leave megabytes without a newline
        source.seek(complete_size - len(block), 1)
        segment.end = source.tell()
        yield block[:complete_size], complete_size


def _has_only_cr(head: bytes) -> bool:
    return b"\r" + _LINE_PREFIX.encode() in head and b"\n" not in head


def _read_resaved_blocks(source: BinaryIO, path: Path, segment: Segment) -> Iterator[tuple[list[str], int]]:
    """Yield the lines of a journal that was saved as UTF-16 or with CR line endings. No writer appends to it."""
    if source.seek(0, os.SEEK_END) == segment.end:
        return
    source.seek(0)
    lines = stream_lines(source, path, None, allow_nul=True)
    while block := list(islice(lines, _RESAVED_BLOCK_LINES)):
        previous_end = segment.end
        segment.end = max(segment.end, source.tell())
        yield block, segment.end - previous_end


def split_lines(block: bytes) -> list[str]:
    """Decode a block that lacks its last newline."""
    try:
        return block.decode().split("\n")
    except UnicodeDecodeError:
        return [_decode_journal_line(line) for line in block.split(b"\n")]


def _decode_journal_line(line: bytes) -> str:
    """Decode a line. Windows-1252 is accepted in the task's name and the detail; in an id it means corruption."""
    ids = b"".join(line.split(b"\t")[: Event._fields.index("name")])
    return decode_line(line) if ids.isascii() else line.decode(errors="surrogateescape")


def _raise_unless_missing(exc: OSError) -> None:
    if not isinstance(exc, FileNotFoundError):  # the folder is created with the first event
        raise exc


def read_events(source: BinaryIO, path: Path, segment: Segment, kind: str = "") -> Iterator[Event]:
    """Yield a file's new events, except those of probes; with `kind`, only those of that kind."""
    marker = f"\t{kind}\t" if kind else ""
    for block, _size in read_blocks(source, path, segment):
        for line in split_lines(block[:-1]) if isinstance(block, bytes) else block:
            if marker in line:
                with suppress(ValueError):
                    event = parse(line.removesuffix("\r"))
                    if event.time.isdecimal() and kind in ("", event.kind) and not is_probe(event.task):
                        yield event._replace(detail=mask_detail(event)) if event.kind in WITH_ERROR else event
