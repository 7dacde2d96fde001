"""Keep journal segments readable in this process after the application has rotated them away.

A thread opens each segment as it appears, and moves the deleted ones to a temporary file without a name. It writes
nothing to the journal folder and needs no help from the application, and the space is freed when this process ends.
"""

import io
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import IO, Any, BinaryIO

from comun import files
from experimento.journal.gaps import Damage, Gap
from experimento.journal.segments import Segment, find_segments, get_descriptor_limit, parse_segment_name, read_events
from experimento.journal.tasks import Task

_POLL_INTERVAL = 0.02  # seconds between checks of the folders' modification times
_RESCAN_INTERVAL = 1.0  # seconds between listings if those times do not change
_LATE_WRITES = 2.0  # seconds for which a process may still append to a deleted segment
_RESERVED_SPACE = 256 * 1024 * 1024  # bytes left free in the temporary folder; a segment that needs them is given up
_COPY_SIZE = 1 << 20

_active_pins: list[Pins] = []
_TAIL = 65_536  # bytes that hold a segment's last lines


@dataclass(slots=True)
class _Pin:
    file: IO[bytes]
    start: int = 0
    length: int | None = None  # None: `file` is the segment itself
    deleted: float | None = None  # monotonic time


class Pins:
    """The segments that were seen in some folders."""

    def __init__(self, folders: Sequence[Path]) -> None:
        self.folders = tuple(folders)
        self.history: RotationHistory | None = None  # set if all requests of interest are sent while it is active
        self._pins: dict[Path, _Pin] = {}
        self._max_open = get_descriptor_limit() // 10  # segments held open, and likewise deleted ones
        self._lock = threading.Lock()
        self._archive: IO[bytes] | None = None

    def paths(self) -> list[Path]:
        """Return the segments that can be opened."""
        with self._lock:
            return list(self._pins)

    def open(self, path: Path) -> BinaryIO | None:
        """Open a segment, or return None if it is not pinned."""
        with self._lock:
            if (pin := self._pins.get(path)) is None:
                return None
            return io.BufferedReader(_FileSlice(os.dup(pin.file.fileno()), pin.start, pin.length))

    def follow(self, stop: threading.Event) -> None:
        """Scan whenever a folder changes, until `stop` is set."""
        modified_times = None
        rescan_at = 0.0
        while not stop.wait(_POLL_INTERVAL):
            folders = {*self.folders, *(path.parent for path in self._pins)}
            if (
                current_times := [_get_modified_ns(folder) for folder in sorted(folders)]
            ) != modified_times or time.monotonic() >= rescan_at:
                modified_times = current_times
                rescan_at = time.monotonic() + _RESCAN_INTERVAL
                self.scan()

    def scan(self) -> None:
        """Pin the new segments and archive the deleted ones. A failure leaves a gap, which the account reports."""
        with suppress(OSError):
            existing_paths = find_segments(self.folders)
            for path in _sort_by_deletion_order(existing_paths)[: self._max_open]:
                with suppress(OSError):
                    self._pin(path)
            deleted = [path for path, pin in self._pins.items() if pin.length is None and path not in existing_paths]
            for index, path in enumerate(reversed(deleted)):
                self._archive_deleted(path, _LATE_WRITES if index < self._max_open else 0)

    def close(self) -> None:
        """Release all segments."""
        with self._lock:
            for file in filter(None, (self._archive, *(pin.file for pin in self._pins.values()))):
                with suppress(OSError):
                    file.close()
            self._pins = {}

    def _pin(self, path: Path) -> None:
        pin = self._pins.get(path)
        if pin is None or not os.path.samestat(os.fstat(pin.file.fileno()), path.stat()):
            self._replace(path, _Pin(files.open_bytes(path, "rb")))

    def _archive_deleted(self, path: Path, delay: float) -> None:
        pin = self._pins[path]
        if pin.deleted is None:
            pin.deleted = time.monotonic()
        if time.monotonic() - pin.deleted >= delay:
            try:
                self._replace(path, self._copy_to_archive(pin.file))
            except OSError:
                self._replace(path, None)

    def _copy_to_archive(self, segment: IO[bytes]) -> _Pin | None:
        """Copy a segment to the temporary file, so that neither descriptors nor the application's disk run out."""
        if shutil.disk_usage(tempfile.gettempdir()).free < os.fstat(segment.fileno()).st_size + _RESERVED_SPACE:
            return None
        self._archive = self._archive or tempfile.TemporaryFile()  # noqa: SIM115 see `close`
        start = self._archive.seek(0, os.SEEK_END)
        shutil.copyfileobj(segment, self._archive, _COPY_SIZE)
        self._archive.flush()
        return _Pin(self._archive, start, self._archive.tell() - start)

    def _replace(self, path: Path, pin: _Pin | None) -> None:
        with self._lock:
            if (old := self._pins.pop(path, None)) and old.length is None:
                old.file.close()
            if pin:
                self._pins[path] = pin


