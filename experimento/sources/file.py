"""Follow a file that may be missing, rotated, emptied, trimmed or replaced, and read only its new bytes."""

import os
import stat
import sys
from array import array
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

import numpy as np

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs.text_reader import MIB
from comun.reasons import describe_error
from experimento.sources import Clock, Entry, Gap, Reading, skip_earlier
from experimento.sources.lines import LineSplitter

_CHUNK = MIB  # bytes of one file in one reading
_FINGERPRINT = 256  # bytes before the read position that must stay the same
_MOST_OPEN = 4  # the file, and rotated ones to which a writer may still append
_REWRITE_TIME = 250_000  # microseconds in which a file that starts anew may still be filled with old lines
_REWRITE_LINES = 3  # so many at once may be old lines even if they come later
_COPY_BLOCK = 4_096  # bytes of old lines in one reading, after which more may follow


class LogFile:
    """The lines of a file.

    A file that starts anew may start with old lines, as after `tail -n 4000 log > new; mv new log`. So a line in its
    first moments is dropped if it was ever read before. It might be a new line with the same text, so that is a gap.
    """

    def __init__(self, path: Path, now: Clock, history: int | None = None) -> None:
        """Of the file and of each replacement, only the last `history` bytes are read at first. None reads all."""
        self._path = path
        self._now = now
        self._history = history
        self._files: list[_OpenFile] = []  # the current one last
        self._known = array("q")  # the hash of each line so far
        self._neighbours = set[int]()  # the inodes in its folder when the current file was opened
        self._until = now()
        self._has_read_earlier = False

    def read_earlier(self) -> Iterator[str]:
        started = self._now()
        try:
            with suppress(FileNotFoundError):  # the first entry will create it
                self._open_current()
            for file in self._files:
                for lines in file.read_to_end(started):
                    self._known.extend(map(hash, lines))
                    yield from lines
        except OSError as exc:
            self.close()
            raise ConfigurationError(describe_error(exc)) from exc
        self._until = started
        self._has_read_earlier = True

    def read(self) -> Reading:
        started = self._now()
        entries: list[Entry] = []
        gaps: list[Gap] = []
        problem = ""
        try:
            if not self._has_read_earlier:
                gaps.append(skip_earlier(self, self._until, self._now))
        except ConfigurationError as exc:
            return Reading(self._until, problem=str(exc))
        try:
            gaps += self._follow_name()
        except OSError as exc:
            problem = describe_error(exc)
        try:
            for file in self._files:  # oldest first, since the newest may repeat their lines
                entries += self._read_file(file, gaps)
        except OSError as exc:
            return Reading(self._until, entries, gaps, problem=describe_error(exc))
        is_missing = bool(problem) and not os.path.lexists(self._path)
        if (is_missing or not problem) and not any(file.is_behind for file in self._files):
            self._until = started
        return Reading(self._until, entries, gaps, self._get_unfinished(), problem, is_missing)

    def close(self) -> None:
        while self._files:
            self._files.pop().close()

    def _open_current(self) -> None:
        self._files.append(_OpenFile(self._path, self._history))
        self._neighbours = {neighbour.st_ino for neighbour in _list_neighbours(self._path)}

    def _follow_name(self) -> list[Gap]:
        """Open the file that has the name now, if it is another. Raises OSError."""
        status = self._path.stat()
        held = next((file for file in self._files if os.path.samestat(file.status, status)), None)
        if held:  # usually the current one; otherwise it was renamed and has come back
            self._files.remove(held)
            self._files.append(held)
            return []
        if not self._files:
            self._open_current()
            return []

        previous = self._files[-1]
        earlier_inodes = self._neighbours
        self._open_current()
        current = self._files[-1]
        current.starts_anew = True
        previous.is_newly_replaced = True
        # After two rotations between readings, a file that was never opened lies beside this one.
        earlier_inodes |= {file.status.st_ino for file in self._files}
        has_skipped_file = any(
            neighbour.st_ino not in earlier_inodes and neighbour.st_mtime_ns >= previous.read_mtime()
            for neighbour in _list_neighbours(self._path)
            if neighbour.st_size
        )
        if len(self._files) > _MOST_OPEN:
            idlest = min(self._files[:-2], key=lambda file: file.grew_at)
            self._files.remove(idlest)
            idlest.close()
        return [self._make_gap(self._until)] if has_skipped_file or current.starts_in_line else []

    def _read_file(self, file: "_OpenFile", gaps: list[Gap]) -> list[Entry]:
        """Return a file's new lines, and add its gaps. Raises OSError."""
        data = file.read_new_bytes()
        if data is None:  # it was emptied or rewritten, with whatever it had gained since the last reading
            gaps += [self._make_gap(self._until), *self._give_up_line(file)]
            file.start_over()
            data = file.read_new_bytes() or b""
        now = self._now()
        if file.starts_anew and now > file.may_repeat_until:
            file.replaced_after = self._until
        if file.starts_anew or (file.may_be_refilled and data.count(b"\n") >= _REWRITE_LINES):
            file.may_repeat_until = now + _REWRITE_TIME
        file.may_be_refilled = not data and (file.starts_anew or file.may_be_refilled)
        file.starts_anew = False
        file.grew_at = now if data else file.grew_at

        # A line that is unknown may still be a copy, of one that came just before the file started anew.
        earliest = file.replaced_after if now <= file.may_repeat_until else self._until
        entries = file.lines.feed(data, earliest, now)
        if entries and file.starts_in_line:
            file.starts_in_line = False
            first = entries.pop(0)
            self._known.append(hash(first.text))
            gaps.append(Gap(first.earliest, first.latest, _("una línea de {path} quedó cortada", path=self._path.name)))
        if entries and entries[0].latest <= file.may_repeat_until:
            new_entries = self._drop_known(entries, file.may_repeat_until)
            if len(new_entries) < len(entries):
                gaps.append(self._make_gap(entries[0].earliest))
            ends_with_old_line = entries[-1] not in new_entries[-1:]
            file.may_be_refilled = ends_with_old_line and len(data) >= _COPY_BLOCK
            entries = new_entries
        self._known.extend(hash(entry.text) for entry in entries)
        if data and (line := file.lines.unfinished) and self._is_repeated(line, file):
            gaps.append(self._make_gap(line.earliest))

        if file.is_newly_replaced:
            file.is_newly_replaced = False
            gaps += self._give_up_line(file)
        return entries

    def _give_up_line(self, file: "_OpenFile") -> list[Gap]:
        """Return a gap for the unfinished line of a file that is gone, since nothing will show whether it was whole."""
        line = file.lines.unfinished
        if line is None or self._is_repeated(line, file):
            return []
        self._known.append(hash(line.text))
        return [self._make_gap(line.earliest)]

    def _drop_known(self, entries: Sequence[Entry], until: int) -> list[Entry]:
        are_known = np.isin([hash(entry.text) for entry in entries], self._known)
        return [line for line, is_known in zip(entries, are_known, strict=True) if line.latest > until or not is_known]

    def _is_repeated(self, line: Entry, file: "_OpenFile") -> bool:
        return line.latest <= file.may_repeat_until and hash(line.text) in np.frombuffer(self._known, np.int64)

    def _get_unfinished(self) -> Entry | None:
        line = self._files[-1].lines.unfinished if self._files else None
        return None if line is None or self._is_repeated(line, self._files[-1]) else line

    def _make_gap(self, start: int) -> Gap:
        return Gap(start, self._now(), _("el archivo {path} se rotó, se vació o se recortó", path=self._path.name))


