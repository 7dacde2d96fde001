"""Commands that print a log, for the real readers of `experimento.sources.command`, without processes or waits."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest


@dataclass(frozen=True)
class BadReading:
    """One run of a listing command that exits with 0, although it prints only part of its lines."""

    at: float  # it is the first run from this second on; a negative one comes before the experiment
    kept: tuple[float, float] = (0, 0)  # the part, as shares of the lines


class ListingCommand:
    """Like `show-logs | grep errs || exit 0`."""

    def __init__(self, path: Path, seconds: Callable[[], float], bad_reading: BadReading | None = None) -> None:
        self._path = path
        self._seconds = seconds
        self._bad_reading = bad_reading
        self._runs = 0

    def start(self) -> SimpleNamespace:
        lines = self._path.read_bytes().splitlines(keepends=True) if self._path.exists() else []
        self._runs += 1
        is_read = self._runs > 1  # the first run only shows that the command ends
        if is_read and self._bad_reading and self._seconds() >= self._bad_reading.at:
            first, last = (round(share * len(lines)) for share in self._bad_reading.kept)
            lines = lines[first:last]
            self._bad_reading = None
        output = SimpleNamespace(is_at_end=False)
        popen = SimpleNamespace(returncode=0, poll=lambda: 0)
        process = SimpleNamespace(popen=popen, output=output, has_ended=False, close=lambda: None)

        def take(_timeout: float = 0.0) -> bytes:
            data = b"" if process.has_ended else b"".join(lines)
            output.is_at_end = process.has_ended = True
            return data

        output.take = take
        return process


class FollowingCommand:
    """Like `docker logs -f`. It prints its history in equal parts, at these seconds, and only then follows the log."""

    def __init__(self, path: Path, seconds: Callable[[], float], history_times: tuple[float, ...] = ()) -> None:
        self._path = path
        self._seconds = seconds
        self._history_times = history_times
        self._history_size = 0
        self._printed = 0

    def start(self) -> SimpleNamespace:
        self._history_size = self._path.stat().st_size
        output = SimpleNamespace(take=self._take)
        popen = SimpleNamespace(poll=lambda: None)
        return SimpleNamespace(popen=popen, output=output, has_ended=False, close=lambda: None)

    def skip_history(self) -> None:
        """Behave as with `--tail 0`."""
        self._printed = self._path.stat().st_size
        self._history_times = ()

    def _take(self, _timeout: float = 0.0) -> bytes:
        parts = len(self._history_times)
        due = sum(time <= self._seconds() for time in self._history_times)
        with self._path.open("rb") as file:
            file.seek(self._printed)
            data = file.read() if due == parts else file.read(self._history_size * due // parts - self._printed)
        self._printed += len(data)
        return data


@contextmanager
def simulate_commands(commands: Mapping[str, ListingCommand | FollowingCommand]) -> Iterator[None]:
    """Run these in place of the shell commands of their keys, each in its reader's own thread."""
    clock = SimpleNamespace(monotonic=count().__next__, sleep=lambda _seconds: None)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("experimento.sources.command._Process", lambda text, _folder, **_options: commands[text].start())
        patch.setattr("experimento.sources.command.time", clock)
        patch.setattr("experimento.system.evidence.logs.BackgroundSource", lambda source, _now, _pause: source)
        yield
