"""Read a shell command's output: as it comes if the command keeps running, or again and again if it ends."""

import re
import subprocess
import threading
import time
from collections import deque
from contextlib import closing, suppress
from pathlib import Path
from queue import Empty, Full, Queue
from typing import IO

from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import N_, _, joined
from comun.inputs.text_reader import LIST_LIMIT, MIB, TooLarge
from comun.reasons import describe_error
from comun.shell import end_command, start_command
from comun.text import clean
from experimento.output.error_masking import mask_output
from experimento.sources import Backlog, Clock, Reading
from experimento.sources.lines import LineSplitter, strip_colours
from experimento.sources.polling import Listing

TIMEOUT = 60.0  # seconds for the whole output of a command that ends
_REPLAY = 2.0  # seconds in which a command may print old lines, as `tail -f` does
_SILENT_WAIT = 5.0  # seconds that a command which has printed nothing gets to end
_MOST_EARLIER = 100_000  # of those lines that are kept
_BLOCK = 1 << 16  # bytes of one read from a pipe
_MOST_BLOCKS = 4_096  # that wait to be taken; after that the command waits
_PAUSE = 0.005  # seconds
# Also `--tail` and `-Tail`.
_TAIL = re.compile(r"\btail\b(?:(?: +-[fq]+)?[ =]+(?:-[fq]*n|--lines|-)?[ =]*(?P<lines>\d+))?", re.IGNORECASE)
_TAIL_LINES = 10  # by default
_GREP = re.compile(r"\b(?:[efz]?grep|findstr)\b")
# As the usual tools and databases say it, in English and in Spanish.
_NOT_THERE = re.compile(
    r"no such (file|table)|(does not|doesn't|no) exist|cannot find (the )?(file|path)|no puede encontrar", re.IGNORECASE
)
# `docker logs` prints a Celery worker's lines there.
ONLY_STDERR = N_("solo escribe en stderr; si sus líneas salen por ahí, añada 2>&1 a la orden, antes de cualquier «|»")


class MissingInput(ConfigurationError):
    """Raised when a command prints nothing and fails because a file or a table does not exist."""


class _Pipe:
    """Reads a pipe in a daemon thread: Windows cannot poll one, and an orphan of the command may hold it for ever."""

    def __init__(self, pipe: IO[bytes] | None) -> None:
        assert pipe is not None  # noqa: S101 narrows the type
        self.is_at_end = False  # every writer has closed it, and all has been taken
        self.is_abandoned = False
        self._blocks = Queue[bytes](_MOST_BLOCKS)
        threading.Thread(target=self._pump, args=(pipe,), daemon=True).start()

    def take(self, timeout: float = 0.0) -> bytes:
        """Return up to about 1 MiB, after waiting at most `timeout` seconds for the first bytes."""
        data = bytearray()
        with suppress(Empty):
            while len(data) < MIB and not self.is_at_end:
                block = self._blocks.get(timeout=0 if data else timeout)
                self.is_at_end = not block
                data += block
        return bytes(data)

    def _pump(self, pipe: IO[bytes]) -> None:
        with pipe:
            block = None
            while block != b"" and not self.is_abandoned:
                block = pipe.read(_BLOCK)
                self._put(block)

    def _put(self, block: bytes) -> None:
        while not self.is_abandoned:
            with suppress(Full):
                return self._blocks.put(block, timeout=1)
        return None


class _Process:
    """A running command. Its errors are part of its output, unless `keeps_errors_apart`."""

    def __init__(self, command: str, folder: Path | None, *, keeps_errors_apart: bool = False) -> None:
        """Raises ConfigurationError."""
        errors = subprocess.PIPE if keeps_errors_apart else subprocess.STDOUT
        try:
            self.popen = start_command(command, folder, stdout=subprocess.PIPE, stderr=errors, bufsize=0)
        except OSError as exc:
            raise ConfigurationError(describe_error(exc)) from exc
        self.output = _Pipe(self.popen.stdout)
        self.errors = _Pipe(self.popen.stderr) if keeps_errors_apart else self.output

    @property
    def has_ended(self) -> bool:
        """Whether it has exited, and has left nothing running that still prints."""
        return self.output.is_at_end and self.popen.poll() is not None

    def close(self) -> None:
        self.output.is_abandoned = self.errors.is_abandoned = True
        end_command(self.popen)