class _OpenFile:
    """An open file, and how far it has been read."""

    def __init__(self, path: Path, history: int | None) -> None:
        """Raises OSError."""
        self._file = open_regular_file(path)
        self._history = history
        self.starts_anew = False  # it takes the place of what was read, and has not been read itself
        self.replaced_after = 0  # the last reading before that
        self.may_repeat_until = -1  # lines up to this time may be old ones
        self.may_be_refilled = False  # so may its next lines, if many come at once
        self.grew_at = 0
        self.is_behind = False  # the last reading did not reach the end
        self.is_newly_replaced = False
        self._seek_start()

    def _seek_start(self) -> None:
        self.status = os.fstat(self._file.fileno())
        size = self.status.st_size
        self._position = 0 if self._history is None else max(0, size - self._history) // 4 * 4  # whole characters
        self._tail = b""
        self._file.seek(0)
        self.lines = LineSplitter(self._file.read(_FINGERPRINT) if self._position else b"")
        self.starts_in_line = self._position > 0  # so the next line is not a whole one

    def start_over(self) -> None:
        """Read the file again from its start, which may have old lines or the end of the unfinished one."""
        was_in_line = self.lines.unfinished is not None
        self._seek_start()
        self.starts_in_line |= was_in_line
        self.starts_anew = True

    def read_new_bytes(self) -> bytes | None:
        """Return the next bytes; None if those before them have changed. Raises OSError."""
        self._file.seek(self._position - len(self._tail))
        data = self._file.read(len(self._tail) + _CHUNK)
        if not data.startswith(self._tail):
            return None
        if not data and self._was_emptied_again():
            return None
        new_data = data[len(self._tail) :]
        self._position += len(new_data)
        self._tail = data[-_FINGERPRINT:]
        self.is_behind = len(new_data) == _CHUNK
        return new_data

    def _was_emptied_again(self) -> bool:
        """Return whether a file that was empty has changed, and yet is empty."""
        previous, self.status = self.status, os.fstat(self._file.fileno())
        return previous.st_size == self.status.st_size == 0 and previous.st_mtime_ns != self.status.st_mtime_ns

    def read_to_end(self, now: int) -> Iterator[list[str]]:
        """Yield the lines that the file had when it was opened, in blocks. The last may lack its ending."""
        unfinished = ""
        while self._position < self.status.st_size and (data := self.read_new_bytes()):
            lines, unfinished = self.lines.split(data, is_last=True)
            yield lines
        self.starts_in_line = bool(unfinished)
        if unfinished:
            self.lines.unfinished = Entry(unfinished, now, now)
            self.replaced_after = self.may_repeat_until = now
            yield [unfinished]

    def read_mtime(self) -> int:
        return os.fstat(self._file.fileno()).st_mtime_ns

    def close(self) -> None:
        self._file.close()


