"""A size-limited, owner-only log file for one process. Write errors are never fatal."""

from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

from comun import files
from comun.i18n.language import _
from comun.reasons import reason
from experimento.supervision.console.background_writer import BackgroundWriter

LINGER = 0.1  # seconds to batch lines, so the file is not reopened for each one (decision 0020)
LIMIT = 2_000_000  # bytes; at this size the file is rotated to `.1`, replacing the previous one


class LogFile:
    """Append complete lines to a file in the background. Lines that cannot be written are lost."""

    def __init__(
        self, path: Path, *, tell: Callable[[int], bytes], complain: Callable[[str], None], limit: int = LIMIT
    ) -> None:
        """`tell` formats the notice for a number of dropped lines. `complain` is called with write errors."""
        self.path = path
        self._report = tell
        self._complain = complain
        self._limit = limit
        self._outlet = BackgroundWriter(f"log-{path.stem}", self._append, linger=LINGER)

    def write(self, lines: bytes) -> None:
        """Queue complete lines for writing."""
        if lines:
            self._outlet.put(lines)

    def flush(self, seconds: float) -> None:
        self._outlet.flush(seconds)

    def _append(self, lines: bytes, dropped: int) -> None:
        if dropped:
            lines += self._report(dropped)
        if not lines:
            return
        try:
            with self._open() as file:
                file.write(lines)
        except OSError as exc:
            what = f"{self.path}: {reason(exc)}"  # the error for a full disk has no file name
            self._complain(_("No se puede escribir {what}. Se sigue sin esas líneas.", what=what))

    def _open(self) -> BinaryIO:
        """Open the file, rotating it if full. It is reopened for each write in case it was moved or deleted."""
        self.path.parent.mkdir(mode=files.OWN_DIRECTORY, exist_ok=True)
        file = files.open_bytes(self.path, "ab")
        if file.tell() < self._limit:
            return file
        file.close()
        files.rename_over(self.path, self.path.with_name(f"{self.path.name}.1"))
        return files.open_bytes(self.path, "ab")
