"""Read the log manager's text files across their rotations, separating committed from foreign bytes."""

import os
import sqlite3
import tempfile
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

import numpy as np

from comun import files
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.inputs.text_reader import LINE_LIMIT, MIB, UnreadableText
from comun.ledger_format import Committed, ends_a_line, has_rotated, is_pending_block, name_rotated_file
from comun.reasons import describe_error
from comun.resaved import convert_to_utf8, has_checks, is_blank, is_resaved, relocate_mark
from experimento.reconciliation.log_lines import Bytes
from experimento.runs.trails import LedgerUnreadable

READ_SIZE = 4 << 20  # bytes per read: bounds memory use and suits the CPU cache
# Foreign text is held in memory to be reported, so a file with more than this is refused.
FOREIGN_BYTES = 256 * MIB
FOREIGN_LINES = 1_000_000
_MAX_GROWTH = 8  # maximum growth of one byte when re-saved: LF to CRLF in UTF-32


def make_foreign_text_error(name: object) -> LedgerUnreadable:
    """Return the error for a file beyond FOREIGN_BYTES or FOREIGN_LINES."""
    return LedgerUnreadable(
        _(
            "{name} tiene más de {size} MiB o de {lines} líneas que el log manager no escribió, y no se compara. "
            "Quite ese texto o cambie el nombre del archivo.",
            name=name,
            size=FOREIGN_BYTES // MIB,
            lines=count(FOREIGN_LINES),
        )
    )