def open_regular_file(path: Path) -> BinaryIO:
    """Open a system's file, which it may still rename or delete. Raises OSError."""
    if not stat.S_ISREG(path.stat().st_mode):  # opening a pipe would block
        raise OSError(0, _("no es un archivo normal"), str(path))
    return _open_shared(path)


def _list_neighbours(path: Path) -> Iterator[os.stat_result]:
    """Yield the status of each regular file in a file's folder."""
    with suppress(OSError):  # then only a second rotation between two readings would go unnoticed
        for neighbour in path.resolve().parent.iterdir():
            with suppress(OSError):
                if stat.S_ISREG((status := neighbour.stat()).st_mode):
                    yield status


if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes import wintypes

    _GENERIC_READ = 0x80000000
    _SHARE_READ_WRITE_AND_DELETE = 0x7
    _OPEN_EXISTING = 3

    def _open_shared(path: Path) -> BinaryIO:
        """Open a file that others may still rename or delete, which `open` would forbid. Raises OSError."""
        create_file = ctypes.WinDLL("kernel32", use_last_error=True).CreateFileW
        create_file.restype = wintypes.HANDLE
        access = wintypes.DWORD(_GENERIC_READ)
        handle = create_file(str(path), access, _SHARE_READ_WRITE_AND_DELETE, None, _OPEN_EXISTING, 0, None)
        if handle == wintypes.HANDLE(-1).value:
            error = ctypes.WinError(ctypes.get_last_error())
            error.filename = str(path)
            raise error
        return os.fdopen(msvcrt.open_osfhandle(handle, os.O_RDONLY | os.O_NOINHERIT), "rb", buffering=0)

else:

    def _open_shared(path: Path) -> BinaryIO:
        return path.open("rb", buffering=0)
