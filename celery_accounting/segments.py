"""Segment files of the journal, `<host>.<number>.tsv`, and their rotation.

All processes append to the newest segment, without a leader or a lock. A process that finds it full opens the next
number, which is the same file for every process, and deletes the segments beyond the retention limit.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_FLAGS = (
    (os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    | getattr(os, "O_NOFOLLOW", 0)
    | getattr(os, "O_NONBLOCK", 0)  # fail on a FIFO instead of blocking
    | getattr(os, "O_BINARY", 0)  # Windows
)
_BLOCK = 1024 * 1024  # bytes read at a time
_DIGITS = 20  # fixed width of a recorded length, so that each write fully replaces the last


class Segments:
    """One host's segments in a folder: at most `kept` files of `size` bytes, which each may exceed by a few lines."""

    def __init__(self, folder: Path, host: str, *, kept: int, size: int) -> None:
        self.folder = folder
        self._host = host.replace(os.sep, "_")
        self._max_segments = kept
        self._size = size

    def open_newest(self) -> tuple[int, Path]:
        """Open the newest segment that has room, creating it if needed. Raises OSError."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        number = max(self._list_numbers(), default=1)
        while True:
            path = self._get_path(number)
            descriptor = _open(path)
            if os.fstat(descriptor).st_size < self._size:
                return descriptor, path
            os.close(descriptor)
            number += 1
            self._remove_before(number - self._max_segments + 1)

    def is_usable(self, path: Path, held: os.stat_result) -> bool:
        """Return whether `path` is still the open file `held`, and has room."""
        try:
            return os.path.samestat(path.lstat(), held) and held.st_size < self._size
        except OSError:
            return False

    def read_backwards(self) -> Iterator[bytes]:
        """Yield the segments in blocks, the newest first. Each line is whole in some block. Raises OSError."""
        flags = _FLAGS & ~(os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        for number in sorted(self._list_numbers(), reverse=True):
            # Another process may rotate the segment away meanwhile.
            with suppress(FileNotFoundError), os.fdopen(_open(self._get_path(number), flags), "rb") as file:
                size = file.seek(0, os.SEEK_END)
                for offset in reversed(range(0, size, _BLOCK)):
                    file.seek(offset)
                    yield file.read(_BLOCK) + file.readline(_BLOCK)

    def mark_incomplete(self) -> None:
        """Touch `<host>.incomplete`, whose modification time marks the last lost event. Raises OSError."""
        descriptor = _open(self.folder / f"{self._host}.incomplete")
        try:
            os.utime(descriptor)
        finally:
            os.close(descriptor)

    def record_length(self) -> None:
        """Record the sizes of the two newest segments in `<host>.<number>.length`. Raises OSError.

        Line numbers cannot show that the end of a file was cut off; this does.
        """
        for number in sorted(self._list_numbers())[-2:]:
            self._record_length(number)

    def _record_length(self, number: int) -> None:
        descriptor = _open(
            self._get_path(number).with_suffix(".length"), _FLAGS & ~(os.O_WRONLY | os.O_APPEND) | os.O_RDWR
        )
        try:
            # Read this before the size: another process may record a newer length in between.
            recorded = int(os.read(descriptor, _DIGITS) or 0)
            size = self._get_path(number).stat().st_size
            if size < recorded:
                self.mark_incomplete()
            if size != recorded:
                os.lseek(descriptor, 0, os.SEEK_SET)
                os.write(descriptor, b"%0*d" % (_DIGITS, size))
        finally:
            os.close(descriptor)

    def _get_path(self, number: int) -> Path:
        return self.folder / f"{self._host}.{number}.tsv"

    def _list_numbers(self) -> Iterator[int]:
        for path in self.folder.iterdir():
            host, _, number = path.stem.rpartition(".")
            if host == self._host and number.isdecimal() and path.suffix == ".tsv":
                yield int(number)

    def _remove_before(self, first: int) -> None:
        for number in self._list_numbers():
            if number < first:
                self._get_path(number).unlink(missing_ok=True)
                self._get_path(number).with_suffix(".length").unlink(missing_ok=True)


def _open(path: Path, flags: int = _FLAGS) -> int:
    descriptor = os.open(path, flags, 0o600)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(errno.ENXIO, "not a regular file", str(path))
    return descriptor
