"""One text file that the log manager appends to, as a resource that people may edit, rotate or delete meanwhile."""

import errno
import itertools
import logging
import os
import shutil
import time
from contextlib import suppress
from os.path import lexists
from pathlib import Path
from typing import BinaryIO

from comun import files
from comun.inputs.text_reader import MIB, UnreadableText, detect_encoding
from comun.ledger_format import PLACE, Committed, ends_a_line, is_on_its_way
from comun.resaved import CONVERSION_LIMIT, converted, has_checks, is_blank, is_resaved, relocated

log = logging.getLogger(__name__)
QUIET = 0.25  # seconds without a change after which an editor is taken to have finished saving
_QUIET_ROUNDS = 8  # at most; the write lock is held meanwhile


class AppendedFile:
    """A file that only grows by whole committed blocks; every method is called under the ledger's write lock.

    The block about to be appended is first written to a side file. What is found after the committed
    length is ours exactly if it is a beginning of that block and the block was meant for that place: it is
    then cut off (its messages were not acknowledged and come again); anything else is somebody's and is
    kept aside. Once the file is at its committed length no block is on its way to it any more.
    """

    def __init__(self, path: Path, quiet: float = 0.0) -> None:
        """`quiet`: seconds for which a file that somebody is rewriting must stay unchanged before it is used."""
        self.path = path
        self._quiet = quiet
        self._examined = False  # a re-save can keep inode and size (CR endings), so the first use reads the file
        self._block = path.with_name(f"{path.name}.block")

    def settle(self, committed: Committed | None) -> Committed:
        """Bring the file to its committed length and return what is true of it now. Raises OSError."""
        place = None
        with suppress(FileNotFoundError):
            found = self.path.lstat()
            place = found.st_dev, found.st_ino, found.st_size
        if committed is None or not self._examined or place != (committed.device, committed.inode, committed.length):
            committed = self._mend(committed)
            self._examined = True
        self._block.unlink(missing_ok=True)  # it will not come any more: a text like its start is somebody's
        return committed

    def append(self, committed: Committed, block: str) -> Committed:
        """Append whole lines and return what is to be committed. Raises OSError (disk full, permission)."""
        if not block:
            return committed
        data = block.encode()
        result = committed._replace(length=committed.length + len(data), lines=committed.lines + block.count("\n"))
        with files.open_bytes(self._block, "xb", buffering=0) as side:
            kept = PLACE.pack(committed.length) + data
            if side.write(kept) < len(kept):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self._block))
        with files.open_bytes(self.path, "ab", buffering=0) as file:
            found = os.fstat(file.fileno())
            if (found.st_ino & files.LARGEST, found.st_size) != (committed.inode, committed.length):
                raise self._interfered()
            written = 0
            while written < len(data):
                written += file.write(data[written:])
            if file.tell() != result.length:  # somebody appended in between: all of it is kept aside next time
                raise self._interfered()
        return result

    def _mend(self, committed: Committed | None) -> Committed:
        """Go on with a file that is not as it was left.

        With no line of ours it is another one than before (first start, deleted, rotated, replaced): the lines so far
        are not expected in it any more. One that was cut short or edited is the same: what somebody took out of it is
        missing from now on (decision 0018).
        """
        if committed is not None:
            if self._is_intact(committed):
                self._cut(committed.length)
                return committed
            self._await_editor()
        if not lexists(self.path):
            files.open_bytes(self.path, "ab").close()
        self._convert(committed)
        return self._begin() if committed is None else self._go_on(committed)

    def _is_intact(self, committed: Committed) -> bool:
        """Tell whether it is the same file, in the same encoding, with a line ending at the committed length."""
        try:
            with files.open_bytes(self.path, "rb") as file:
                same = files.identity(os.fstat(file.fileno())) == (committed.device, committed.inode)
                return same and ends_a_line(file, committed.length) and not is_resaved(file, committed)
        except FileNotFoundError:
            return False

    def _await_editor(self) -> None:
        """Wait until the file stops changing: in the middle of a save it is empty or missing, like a rotated one."""
        for _round in range(_QUIET_ROUNDS if self._quiet else 0):
            before = self._state()
            time.sleep(self._quiet)
            if self._state() == before:
                return

    def _state(self) -> tuple[int, int, int] | None:
        try:
            found = self.path.lstat()
        except FileNotFoundError:
            return None
        return found.st_ino, found.st_size, found.st_mtime_ns

    def _convert(self, committed: Committed | None) -> None:
        """Convert a re-saved file back to UTF-8 with LF endings, if it is readable and within CONVERSION_LIMIT.

        Otherwise it stays as it is. UTF-16 is then renamed, because appending UTF-8 would make it unreadable.
        """
        with files.open_bytes(self.path, "rb") as file:
            if not is_resaved(file, committed):
                return
            file.seek(0)
            codec, _bom = detect_encoding(file.read(MIB))
            size = file.seek(0, os.SEEK_END)
        if size <= CONVERSION_LIMIT:
            with suppress(UnreadableText):
                self._rewrite(size)
                log.warning("file=%s changed=saved in another format: converted to UTF-8 with LF endings", self.path)
                return
        if codec != "utf-8":
            names = (self.path.with_name(f"{self.path.name}.sin-convertir-{n}") for n in itertools.count(1))
            kept = self.path.rename(next(name for name in names if not lexists(name)))
            files.open_bytes(self.path, "ab").close()
            log.warning(
                "file=%s changed=saved as %s, damaged or too large to convert kept_in=%s", self.path, codec, kept
            )

    def _rewrite(self, size: int) -> None:
        """Replace the file with its converted text in one step. Raises OSError and UnreadableText."""
        fresh, before = self.path.with_name(f"{self.path.name}.new"), self._state()
        fresh.unlink(missing_ok=True)
        try:
            with files.open_bytes(self.path, "rb") as file, files.open_bytes(fresh, "xb") as copy:
                copy.writelines(converted(file, self.path, size))
                copy.flush()
                os.fsync(copy.fileno())
            shutil.copymode(self.path, fresh)
            if before is None or before[1] != size or self._state() != before:
                raise self._interfered()
            fresh.replace(self.path)
        finally:
            fresh.unlink(missing_ok=True)

    def _begin(self) -> Committed:
        """Take the file as it is for somebody's; ours starts after it, on a line of its own."""
        with files.open_bytes(self.path, "ab") as file:
            found = os.fstat(file.fileno())
            size = found.st_size
            if size and not self._ends_a_line(size):
                size += file.write(b"\n")
        return Committed(*files.identity(found), size, size, 0)

    def _go_on(self, committed: Committed) -> Committed:
        """Go on after the end of what is there: a copy of ours that somebody edited, or another file."""
        self._take_back(committed.length)
        with files.open_bytes(self.path, "rb+") as file:
            committed = relocated(file, committed)
            if file.seek(0, os.SEEK_END) > committed.length and ends_a_line(file, committed.length):
                file.seek(committed.length)
                tail = file.read(MIB)
                if len(tail) < MIB and is_blank(tail):
                    file.truncate(committed.length)
        begun = self._begin()
        if not committed.lines or not self._has_ours():
            log.warning("file=%s changed=deleted, rotated or replaced: going on in the new one", self.path)
            return begun
        log.warning("file=%s changed=edited: left as it is, going on after its end", self.path)
        return begun._replace(base=min(committed.base, begun.base), lines=committed.lines)

    def _take_back(self, place: int) -> None:
        """Take out the block that was under way, which comes again.

        It is after what is committed if the file was moved or copied since, or at the start of one that was emptied.
        """
        with suppress(FileNotFoundError):
            kept = files.read_bytes(self._block)
            block = kept[PLACE.size :]
            with files.open_bytes(self.path, "rb+") as file:
                is_all = file.read(len(block) + 1) == block and len(block) != place  # else it is the committed text
                file.seek(place)
                tail = file.read(len(block) + MIB)
                if not is_blank(tail) and not file.read(1) and is_on_its_way(tail, place, kept):
                    file.truncate(place)
                elif is_all and kept.startswith(PLACE.pack(place)):  # else it is committed, and does not come again
                    file.truncate(0)

    def _has_ours(self) -> bool:
        with files.open_bytes(self.path, "rb") as file:
            return has_checks(file, self.path.name)

    def _ends_a_line(self, length: int) -> bool:
        with files.open_bytes(self.path, "rb") as file:
            return ends_a_line(file, length)

    def _interfered(self) -> OSError:
        return OSError(errno.EAGAIN, "alguien ha cambiado el archivo en este momento", str(self.path))

    def _cut(self, length: int) -> None:
        if files.stat_regular(self.path).st_size <= length:
            return
        with files.open_bytes(self.path, "rb+") as file:
            if not self._is_ours(file, length):
                file.seek(length)
                aside = self._keep_aside(file)
                log.warning("file=%s foreign_bytes=%d kept_in=%s", self.path, file.tell() - length, aside)
            file.truncate(length)
            os.fsync(file.fileno())

    def _is_ours(self, file: BinaryIO, place: int) -> bool:
        """Tell whether the rest of the file is the uncommitted block, or only line endings."""
        kept = b""
        with suppress(FileNotFoundError):
            kept = files.read_bytes(self._block)
        file.seek(place)
        tail = file.read(len(kept) + MIB)
        return not file.read(1) and (is_blank(tail) or is_on_its_way(tail, place, kept))

    def _keep_aside(self, source: BinaryIO) -> Path:
        """Write what is somebody's into a file of its own; on a full disk no part of it stays."""
        for number in itertools.count(1):
            aside = self.path.with_name(f"{self.path.name}.ajeno-{number}")
            try:
                file = files.open_bytes(aside, "xb")
            except FileExistsError:
                continue
            try:
                with file:
                    shutil.copyfileobj(source, file)
            except BaseException:
                aside.unlink()
                raise
            break
        return aside