class EndingCommand:
    """A command that prints all its entries and exits with 0. It gets no input."""

    def __init__(
        self, command: str, folder: Path | None, name: str, *, lists_errors: bool, timeout: float = TIMEOUT
    ) -> None:
        """`name` stands for it in errors. With `lists_errors`, what it prints on stderr counts too."""
        self._command = command
        self._folder = folder
        self._name = name
        self._lists_errors = lists_errors
        self._timeout = timeout
        self._running = threading.Lock()
        self._is_closed = False
        self.prints_only_errors = False  # its latest run succeeded, and wrote to stderr alone

    def run(self) -> bytes:
        """Return its output. Raises ConfigurationError if it fails, and StoreUnavailable if it takes too long."""
        with self._running:
            process = _Process(self._command, self._folder, keeps_errors_apart=not self._lists_errors)
            with closing(process):
                return self._collect_output(process)

    def fetch(self) -> Listing:
        """Return its lines, for a `PolledSource`. Raises as `run` does."""
        lines, unfinished = LineSplitter().split(self.run(), is_last=True)
        tail = _TAIL.search(self._command)
        is_full = tail is not None and len(lines) + bool(unfinished) == int(tail["lines"] or _TAIL_LINES)
        return Listing(lines, unfinished, is_tail=tail is not None, is_full=is_full)

    def close(self) -> None:
        """End the run that another thread has under way."""
        self._is_closed = True
        with self._running:
            pass

    def _collect_output(self, process: _Process) -> bytes:
        deadline = time.monotonic() + self._timeout
        output = bytearray()
        errors = deque[bytes](maxlen=2)
        while not process.has_ended:
            if time.monotonic() > deadline or self._is_closed:
                raise StoreUnavailable(_("«{program}» no terminó en {n} s", program=self._name, n=round(self._timeout)))
            if process.output.is_at_end:
                time.sleep(_PAUSE / 5)
            output += process.output.take(_PAUSE)
            if len(output) > LIST_LIMIT:
                raise TooLarge(self._name, _("supera el límite de {size}", size=f"{LIST_LIMIT // MIB} MiB"))
            if not self._lists_errors and (block := process.errors.take()):
                errors.append(block)
        if code := process.popen.returncode:
            last_words = output[-_BLOCK:] if self._lists_errors else b"".join([*errors, process.errors.take(1)])
            lines, unfinished = LineSplitter().split(bytes(last_words), is_last=True)
            last_line = unfinished or "".join(lines[-1:])
            if output or not _has_found_nothing(self._command, code, last_line):
                is_missing = not output and any(map(_NOT_THERE.search, [*lines, unfinished]))
                why = _describe_exit(self._name, code, last_line, self._command, self._folder)
                if not (output or is_missing or self._lists_errors) and _has_found_nothing(self._command, code, ""):
                    why = joined(why, "; ", _(ONLY_STDERR))
                raise (MissingInput if is_missing else ConfigurationError)(why)
        self.prints_only_errors = not (output.strip() or self._lists_errors) and bool(errors or process.errors.take(1))
        return bytes(output)


class FollowedCommand:
    """The lines of a command that keeps printing. It is never restarted, since it may be the system itself."""

    def __init__(self, command: str, folder: Path, name: str, now: Clock) -> None:
        """Start the command. Raises ConfigurationError."""
        self._command = command
        self._folder = folder
        self._name = name
        self._now = now
        self._until = now()
        self._started = time.monotonic()
        self._lines = LineSplitter()
        self._last_line = ""
        self._earlier = deque[str](maxlen=_MOST_EARLIER)
        self._has_read_earlier = False
        self._earlier_line = self._lines.unfinished
        self._process = _Process(command, folder)

    @property
    def has_exited(self) -> bool:
        return self._process.popen.poll() is not None

    def is_listing(self) -> bool:
        """Return whether the command exits with 0 in its first moments, so that it has to be run for each reading."""
        self._collect_earlier()
        return self._process.has_ended and self._process.popen.returncode == 0

    def read_earlier(self) -> list[str]:
        """Return what it prints in its first moments, and until now."""
        self._collect_earlier()
        self._has_read_earlier = True
        self._earlier_line = self._lines.unfinished
        return [*self._earlier, *([self._earlier_line.text] if self._earlier_line else [])]

    def read(self) -> Reading:
        if not self._has_read_earlier:
            self.read_earlier()
        return self._read()

    def close(self) -> None:
        self._process.close()

    def _collect_earlier(self) -> None:
        """Raises Flood."""
        backlog = Backlog(self._name, self._now)
        while True:
            reading = self._read(_PAUSE)
            backlog.note(reading)
            self._earlier.extend(entry.text for entry in reading.entries)
            has_waited = time.monotonic() >= self._started + self._choose_wait()
            if self._process.has_ended or (has_waited and not reading.is_behind):
                return
            time.sleep(_PAUSE)

    def _choose_wait(self) -> float:
        return _REPLAY if self._last_line or self.has_exited else _SILENT_WAIT

    def _read(self, timeout: float = 0.0) -> Reading:
        started = self._now()
        code = self._process.popen.poll()
        data = self._process.output.take(_PAUSE if code is not None else timeout)
        entries = self._lines.feed(data, self._until, self._now())
        unfinished = self._lines.unfinished
        for line in [*entries[-1:], *([unfinished] if unfinished else [])]:
            self._last_line = line.text
        is_drained = len(data) < MIB
        if is_drained and code is None:
            self._until = started
        return Reading(
            self._until,
            [entry for entry in entries if entry is not self._earlier_line],
            unfinished=None if unfinished is self._earlier_line else unfinished,
            problem=self._explain_exit(code) if is_drained and code is not None else "",
            is_behind=not is_drained,
        )

    def _explain_exit(self, code: int) -> str:
        why = _describe_exit(self._name, code, self._last_line, self._command, self._folder)
        if _has_found_nothing(self._command, code, self._last_line):
            return joined(why, "; ", _("si solo es que aún no hay coincidencias, añádale «|| exit 0», o use «log»"))
        return why


def omits_history(command: str) -> bool:
    """Return whether a command asks for no earlier line, as `docker compose logs -f --tail 0` does."""
    tails = [*_TAIL.finditer(command)]
    return bool(tails) and all(tail["lines"] == "0" for tail in tails)


def _has_found_nothing(command: str, code: int, last_line: str) -> bool:
    """Return whether an exit is that of a `grep` without a match."""
    return code == 1 and not last_line and _GREP.search(command) is not None


def _describe_exit(name: str, code: int, last_line: str, command: str, folder: Path | None) -> str:
    why = _("«{program}» terminó con el código {code}", program=name, code=code)
    return f"{why}: {clean(mask_output(strip_colours(last_line[:_BLOCK]), command, folder))}" if last_line else why
