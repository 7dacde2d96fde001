"""Crash-safe appends to a text file that users may edit, rotate or delete at any time."""

import errno
import itertools
import logging
import os
import shutil
import time
from contextlib import suppress
from functools import cache
from os.path import lexists
from pathlib import Path
from typing import BinaryIO

from comun import files
from comun.i18n.language import _, use_session_language
from comun.inputs.text_reader import (
    MIB,
    TooLarge,
    UnreadableText,
    detect_encoding,
)
from comun.ledger_format import BLOCK_HEADER, Committed, ends_a_line, is_cut_block, is_pending_block
from comun.resaved import CONVERSION_LIMIT, convert_to_utf8, has_checks, is_blank, is_resaved, relocate_mark

log = logging.getLogger(__name__)
QUIET = 0.25  # seconds without a change after which an editor is assumed to have finished saving
_LONGEST_BLOCK = 16 * MIB  # above the lines of any one message
_QUIET_ROUNDS = 8  # maximum waits for an editor; the write lock is held meanwhile


class AppendedFile:
    """A file that grows by whole, committed blocks of lines. Call every method under the ledger's write lock.

    Each block is written to a `.block` side file, with its offset, before it is appended. After a crash, bytes beyond
    the committed length are compared with that side file. If they are a prefix of the block at that offset, they are
    truncated, because their messages were not acknowledged and will be redelivered. Any other bytes were added by a
    user, and are moved to an `.ajeno-N` file,
    unless they are only line endings.
    """

    def __init__(self, path: Path, quiet: float = 0.0) -> None:
        """`quiet` is the seconds for which an externally modified file must stay unchanged before it is used."""
        self.path = path
        self._quiet = quiet
        self._is_examined = False  # a re-save can keep inode and size (CR endings), so the first use reads the file
        self._block = path.with_name(f"{path.name}.block")

    def settle(self, committed: Committed | None) -> Committed:
        """Repair the file after a crash or an external change, and return its committed state. Raises OSError."""
        actual = None
        with suppress(FileNotFoundError):
            stat = self.path.lstat()
            actual = *files.get_identity(stat), stat.st_size
        if (
            committed is None
            or not self._is_examined
            or actual != (committed.device, committed.inode, committed.length)
        ):
            committed = self._recover(committed)
            self._is_examined = True
        self._block.unlink(missing_ok=True)  # a stale block could match text that a user adds later
        return committed

    def append(self, committed: Committed, block: str) -> Committed:
        """Append whole lines and return the state to commit. Raises OSError (disk full, permission denied)."""
        if not block:
            return committed
        data = block.encode()
        result = committed._replace(length=committed.length + len(data), lines=committed.lines + block.count("\n"))
        with files.open_bytes(self._block, "xb", buffering=0) as side_file:
            record = BLOCK_HEADER.pack(committed.length) + data
            if side_file.write(record) < len(record):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self._block))
        with files.open_bytes(self.path, "ab", buffering=0) as file:
            stat = os.fstat(file.fileno())
            if (stat.st_ino & files.LARGEST, stat.st_size) != (committed.inode, committed.length):
                raise self._make_interference_error()
            written = 0
            while written < len(data):
                written += file.write(data[written:])
            if file.tell() != result.length:  # a concurrent append; the next `settle` moves the whole tail aside
                raise self._make_interference_error()
        return result

    def sync(self) -> None:
        """Return once the appended lines would survive a power cut. Raises OSError."""
        with files.open_bytes(self.path, "rb+") as file:
            files.sync_file(file)

    def _recover(self, committed: Committed | None) -> Committed:
        """Recover a file that does not match its committed state.

        A file with none of our lines is treated as new (first start, deleted, rotated or replaced), and earlier lines
        are no longer expected in it. A truncated or edited file remains the same file, so the removed lines count as
        missing (decision 0018).
        """
        if committed is not None:
            if self._is_intact(committed):
                self._truncate(committed.length)
                return committed
            self._await_editor()
        if not lexists(self.path):
            files.open_bytes(self.path, "ab").close()
        self._convert(committed)
        recovered = self._begin() if committed is None else self._resume(committed)
        self.sync()
        files.sync_directory(self.path.parent)  # the file may be new, and its predecessor renamed
        return recovered

    def _is_intact(self, committed: Committed) -> bool:
        """Return whether the file has the same inode and encoding, and a line ends at the committed length."""
        try:
            with files.open_bytes(self.path, "rb") as file:
                same = files.get_identity(os.fstat(file.fileno())) == (committed.device, committed.inode)
                return same and ends_a_line(file, committed.length) and not is_resaved(file, committed)
        except FileNotFoundError:
            return False

    def _await_editor(self) -> None:
        """Wait until the file stops changing. During a save it may be empty or missing, as if rotated."""
        if not self._quiet:
            return
        for _round in range(_QUIET_ROUNDS):
            before = self._read_signature()
            time.sleep(self._quiet)
            if self._read_signature() == before:
                return

    def _read_signature(self) -> tuple[int, int, int] | None:
        try:
            stat = self.path.lstat()
        except FileNotFoundError:
            return None
        return stat.st_ino, stat.st_size, stat.st_mtime_ns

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
            renamed = self.path.rename(next(name for name in names if not lexists(name)))
            files.open_bytes(self.path, "ab").close()
            log.warning(
                "file=%s changed=saved as %s, damaged or too large to convert kept_in=%s", self.path, codec, renamed
            )

    def _rewrite(self, size: int) -> None:
        """Atomically replace the file with its converted text. Raises OSError or UnreadableText."""
        temporary = self.path.with_name(f"{self.path.name}.new")
        before = self._read_signature()
        temporary.unlink(missing_ok=True)
        try:
            with files.open_bytes(self.path, "rb") as file, files.open_bytes(temporary, "xb") as copy:
                copy.writelines(convert_to_utf8(file, self.path, size))
                copy.flush()
                os.fsync(copy.fileno())
            shutil.copymode(self.path, temporary)
            if before is None or before[1] != size or self._read_signature() != before:
                raise self._make_interference_error()
            files.rename_over(temporary, self.path)
        finally:
            temporary.unlink(missing_ok=True)

    def _begin(self) -> Committed:
        """Treat the existing content as foreign, and start our lines after it, on a new line."""
        with files.open_bytes(self.path, "ab") as file:
            stat = os.fstat(file.fileno())
            size = stat.st_size
            if size and not self._ends_a_line(size):
                size += file.write(b"\n")
        return Committed(*files.get_identity(stat), size, size, 0)

    def _resume(self, committed: Committed) -> Committed:
        """Resume at the end of the file, which is either an edited copy of ours or a different file."""
        self._remove_uncommitted(committed.length)
        if not self._is_examined and self._has_tail_of_own_lines(committed):
            self._truncate(committed.length)
        with files.open_bytes(self.path, "rb+") as file:
            committed = relocate_mark(file, committed)
            if file.seek(0, os.SEEK_END) > committed.length and ends_a_line(file, committed.length):
                file.seek(committed.length)
                tail = file.read(MIB)
                if len(tail) < MIB and is_blank(tail):
                    file.truncate(committed.length)
        begun = self._begin()
        if not committed.lines or not self._has_our_lines():
            log.warning("file=%s changed=deleted, rotated or replaced: going on in the new one", self.path)
            return begun
        log.warning("file=%s changed=edited: left as it is, going on after its end", self.path)
        return begun._replace(base=min(committed.base, begun.base), lines=committed.lines)

    def _remove_uncommitted(self, offset: int) -> None:
        """Remove an uncommitted block, whose messages will be redelivered.

        The block follows the committed text if the file was moved or copied, or is at the start if the file was
        emptied.
        """
        with suppress(FileNotFoundError):
            record = self._read_block()
            block = record[BLOCK_HEADER.size :]
            with files.open_bytes(self.path, "rb+") as file:
                is_whole_file = file.read(len(block) + 1) == block and len(block) != offset  # not the committed text
                file.seek(offset)
                tail = file.read(len(block) + MIB)
                if not is_blank(tail) and not file.read(1) and is_pending_block(tail, offset, record):
                    file.truncate(offset)
                elif is_whole_file and record.startswith(BLOCK_HEADER.pack(offset)):  # otherwise it was committed
                    file.truncate(0)

    def _has_tail_of_own_lines(self, committed: Committed) -> bool:
        """Return whether the committed lines are in place, and only lines of this file's form follow them.

        A power cut leaves such a tail, and can take its side file. The restart can also renumber the file's device.
        """
        with files.open_bytes(self.path, "rb") as file:
            if not ends_a_line(file, committed.length):
                return False
            file.seek(committed.length)
            tail = file.read(_LONGEST_BLOCK)
            return bool(tail) and not file.read(1) and is_cut_block(tail, self.path.name)

    def _has_our_lines(self) -> bool:
        with files.open_bytes(self.path, "rb") as file:
            return has_checks(file, self.path.name)

    def _ends_a_line(self, length: int) -> bool:
        with files.open_bytes(self.path, "rb") as file:
            return ends_a_line(file, length)

    def _make_interference_error(self) -> OSError:
        return OSError(errno.EAGAIN, "alguien ha cambiado el archivo en este momento", str(self.path))

    def _truncate(self, length: int) -> None:
        if files.stat_regular(self.path).st_size <= length:
            return
        with files.open_bytes(self.path, "rb+") as file:
            if not self._is_pending_block(file, length):
                file.seek(length)
                is_own = not self._is_examined and is_cut_block(file.read(_LONGEST_BLOCK), self.path.name)
                file.seek(length)
                aside = self._set_aside(file)
                log.warning("file=%s foreign_bytes=%d kept_in=%s", self.path, file.tell() - length, aside)
                if not is_own:
                    _announce_foreign_text(self.path.name)
            file.truncate(length)
            os.fsync(file.fileno())

    def _is_pending_block(self, file: BinaryIO, offset: int) -> bool:
        """Return whether the file from offset `offset` holds only the uncommitted block or line endings."""
        record = b""
        with suppress(FileNotFoundError):
            record = self._read_block()
        file.seek(offset)
        tail = file.read(len(record) + MIB)
        return not file.read(1) and (is_blank(tail) or is_pending_block(tail, offset, record))

    def _read_block(self) -> bytes:
        try:
            return files.read_bytes(self._block, files.GROWING_LIMIT)
        except TooLarge as exc:  # after an OSError, the messages wait in their queue
            raise OSError(errno.EFBIG, exc.cause, str(self._block)) from exc

    def _set_aside(self, source: BinaryIO) -> Path:
        """Copy foreign bytes to a new file and return its path. A failed copy is deleted."""
        for number in itertools.count(1):
            aside = self.path.with_name(f"{self.path.name}.ajeno-{number}")
            try:
                file = files.open_bytes(aside, "xb")
            except FileExistsError:
                continue
            try:
                with file:
                    shutil.copyfileobj(source, file)
                    files.sync_file(file)
                files.sync_directory(aside.parent)
            except BaseException:
                aside.unlink()
                raise
            break
        return aside


@cache  # a task that writes there does so for every check
def _announce_foreign_text(name: str) -> None:
    with use_session_language(), suppress(OSError, ValueError):  # a closed terminal must not fail the write
        text = _(
            "Aviso: solo el log manager escribe en {name}, y aparta lo demás a {name}.ajeno-N. "
            "Use otro archivo para sus líneas, o la tarea write_log de docs/es/extending.md.",
            name=name,
        )
        print(text)  # noqa: T201 the terminal of `up` shows stdout
