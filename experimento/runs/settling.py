"""Decide how long to wait for a load's work after its last request, and show the progress of that wait.

Every kind of evidence reports to one `SettleTimer` how much of this run's work it has. Times are in seconds.
"""

import json
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from types import TracebackType
from typing import NamedTuple

from rich.console import Console

from comun import files
from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.output.progress import ProgressBar

USUAL_WAIT = 60.0
LONGEST_WAIT = 600.0
_PROGRESS_FILE = "settling.json"  # in the run's folder, only during the wait
_WRITE_PERIOD = 1.0
_PAUSE_FACTOR = 2  # work has stopped once it pauses for this many times its longest pause so far


@dataclass(frozen=True, slots=True)
class SettleLimits:
    """The limits of the wait. It ends at once, whatever they are, when no work is pending."""

    usual: float  # for work that does not advance
    longest: float = 0.0  # for work that does; no more than `usual` makes the wait fixed
    quiet: float = 10.0  # a shorter pause never means that the work has stopped


class Gain(Enum):
    """The counts of this run's work whose rise shows that it advances."""

    EFFECTS = auto()  # in the witnesses
    NAMES = auto()  # ids that `[request.known_as]` has mapped
    STEPS = auto()  # finished tasks of the requests that are still under way
    ENDS = auto()  # requests that have ended, in any way


class SettleTimer:
    """Ends the wait at the usual limit, or later if the work still advances then."""

    def __init__(self, limits: SettleLimits, now: Callable[[], float] = time.monotonic) -> None:
        self.limits = limits
        self._now = now
        self._start = now()
        self._counts: dict[Gain, int] = {}
        self._last_gain: float | None = None
        self._longest_pause = 0.0  # between two gains

    @property
    def is_over(self) -> bool:
        return self._now() - self._start >= self._choose_length()

    @property
    def is_extended(self) -> bool:
        """Whether the wait has passed its usual limit because the work advances."""
        return self.limits.usual <= self._now() - self._start < self._choose_length()

    def note(self, kind: Gain, number: int) -> None:
        """Record a count. The first of its kind is no gain, since that work may have been done during the load."""
        if number > self._counts.get(kind, number):
            now = self._now()
            if self._last_gain is not None:
                self._longest_pause = max(self._longest_pause, now - self._last_gain)
            self._last_gain = now
        self._counts[kind] = number

    def _choose_length(self) -> float:
        """Allow for the work's own pace: a worker that ends a job every 20 s has not stopped after 15 s of silence."""
        limits = self.limits
        if self._last_gain is None:
            return limits.usual
        last_gain = self._last_gain - self._start
        pause = self._longest_pause or last_gain  # a single gain took the whole wait until then
        silence = max(limits.quiet, min(_PAUSE_FACTOR * pause, limits.usual))
        return max(limits.usual, min(last_gain + silence, limits.longest))


class SettleProgress(NamedTuple):
    """How far the wait has got, as a progress bar shows it."""

    done: int
    total: int
    text: str


class SettleBar(ProgressBar):
    """The progress bar of the wait. With a `folder`, another process can follow it through `read_progress`."""

    def __init__(self, console: Console, total: int, timer: SettleTimer, folder: Path | None = None) -> None:
        super().__init__(console, _("Entrega"), total)
        self._timer = timer
        self._file = folder and folder / _PROGRESS_FILE
        self._next_write = 0.0

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        if self._file:
            with suppress(OSError):
                self._file.unlink()
        super().__exit__(kind, exc, tb)

    def show_pending(self, pending: int) -> None:
        text = _("{n} en curso", n=count(pending))
        if pending and self._timer.is_extended:
            text += " · " + _("aún avanza: se espera hasta {time}", time=spoken(self._timer.limits.longest))
        progress = SettleProgress(self._total - pending, self._total, text)
        self.update(progress.done, text)
        if self._file and pending and time.monotonic() >= self._next_write:
            self._next_write = time.monotonic() + _WRITE_PERIOD
            with suppress(OSError):  # the results will report a folder that cannot be written
                files.replace(self._file, json.dumps(progress._asdict()))


def read_progress(folder: Path) -> SettleProgress | None:
    """Return the progress of the wait of the run in `folder`; None unless it is waiting for work."""
    try:
        return SettleProgress(**files.read_json(folder / _PROGRESS_FILE))
    except OSError, ValueError, TypeError:
        return None
