"""Follow a file that may be missing, rotated, emptied, trimmed or replaced, and read only its new bytes."""

import os
import stat
import sys
from array import array
from collections.abc import Iterable, Iterator, Sequence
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
_COPY_LINES = 3  # so many at once may be old lines even if they come later, or after a rotation by renaming
_COPY_BLOCK = 4_096  # bytes of one write of a copy, after which more may follow
_LAST_LINES = 20  # of a renamed file, of which a copy has some


class LogFile:
    """The lines of a file.

    A file that starts anew may start with old lines, as after `tail -n 4000 log > new; mv new log`. So the known lines
    of its first moments are dropped. One might be a new line with the same text, so that is a gap.
    Known lines that come later, before any unknown one, may be old or new.
    """

    def __init__(self, path: Path, now: Clock, history: int | None = None) -> None:
        """Of the file and of each replacement, only the last `history` bytes are read at first. None reads all."""
        self._path = path
        self._now = now
        self._history = history
        self._files: list[_OpenFile] = []  # the current one last
        self._known = _KnownLines()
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
                    self._known.add(lines)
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
        is_behind = any(file.is_behind for file in self._files)
        if (is_missing or not problem) and not is_behind:
            self._until = started
        return Reading(self._until, entries, gaps, self._get_unfinished(), problem, is_missing, is_behind)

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
        current.follows_rename = previous.has_name()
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

    def _read_file(self, file: _OpenFile, gaps: list[Gap]) -> list[Entry]:
        """Return a file's new lines, and add its gaps. Raises OSError."""
        data = file.read_new_bytes()
        if data is None:  # it was emptied or rewritten, with whatever it had gained since the last reading
            gaps += [self._make_gap(self._until), *self._give_up_line(file)]
            file.start_over()
            data = file.read_new_bytes() or b""
        now = self._now()
        if file.starts_anew:
            self._known.start_file()
            file.may_be_rebuilt = not file.follows_rename
        file.note_reading(data, self._until, now)

        # A line that is unknown may still be a copy, of one that came just before the file started anew.
        earliest = file.replaced_after if now <= file.may_repeat_until else self._until
        entries = file.lines.feed(data, earliest, now)
        if entries and file.starts_in_line:
            file.starts_in_line = False
            first = entries.pop(0)
            self._known.add([first.text])
            gaps.append(Gap(first.earliest, first.latest, _("una línea de {path} quedó cortada", path=self._path.name)))
        if entries and entries[0].latest <= file.may_repeat_until:
            new_entries = self._drop_copies(entries, file, is_block=len(data) >= _COPY_BLOCK)
            if len(new_entries) < len(entries):
                gaps.append(self._make_gap(entries[0].earliest))
            entries = new_entries
        if entries and file.may_be_rebuilt:
            returned = self._known.count_returned([entry.text for entry in entries])
            file.may_be_rebuilt = returned == len(entries)
            entries[:returned] = [entry._replace(may_be_old=True) for entry in entries[:returned]]
        self._known.add(entry.text for entry in entries)
        if data and (line := file.lines.unfinished) and self._is_repeated(line, file):
            gaps.append(self._make_gap(line.earliest))

        if file.is_newly_replaced:
            file.is_newly_replaced = False
            gaps += self._give_up_line(file)
        return entries

    def _drop_copies(self, entries: list[Entry], file: _OpenFile, *, is_block: bool) -> list[Entry]:
        """Return the first lines of a file that has started anew, without those that may be old."""
        texts = [entry.text for entry in entries]
        # A rotation by renaming copies nothing, as a rule. Its next line counts even if it repeats the last one.
        if file.follows_rename:
            file.follows_rename = False
            if not (is_block or (len(texts) >= _COPY_LINES and self._known.ends_with_any(texts))):
                file.may_repeat_until = -1
                return entries
        are_known = self._known.find(texts, in_any_file=is_block)
        if self._known.has_tail_in(texts):  # it was trimmed, and so has no more to bring back
            file.may_be_rebuilt = False
        file.may_be_refilled = is_block and are_known[-1]
        pairs = zip(entries, are_known, strict=True)
        return [line for line, is_known in pairs if line.latest > file.may_repeat_until or not is_known]

    def _give_up_line(self, file: _OpenFile) -> list[Gap]:
        """Return a gap for the unfinished line of a file that is gone, since nothing will show whether it was whole."""
        line = file.lines.unfinished
        if line is None or self._is_repeated(line, file):
            return []
        self._known.add([line.text])
        return [self._make_gap(line.earliest)]

    def _is_repeated(self, line: Entry, file: _OpenFile) -> bool:
        return line.latest <= file.may_repeat_until and not file.follows_rename and self._known.find([line.text])[0]

    def _get_unfinished(self) -> Entry | None:
        line = self._files[-1].lines.unfinished if self._files else None
        return None if line is None or self._is_repeated(line, self._files[-1]) else line

    def _make_gap(self, start: int) -> Gap:
        return Gap(start, self._now(), _("el archivo {path} se rotó, se vació o se recortó", path=self._path.name))


