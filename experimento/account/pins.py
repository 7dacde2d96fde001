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
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import IO, Any, BinaryIO

from comun import files
from experimento.account.history import History
from experimento.account.segments import descriptor_limit, find, identify

_POLL = 0.02  # seconds between checks of the folders' modification times
_RESCAN = 1.0  # seconds between listings if those times do not change
_LATE_WRITES = 2.0  # seconds for which a process may still append to a deleted segment
_RESERVE = 256 * 1024 * 1024  # bytes left free in the temporary folder; a segment that needs them is given up
_CHUNK = 1 << 20

_active: list["Pins"] = []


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
        self.history: History | None = None  # set if all requests of interest are sent while it is active
        self._pins: dict[Path, _Pin] = {}
        self._most = descriptor_limit() // 10  # segments held open, and likewise deleted ones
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
            return io.BufferedReader(_Window(os.dup(pin.file.fileno()), pin.start, pin.length))

    def follow(self, stop: threading.Event) -> None:
        """Scan whenever a folder changes, until `stop` is set."""
        stamps, due = None, 0.0
        while not stop.wait(_POLL):
            places = {*self.folders, *(path.parent for path in self._pins)}
            if (current := [_stamp(place) for place in sorted(places)]) != stamps or time.monotonic() >= due:
                stamps, due = current, time.monotonic() + _RESCAN
                self.scan()

    def scan(self) -> None:
        """Pin the new segments and archive the deleted ones. A failure leaves a gap, which the account reports."""
        with suppress(OSError):
            present = find(self.folders)
            for path in _oldest(present)[: self._most]:
                with suppress(OSError):
                    self._pin(path)
            deleted = [path for path, pin in self._pins.items() if pin.length is None and path not in present]
            for place, path in enumerate(reversed(deleted)):
                self._retire(path, _LATE_WRITES if place < self._most else 0)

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

    def _retire(self, path: Path, delay: float) -> None:
        pin = self._pins[path]
        if pin.deleted is None:
            pin.deleted = time.monotonic()
        if time.monotonic() - pin.deleted >= delay:
            try:
                self._replace(path, self._archived(pin.file))
            except OSError:
                self._replace(path, None)

    def _archived(self, segment: IO[bytes]) -> _Pin | None:
        """Copy a segment to the temporary file, so that neither descriptors nor the application's disk run out."""
        if shutil.disk_usage(tempfile.gettempdir()).free < os.fstat(segment.fileno()).st_size + _RESERVE:
            return None
        self._archive = self._archive or tempfile.TemporaryFile()  # noqa: SIM115 see `close`
        start = self._archive.seek(0, os.SEEK_END)
        shutil.copyfileobj(segment, self._archive, _CHUNK)
        self._archive.flush()
        return _Pin(self._archive, start, self._archive.tell() - start)

    def _replace(self, path: Path, pin: _Pin | None) -> None:
        with self._lock:
            if (old := self._pins.pop(path, None)) and old.length is None:
                old.file.close()
            if pin:
                self._pins[path] = pin


class _Window(io.RawIOBase):
    """A part of a file, with a position of its own. It closes its descriptor."""

    def __init__(self, descriptor: int, start: int, length: int | None) -> None:
        self._descriptor, self._start, self._position = descriptor, start, 0
        self._length = os.fstat(descriptor).st_size if length is None else length

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._length}[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        wanted = max(0, min(len(buffer), self._length - self._position))
        data = os.pread(self._descriptor, wanted, self._start + self._position)
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def close(self) -> None:
        if not self.closed:
            os.close(self._descriptor)
        super().close()


@contextmanager
def pinned(folders: Sequence[Path], *, for_run: bool = False) -> Iterator[None]:
    """Let every `Journals` of these folders read the segments that exist at any time during this block.

    `for_run`: all requests of interest are sent inside the block, so lines rotated away before it are no gap. On
    Windows nothing is pinned, because the application could not delete an open segment.
    """
    if not folders or pins_of(folders) or not descriptor_limit():
        yield
        return
    pins, stop = Pins(folders), threading.Event()
    pins.scan()
    if for_run:
        with suppress(OSError):  # reading the journals will report it
            pins.history = History.of(folders)
    follower = threading.Thread(target=pins.follow, args=(stop,), name="journal-pins", daemon=True)
    follower.start()
    _active.append(pins)
    try:
        yield
    finally:
        _active.remove(pins)
        stop.set()
        follower.join()
        pins.close()


def pins_of(folders: Sequence[Path]) -> Pins | None:
    """Return the active pins of exactly these folders."""
    return next((pins for pins in _active if pins.folders == tuple(folders)), None)


def _oldest(paths: Iterable[Path]) -> list[Path]:
    """Sort segments by how soon they will be deleted, taking turns among the hosts."""
    by_host = groupby(sorted(paths, key=identify), key=lambda path: identify(path)[:2])
    ranked = sorted((rank, path) for _host, own in by_host for rank, path in enumerate(own))
    return [path for _rank, path in ranked]


def _stamp(folder: Path) -> int:
    try:
        return folder.stat().st_mtime_ns
    except OSError:
        return 0