class TextFile:
    """An open text file, to be compared with a ledger `mark` read afterwards. Raises LedgerUnreadable."""

    def __init__(self, path: Path, stack: ExitStack, kind: str = "") -> None:
        """For a rotated file, `kind` is its original name."""
        self._path = path
        self._kind = kind or path.name
        self._stack = stack
        self.name = path.name
        self._block_path = path.with_name(f"{path.name}.block")
        try:
            self._file: BinaryIO | None = stack.enter_context(files.open_bytes(path, "rb"))
        except FileNotFoundError:
            self._file = None
        except OSError as exc:
            raise LedgerUnreadable(_("No se puede leer {what}.", what=describe_error(exc))) from exc
        self._original = self._file  # `_file` becomes a converted copy if an editor saved it in another format
        self.mark = Committed()
        self._size = 0
        self._foreign = 0
        self._is_replaced = False
        self._is_resaved = False
        self.count = 0  # lines that `lines` has yielded
        self.is_gone = False  # rotated or deleted without the log manager noticing yet

    def hold_against(self, mark: Committed) -> tuple[object, ...]:
        """Compare the file with the ledger's mark. Return a description of any anomaly, or an empty tuple.

        An anomaly caused by a concurrent rotation or append will differ on the next attempt.
        """
        self.mark = mark
        if self._file is None:
            self._is_replaced = mark.length > 0
            self.is_gone = mark.lines > 0
            return ("away",) if self._is_replaced else ()
        stat = os.fstat(self._file.fileno())
        self._size = stat.st_size
        self._is_replaced = files.get_identity(stat) != (mark.device, mark.inode) and mark != Committed()
        self._is_resaved = is_resaved(self._file, mark)
        is_unchanged = not self._is_replaced and not self._is_resaved and ends_a_line(self._file, mark.length)
        self.is_gone = mark.lines > 0 and not is_unchanged and not has_checks(self._file, self._kind)
        self._foreign = self._count_foreign_bytes(self._size)
        is_anomalous = self._is_replaced or self._foreign or self._size < mark.length
        return (files.get_identity(stat), self._size, mark) if is_anomalous else ()

    def prepare(self) -> None:
        """Undo a re-save, in a temporary copy, and locate the committed lines. Call it before reading lines."""
        if self._file is None:
            return
        size = self._size
        if self._is_resaved:
            if size > _MAX_GROWTH * self.mark.length + FOREIGN_BYTES:
                raise make_foreign_text_error(self._path)
            self._file = self._convert_to_copy(self._file, min(size, self.mark.length + self._foreign))
            size = self._file.tell()
        mark = self.mark
        if self._is_resaved or size < mark.length or self._foreign:
            self.mark = relocate_mark(self._file, mark)
        if self._is_resaved or self.mark != mark:
            self._foreign = self._count_foreign_bytes(size)
        if self._foreign > FOREIGN_BYTES:
            raise make_foreign_text_error(self._path)

    def has_shrunk(self) -> bool:
        """Return whether the file was truncated since `hold_against`."""
        return self._original is not None and os.fstat(self._original.fileno()).st_size < self._size

    @property
    def note(self) -> str:
        """A note for the user about this file, or an empty string."""
        if self.is_gone:
            return ngettext(
                "{name} fue rotado o borrado: su línea cuenta como archivada.",
                "{name} fue rotado o borrado: sus {n} líneas cuentan como archivadas.",
                self.mark.lines,
                name=self.name,
                n=count(self.mark.lines),
            )
        if self._foreign:
            return ngettext(
                "{name} tiene {n} byte más de los que el log manager dio por escritos.",
                "{name} tiene {n} bytes más de los que el log manager dio por escritos.",
                self._foreign,
                name=self.name,
                n=count(self._foreign),
            )
        return ""

    def first_number(self) -> int:
        """Return the one-based number of the first line that the log manager wrote."""
        return 1 + sum(int((data == ord("\n")).sum()) for data in self._read_pieces(0, self.mark.base))

    def lines(self) -> Iterator[Bytes]:
        """Yield chunks of complete lines: committed and foreign text, but not a batch that awaits its commit."""
        rest = b""
        for piece in self._read_pieces(self.mark.base, self.mark.length + self._foreign):
            data = rest + piece.tobytes()
            cut = data.rfind(b"\n") + 1
            rest = data[cut:]
            self.count += data.count(b"\n")
            if self.count > self.mark.lines + FOREIGN_LINES:
                raise make_foreign_text_error(self._path)
            if len(rest) > LINE_LIMIT:
                too_long = _("{name} tiene una línea de más de {size} MiB.", name=self._path, size=LINE_LIMIT // MIB)
                raise LedgerUnreadable(too_long)
            yield np.frombuffer(data[:cut], dtype=np.uint8)
        if rest:
            self.count += 1
            yield np.frombuffer(rest + b"\n", dtype=np.uint8)

    def _read_pieces(self, start: int, end: int) -> Iterator[Bytes]:
        if self._file is not None:
            self._file.seek(start)
            while (remaining := end - self._file.tell()) > 0 and (data := self._file.read(min(remaining, READ_SIZE))):
                yield np.frombuffer(data, dtype=np.uint8)

    def _convert_to_copy(self, file: BinaryIO, size: int) -> BinaryIO:
        try:
            copy = self._stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 the stack closes it
            free_bytes = self.mark.length + FOREIGN_BYTES
            for data in convert_to_utf8(file, self._path, size):
                free_bytes -= copy.write(data)
                if free_bytes < 0:
                    raise make_foreign_text_error(self._path)
            copy.flush()
        except UnreadableText as exc:
            raise LedgerUnreadable(_("No se puede leer {what}.", what=exc)) from exc
        except OSError as exc:
            reason = f"{self._path}: {describe_error(exc)}"
            raise LedgerUnreadable(_("No se puede leer {what}.", what=reason)) from exc
        return copy

    def _count_foreign_bytes(self, size: int) -> int:
        """Count the bytes after the committed length, unless they are the uncommitted batch or only line endings."""
        extra = size - self.mark.length
        if extra <= 0 or self._file is None:
            return 0
        pending_block = b""
        with suppress(OSError):
            pending_block = files.read_bytes(self._block_path, files.GROWING_LIMIT)
        if extra > len(pending_block) + MIB or not ends_a_line(self._file, self.mark.length):
            return extra
        self._file.seek(self.mark.length)
        tail = self._file.read(extra)
        return 0 if is_blank(tail) or is_pending_block(tail, self.mark.length, pending_block) else extra


class Generations:
    """The lines of a text file across its rotations.

    Call `present.hold_against` with the mark from `db` first. The attributes are complete once `pieces` is exhausted.
    """

    def __init__(self, directory: Path, present: TextFile, db: sqlite3.Connection, generation: int) -> None:
        self._directory = directory
        self._present = present
        self._generation = generation
        query = "SELECT generation, number, base, length, lines FROM rotated WHERE name = ? AND compared ORDER BY 1"
        self._rotated = db.execute(query, (present.name,)).fetchall() if has_rotated(db) else []
        self.offsets: dict[int, int] = {}  # generation that was read → committed lines in those before it
        self.written = 0  # committed lines in all of them
        self.notes: list[str] = []
        self._starts: list[int] = []  # index of each file's first line in the sequence
        self._origins: list[tuple[str, int]] = []  # its name (empty for the present file), and that line's number
        self._count = 0

    def pieces(self) -> Iterator[Bytes]:
        """Yield whole lines. A rotated file that was deleted is skipped: its lines count as archived."""
        for generation, number, *extent in self._rotated:
            # During a rotation the current generation is already registered, and may have either name.
            if generation == self._generation and not self._present.is_gone:
                continue
            with ExitStack() as stack:
                file = TextFile(
                    self._directory / name_rotated_file(self._present.name, number), stack, self._present.name
                )
                file.hold_against(Committed(0, 0, *extent))
                if not file.is_gone:
                    yield from self._read_generation(file, generation, file.name)
        if not self._present.is_gone:
            yield from self._read_generation(self._present, self._generation, "")
        elif self._generation not in self.offsets:
            self.notes.append(self._present.note)

    def place(self, index: int) -> str:
        """Return the line number that an editor shows for a line of the sequence, with the name of a rotated file."""
        file = max(bisect_right(self._starts, index) - 1, 0)
        name, first = self._origins[file]
        number = first + index - self._starts[file]
        return f"{number} ({name})" if name else str(number)

    def _read_generation(self, file: TextFile, generation: int, name: str) -> Iterator[Bytes]:
        file.prepare()
        self.offsets[generation] = self.written
        self.written += file.mark.lines
        self._starts.append(self._count)
        self._origins.append((name, file.first_number()))
        yield from file.lines()
        self._count += file.count
        self.notes.append(file.note)