class _FileSlice(io.RawIOBase):
    """A part of a file, with a position of its own. It closes its descriptor."""

    def __init__(self, descriptor: int, start: int, length: int | None) -> None:
        self._descriptor = descriptor
        self._start = start
        self._position = 0
        self._length = os.fstat(descriptor).st_size if length is None else length

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._length}[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        size = max(0, min(len(buffer), self._length - self._position))
        data = os.pread(self._descriptor, size, self._start + self._position)
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def close(self) -> None:
        if not self.closed:
            os.close(self._descriptor)
        super().close()


@contextmanager
def pin_segments(folders: Sequence[Path], *, for_run: bool = False) -> Iterator[None]:
    """Let every `Journals` of these folders read the segments that exist at any time during this block.

    `for_run`: all requests of interest are sent inside the block, so lines rotated away before it are no gap. On
    Windows nothing is pinned, because the application could not delete an open segment.
    """
    if not folders or get_pins(folders) or not get_descriptor_limit():
        yield
        return
    pins = Pins(folders)
    stop = threading.Event()
    pins.scan()
    if for_run:
        with suppress(OSError):  # reading the journals will report it
            pins.history = RotationHistory.of(folders)
    follower = threading.Thread(target=pins.follow, args=(stop,), name="journal-pins", daemon=True)
    follower.start()
    _active_pins.append(pins)
    try:
        yield
    finally:
        _active_pins.remove(pins)
        stop.set()
        follower.join()
        pins.close()


def get_pins(folders: Sequence[Path]) -> Pins | None:
    """Return the active pins of exactly these folders."""
    return next((pins for pins in _active_pins if pins.folders == tuple(folders)), None)


def _sort_by_deletion_order(paths: Iterable[Path]) -> list[Path]:
    """Sort segments by how soon they will be deleted, taking turns among the hosts."""
    by_host = groupby(sorted(paths, key=parse_segment_name), key=lambda path: parse_segment_name(path)[:2])
    ranked = sorted((rank, path) for _host, host_paths in by_host for rank, path in enumerate(host_paths))
    return [path for _rank, path in ranked]


def _get_modified_ns(folder: Path) -> int:
    try:
        return folder.stat().st_mtime_ns
    except OSError:
        return 0


@dataclass(frozen=True, slots=True)
class RotationHistory:
    """The state of rotated journals when a run begins. Lines that were gone by then cannot be about its requests.

    Times are compared only with others of the same host, so clock skew does not matter.
    """

    segments: Collection[Path]
    rotated: Collection[str]  # hosts whose first segments were gone
    clocks: Mapping[str, int]  # host → the time of its latest line, in microseconds

    @classmethod
    def of(cls, folders: Sequence[Path]) -> RotationHistory | None:
        """Describe the journals as they are now; None if no segment has been rotated away. Raises OSError."""
        segments = find_segments(folders)
        names = {parse_segment_name(path) for path in segments}
        rotated = {host for folder, host, number in names if number > 1 and (folder, host, number - 1) not in names}
        clocks: dict[str, int] = {}
        for path in segments if rotated else ():
            host = parse_segment_name(path)[1]
            with suppress(FileNotFoundError):
                clocks[host] = max(clocks.get(host, 0), _read_last_time(path))
        return cls(segments, rotated, clocks) if rotated else None

    def has_ended(self, task: Task) -> bool:
        """Return whether a task's last line was written before the run."""
        return task.at <= self.clocks.get(task.host, 0)

    def later(self, gaps: Sequence[Gap]) -> list[Gap]:
        """Return the gaps that may have lines of the run."""
        gaps = [gap for gap in gaps if gap.until > self.clocks.get(gap.host, 0)]
        # A process that was idle since its lines were rotated away shows that gap only with its next line.
        intact = set(self.rotated) - {gap.host for gap in gaps if not _is_leading(gap)}
        return [gap for gap in gaps if not (_is_leading(gap) and gap.host in intact)]


def _is_leading(gap: Gap) -> bool:
    """Return whether a gap has the first lines of a process."""
    return gap.damage is Damage.LINES and gap.first > 0 and not gap.since


def _read_last_time(path: Path) -> int:
    with files.open_bytes(path, "rb") as source:
        tail = Segment(max(0, source.seek(0, os.SEEK_END) - _TAIL))
        events = list(read_events(source, path, tail))
    return int(events[-1].time) if events else 0