class _KnownLines:
    """The hashes of the lines so far, and which of them a file that starts anew may have kept.

    A status file goes from `UP` to `DOWN` and back. The second file kept nothing of the first, so the third cannot.
    """

    def __init__(self) -> None:
        self._hashes = array("q")
        self._kept_from = 0
        self._file_from = 0  # the current file's first new line
        self._has_copies = False  # the current file has older lines too

    def add(self, lines: Iterable[str]) -> None:
        self._hashes.extend(map(hash, lines))

    def start_file(self) -> None:
        if len(self._hashes) > self._file_from and not self._has_copies:
            self._kept_from = self._file_from
        self._file_from = len(self._hashes)
        self._has_copies = False

    def find(self, lines: Sequence[str], *, in_any_file: bool = False) -> list[bool]:
        """Return whether each line of the current file is known."""
        if in_any_file:  # it may have been restored from a backup
            self._kept_from = 0
        hashes = np.frombuffer(self._hashes, np.int64)[self._kept_from :]
        are_known: list[bool] = np.isin(list(map(hash, lines)), hashes).tolist()
        self._has_copies |= any(are_known)
        return are_known

    def count_returned(self, lines: Sequence[str]) -> int:
        """Count the first of these lines that an earlier file had. No more can return than there were."""
        earlier = np.frombuffer(self._hashes, np.int64)[: self._file_from]
        room = max(0, 2 * self._file_from - len(self._hashes))
        are_known = np.isin(list(map(hash, lines[:room])), earlier)
        return int(np.append(are_known, False).argmin())

    def has_tail_in(self, lines: Sequence[str]) -> bool:
        """Return whether these lines begin with the last known ones, and could not be just the first ones again."""
        hashes = memoryview(array("q", map(hash, lines)))
        known = memoryview(self._hashes[self._kept_from :])
        for length in range(1, min(len(hashes), len(known)) + 1):
            if hashes[:length] == known[-length:]:
                return length == len(known) or hashes[:length] != known[:length]
        return False

    def ends_with_any(self, lines: Iterable[str]) -> bool:
        return not set(map(hash, lines)).isdisjoint(self._hashes[-_LAST_LINES:])


class _OpenFile:
    """An open file, and how far it has been read."""

    def __init__(self, path: Path, history: int | None) -> None:
        """Raises OSError."""
        self._file = open_regular_file(path)
        self._history = history
        self.starts_anew = False  # it takes the place of what was read, and has not been read itself
        self.follows_rename = False  # and what was read still exists under another name
        self.replaced_after = 0  # the last reading before that
        self.may_repeat_until = -1  # lines up to this time may be old ones
        self.may_be_refilled = False  # so may its next lines, if many come at once
        self.may_be_rebuilt = False  # it started anew, and all its lines are known ones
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
        self.follows_rename = False

    def note_reading(self, data: bytes, previous_reading: int, now: int) -> None:
        """Update the period in which its lines may be old ones."""
        if self.starts_anew and now > self.may_repeat_until:
            self.replaced_after = previous_reading
        if self.starts_anew or (self.may_be_refilled and data.count(b"\n") >= _COPY_LINES):
            self.may_repeat_until = now + _REWRITE_TIME
        self.may_be_refilled = not data and (self.starts_anew or self.may_be_refilled)
        self.starts_anew = False
        if data:
            self.grew_at = now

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

    def has_name(self) -> bool:
        return os.fstat(self._file.fileno()).st_nlink > 0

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
