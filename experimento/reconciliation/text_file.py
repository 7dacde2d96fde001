"""Read one of the log manager's text files while it is being written, separating committed from foreign bytes."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

import numpy as np

from comun import files
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.inputs.text_reader import LINE_LIMIT, MIB, UnreadableText
from comun.ledger_format import Committed, ends_a_line, is_on_its_way
from comun.resaved import converted, has_checks, is_blank, is_resaved, relocated
from experimento.reconciliation.log_lines import Bytes
from experimento.runs.trails import LedgerUnreadable

PIECE = 4 << 20  # bytes per read: bounds memory use and suits the CPU cache
# Foreign text is held in memory to be reported, so a file with more than this is refused.
FOREIGN_BYTES, FOREIGN_LINES = 256 * MIB, 1_000_000
_WIDEST = 8  # maximum growth of one byte when re-saved: LF to CRLF in UTF-32


def too_foreign(name: object) -> LedgerUnreadable:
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
        self._path, self._kind, self._stack = path, kind or path.name, stack
        self.name, self._side = path.name, path.with_name(f"{path.name}.block")
        try:
            self._file: BinaryIO | None = stack.enter_context(files.open_bytes(path, "rb"))
        except FileNotFoundError:
            self._file = None
        except OSError as exc:
            raise LedgerUnreadable(_("No se puede leer {what}.", what=files.in_words(exc))) from exc
        self._original = self._file  # `_file` becomes a converted copy if an editor saved it in another format
        self.mark, self._size, self._foreign, self._is_another = Committed(), 0, 0, False
        self._is_resaved = False
        self.count = 0  # lines that `lines` has yielded
        self.is_gone = False  # rotated or deleted without the log manager noticing yet

    def hold_against(self, mark: Committed) -> tuple[object, ...]:
        """Compare the file with the ledger's mark. Return a description of any anomaly, or an empty tuple.

        An anomaly caused by a concurrent rotation or append will differ on the next attempt.
        """
        self.mark = mark
        if self._file is None:
            self._is_another = mark.length > 0
            self.is_gone = mark.lines > 0
            return ("away",) if self._is_another else ()
        stat = os.fstat(self._file.fileno())
        self._size = stat.st_size
        self._is_another = files.identity(stat) != (mark.device, mark.inode) and mark != Committed()
        self._is_resaved = is_resaved(self._file, mark)
        is_as_left = not self._is_another and not self._is_resaved and ends_a_line(self._file, mark.length)
        self.is_gone = mark.lines > 0 and not is_as_left and not has_checks(self._file, self._kind)
        self._foreign = self._foreign_bytes(self._size)
        is_odd = self._is_another or self._foreign or self._size < mark.length
        return (files.identity(stat), self._size, mark) if is_odd else ()

    def prepare(self) -> None:
        """Undo a re-save, in a temporary copy, and locate the committed lines. Call it before reading lines."""
        if self._file is None:
            return
        size = self._size
        if self._is_resaved:
            if size > _WIDEST * self.mark.length + FOREIGN_BYTES:
                raise too_foreign(self._path)
            self._file = self._converted(self._file, min(size, self.mark.length + self._foreign))
            size = self._file.tell()
        mark = self.mark
        if self._is_resaved or size < mark.length or self._foreign:
            self.mark = relocated(self._file, mark)
        if self._is_resaved or self.mark != mark:
            self._foreign = self._foreign_bytes(size)
        if self._foreign > FOREIGN_BYTES:
            raise too_foreign(self._path)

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
        return 1 + sum(int((data == ord("\n")).sum()) for data in self._pieces(0, self.mark.base))

    def lines(self) -> Iterator[Bytes]:
        """Yield chunks of complete lines: committed and foreign text, but not a batch that awaits its commit."""
        rest = b""
        for piece in self._pieces(self.mark.base, self.mark.length + self._foreign):
            data = rest + piece.tobytes()
            cut = data.rfind(b"\n") + 1
            rest = data[cut:]
            self.count += data.count(b"\n")
            if self.count > self.mark.lines + FOREIGN_LINES:
                raise too_foreign(self._path)
            if len(rest) > LINE_LIMIT:
                too_long = _("{name} tiene una línea de más de {size} MiB.", name=self._path, size=LINE_LIMIT // MIB)
                raise LedgerUnreadable(too_long)
            yield np.frombuffer(data[:cut], dtype=np.uint8)
        if rest:
            self.count += 1
            yield np.frombuffer(rest + b"\n", dtype=np.uint8)

    def _pieces(self, start: int, end: int) -> Iterator[Bytes]:
        if self._file is not None:
            self._file.seek(start)
            while (left := end - self._file.tell()) > 0 and (data := self._file.read(min(left, PIECE))):
                yield np.frombuffer(data, dtype=np.uint8)

    def _converted(self, file: BinaryIO, size: int) -> BinaryIO:
        try:
            copy = self._stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 the stack closes it
            room = self.mark.length + FOREIGN_BYTES
            for data in converted(file, self._path, size):
                room -= copy.write(data)
                if room < 0:
                    raise too_foreign(self._path)
            copy.flush()
        except UnreadableText as exc:
            raise LedgerUnreadable(_("No se puede leer {what}.", what=exc)) from exc
        except OSError as exc:
            what = f"{self._path}: {files.in_words(exc)}"
            raise LedgerUnreadable(_("No se puede leer {what}.", what=what)) from exc
        return copy

    def _foreign_bytes(self, size: int) -> int:
        """Count the bytes after the committed length, unless they are the uncommitted batch or only line endings."""
        extra = size - self.mark.length
        if extra <= 0 or self._file is None:
            return 0
        kept = b""
        with suppress(OSError):
            kept = files.read_bytes(self._side)
        if extra > len(kept) + MIB or not ends_a_line(self._file, self.mark.length):
            return extra
        self._file.seek(self.mark.length)
        tail = self._file.read(extra)
        return 0 if is_blank(tail) or is_on_its_way(tail, self.mark.length, kept) else extra
