"""Find the error of a process that failed to start, wherever its `start` command sends the output."""

import os
import re
import tempfile
import weakref
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import psutil

from comun import files
from comun.i18n.language import _
from comun.secrets import mask
from comun.text import clean
from experimento.output.error_masking import mask_output
from experimento.processes.instance import Instance
from experimento.processes.local import LocalInstance
from experimento.system.commands import list_output_files

_TAIL = 65_536  # bytes of each output that are searched
_MARK = 256  # bytes at the end of a log, which show later whether it was appended to or written anew
_MAX_ERROR = 400  # characters
_STDOUT_AND_STDERR = (1, 2)
# The line after a traceback's frames. gunicorn adds a traceback of its own, which only says that a worker failed.
_EXCEPTION = re.compile(r'^  File ".*\n(?:    .*\n)*(?!gunicorn\.errors\.HaltServer)(\S.*)', re.MULTILINE)
_ERROR_LINE = re.compile(r"^(?:error|fatal): .*\S", re.MULTILINE | re.IGNORECASE)
_SYNTAX_ERROR = re.compile(r'^  File "(.*)", line (\d+)\n(?:    .*\n)*(?:Syntax|Indentation|Tab)Error.*', re.MULTILINE)


def find_logs(instance: Instance) -> list[Path]:
    """Return the files that a running instance logs to, and those to which its `start` command redirects."""
    logs = [instance.system.folder / name for name in list_output_files(instance.process.start)]
    members = instance.tree if isinstance(instance, LocalInstance) else ()
    for member in members:
        with suppress(psutil.Error, OSError):
            for file in member.open_files():
                if file.fd in _STDOUT_AND_STDERR or file.path.endswith(".log"):
                    logs.append(Path(file.path))
    return list(dict.fromkeys(logs))


class StartOutput:
    """What a command writes from now on, to `stream` or to some logs."""

    def __init__(self, logs: Iterable[Path], command: str = "", folder: Path | None = None) -> None:
        self._command = command
        self._folder = folder
        self.stream = tempfile.TemporaryFile("a+b")  # noqa: SIM115 - it lives as long as this object
        weakref.finalize(self, self.stream.close)
        self._old_endings = {log: _read_ending(log) for log in logs}

    def read_error(self) -> str:
        """Return the last exception or error, or else the last line, without secrets; empty if nothing was written."""
        size = self.stream.seek(0, os.SEEK_END)
        self.stream.seek(max(0, size - _TAIL))
        outputs = [*map(self._read_addition, self._old_endings), self.stream.read()]
        text = mask(b"\n".join(outputs).decode(errors="replace"))
        text = _SYNTAX_ERROR.sub(r"\g<0> (\1:\2)", text)  # its message does not say where it is
        lines = _EXCEPTION.findall(text) or _ERROR_LINE.findall(text) or text.strip().splitlines()
        error = mask_output("".join(lines[-1:]), self._command, self._folder, whole_output=text)
        return clean(error, _MAX_ERROR)

    def describe(self) -> str:
        """Quote the error and name the logs, or else say how to see the error."""
        sentences = []
        if error := self.read_error():
            sentences.append(_("Su último error o mensaje: {error}.", error=error.removesuffix(".")))
        if logs := dict.fromkeys(str(log.resolve()) for log in self._old_endings if self._read_addition(log)):
            sentences.append(_("Su registro: {logs}.", logs=", ".join(logs)))
        return " ".join(sentences) or _("Para ver su error, ejecute su «start» a mano.")

    def _read_addition(self, log: Path) -> bytes:
        old_size, old_ending = self._old_endings[log]
        size, ending = _read_ending(log)
        boundary = max(0, len(ending) - (size - old_size))
        is_appended = size >= old_size and ending[:boundary].endswith(old_ending[-_MARK:])
        return ending[boundary:] if is_appended else ending


def _read_ending(log: Path) -> tuple[int, bytes]:
    """Return a file's size and its last bytes. A device or a missing file counts as empty."""
    with suppress(OSError):
        if log.is_file():
            with files.open_bytes(log.resolve(), "rb") as file:
                size = file.seek(0, os.SEEK_END)
                file.seek(max(0, size - _TAIL))
                return size, file.read(min(size, _TAIL))
    return 0, b""
