"""Follow a monitor's log, in a file or in the output of a command, and match its lines."""

import codecs
import os
import re
import stat
from pathlib import Path
from typing import BinaryIO

from comun.i18n.language import _
from comun.inputs.text_reader import MIB, finish_lines, make_decoder
from comun.reasons import describe_error
from comun.secrets import mask
from comun.shell import end_command, start_command
from experimento.faults.observers import CERTAIN, SHOWN, Reading, ReportedState
from experimento.faults.observers.streams import open_shared, read_available
from experimento.system.file import shell

_HISTORY = MIB  # bytes of an existing log that are read for the monitor's initial state
_CHUNK = 4 * MIB  # bytes read in one poll
_LONGEST = MIB  # characters of a line that are matched
_FINGERPRINT = 256  # bytes before the read position that must stay the same
_NOISE = re.compile(r"\x1b\[[0-9;]*[A-Za-z]|[\0\ufeff]")  # colours, the holes that truncation leaves, byte order marks
_ENDING = re.compile(r"\r\n?|\n")


class StatePatterns:
    """The regular expressions for a component's "down" and "up" lines. A line that matches both means down."""

    def __init__(self, down: str, up: str = "") -> None:
        self._down = re.compile(down)
        self._up = re.compile(up) if up else None
        self.shows_up = bool(up)

    def match(self, line: str) -> Reading:
        excerpt = mask(line, end=SHOWN)
        if self._down.search(line):
            return Reading(ReportedState.DOWN, excerpt)
        if self._up and self._up.search(line):
            return Reading(ReportedState.UP, excerpt, CERTAIN)
        return Reading(ReportedState.OTHER, excerpt)


class UnfinishedLine(str):
    """A line without its ending. If it grows, it is returned again."""

    __slots__ = ()


class LogDecoder:
    """Split a growing byte stream into lines, in the encodings of `text_reader`."""

    def __init__(self, head: bytes = b"") -> None:
        """`head` is the start of the stream, if the first bytes that are fed come from its middle."""
        self._head = head
        self._unfed = b""
        self._rest = ""
        self._decoder: codecs.IncrementalDecoder | None = None
        self._returned = ""  # the unfinished line, if it has been returned

    def feed(self, data: bytes) -> list[str]:
        """Return the lines that `data` completes, without blank ones.

        A line without an ending is returned once it stops growing, which empty `data` shows.
        """
        is_idle = not data
        if self._decoder is None:
            self._unfed += data
            if not self._unfed or (len(self._head + self._unfed) < 4 and not is_idle and not data.endswith(b"\n")):
                return []  # too short to show a byte order mark
            self._decoder = make_decoder(self._head or self._unfed)
            data = self._unfed
        *lines, rest = _ENDING.split(self._rest + self._decoder.decode(data))
        self._rest = rest.lstrip("\0")[:_LONGEST]
        if lines:
            lines = lines[lines[0] == self._returned :]
            self._returned = ""
        ends_unfinished = is_idle and self._rest != self._returned
        if ends_unfinished:
            lines.append(self._rest)
            self._returned = self._rest
        lines = [_NOISE.sub("", finish_lines(line))[:_LONGEST] for line in lines]
        if ends_unfinished:
            lines[-1] = UnfinishedLine(lines[-1])
        return [line for line in lines if line.strip()]


class _OpenLog:
    """An open log file and the position up to which it has been read."""

    def __init__(self, path: Path, history: int | None) -> None:
        """Start `history` bytes before the end, or at the start for None. Raises OSError."""
        if not stat.S_ISREG(path.stat().st_mode):  # opening a pipe would block
            raise OSError(0, _("no es un archivo normal"), str(path))
        self.file: BinaryIO = open_shared(path)
        self.status = os.fstat(self.file.fileno())
        self._position = 0 if history is None else max(0, self.status.st_size - history) // 4 * 4  # whole characters
        self._lines = LogDecoder(self.file.read(_FINGERPRINT) if self._position else b"")
        self._tail = b""

    def new_lines(self) -> list[str]:
        """Raises OSError."""
        self.file.seek(self._position - len(self._tail))
        data = self.file.read(len(self._tail) + _CHUNK)
        if not data.startswith(self._tail):  # truncated, and perhaps already longer than before
            self._position = 0
            self._lines = LogDecoder()
            self._tail = b""
            return self.new_lines()
        new_data = data[len(self._tail) :]
        self._position += len(new_data)
        self._tail = data[-_FINGERPRINT:]
        return self._lines.feed(new_data)


class MonitorLogFile:
    """A log file that may be missing, rotated or truncated."""

    def __init__(self, path: Path, patterns: StatePatterns, name: str = "") -> None:
        self.name = mask(name or str(path))
        self.shows_up = patterns.shows_up
        self._path = path
        self._patterns = patterns
        self._logs: list[_OpenLog] = []  # the current file last; a writer may still append to the one before it

    def read(self) -> list[Reading]:
        lines: list[str] = []
        errors = []
        try:
            if not self._logs or not os.path.samestat(self._path.stat(), self._logs[-1].status):
                self._logs.append(_OpenLog(self._path, None if self._logs else _HISTORY))
        except OSError as exc:
            errors = [Reading(ReportedState.UNREADABLE, describe_error(exc))]
        try:
            for log in self._logs:
                lines += log.new_lines()
        except OSError as exc:
            errors = [Reading(ReportedState.UNREADABLE, describe_error(exc))]
        if len(self._logs) > 2:
            self._logs.pop(0).file.close()
        return [*map(self._patterns.match, lines), *errors]

    def close(self) -> None:
        while self._logs:
            self._logs.pop().file.close()


class LogCommand:
    """The output of a shell command that follows a log."""

    def __init__(self, command: str, folder: Path, patterns: StatePatterns) -> None:
        """Start the command. Raises OSError."""
        self.name = mask(shell.get_program_name(command))
        self.shows_up = patterns.shows_up
        self._patterns = patterns
        self._lines = LogDecoder()
        self._last = ""
        self._output, writer = os.pipe()
        try:
            self._process = start_command(command, folder, stdout=writer, stderr=writer)
        finally:
            os.close(writer)

    def read(self) -> list[Reading]:
        code = self._process.poll()
        data = b""
        while len(data) < _CHUNK and (chunk := read_available(self._output, _CHUNK)):
            data += chunk
        readings = [self._patterns.match(line) for line in self._lines.feed(data)]
        self._last = readings[-1].text if readings else self._last
        if code is None:
            return readings
        why = _("«{program}» terminó con el código {code}", program=self.name, code=code)
        return [*readings, Reading(ReportedState.UNREADABLE, f"{why}: {self._last}" if self._last else why)]

    def close(self) -> None:
        end_command(self._process)
        os.close(self._output)
