"""The supervisor's event log, `events.jsonl` in VAR_DIR. Each run copies the events of its time span."""

import errno
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from comun import files
from comun.i18n.language import _
from comun.inputs.text_reader import TooLarge, refuse_if_out_of_memory
from comun.reasons import reason
from experimento.runs.events import EVENTS, Event, EventKind

MAX_SIZE = 512 * 1024  # bytes, about 4,000 events; above this size the older half is dropped


class EventLog:
    """Append events to the log. A write error, such as a full disk, is reported once and is not fatal."""

    def __init__(self, var_dir: Path, say: Callable[[str], None], *, largest: int = MAX_SIZE) -> None:
        self._path = var_dir / EVENTS
        self._report = say
        self._largest = largest
        self._failing = False
        self._broker_answers: bool | None = None  # None until the broker first responds

    def note(
        self, kind: EventKind, name: str, *, code: int | None = None, at: float | None = None, detail: str = ""
    ) -> None:
        """Record an event at `at` (epoch seconds), by default now."""
        event = Event(kind, name, round((time.time() if at is None else at) * 1e6), code, detail)
        try:
            self._append(event)
        except OSError as exc:
            if not self._failing:
                self._report(
                    _("No se pueden anotar los sucesos en {path}: {reason}.", path=self._path, reason=reason(exc))
                )
            self._failing = True
        else:
            self._failing = False

    def note_broker(self, *, answers: bool, asked: float) -> bool:
        """Record the start and end of a broker outage, and return whether one is open.

        The start is `asked`, the time of the first failed poll. A broker that has not answered yet has no outage.
        """
        answered_before = self._broker_answers
        if answers or answered_before is not None:
            self._broker_answers = answers
        if answered_before is not None and answers != answered_before:
            self.note(EventKind.BACK if answers else EventKind.LOST, "broker", at=None if answers else asked)
        return self._broker_answers is False

    def _append(self, event: Event) -> None:
        with files.open_text(self._path, "a") as file:
            file.write(event.to_line())
        if self._path.stat().st_size > self._largest:
            lines = _read_lines(self._path)
            files.replace(self._path, "".join(f"{line}\n" for line in lines[len(lines) // 2 :]))


def read_events(var_dir: Path, start: int, end: int) -> list[Event]:
    """Return the events from `start` to `end` (microseconds), oldest first. Malformed lines are skipped.

    A missing file gives an empty list. Raises OSError if the file cannot be read.
    """
    events = []
    for line in _read_lines(var_dir / EVENTS):
        with suppress(ValueError, KeyError, TypeError, RecursionError):
            events.append(Event.from_line(line))
    return sorted((event for event in events if start <= event.at <= end), key=lambda event: event.at)


def _read_lines(path: Path) -> list[str]:
    try:
        with refuse_if_out_of_memory(path):
            return files.read_bytes(path).decode(errors="replace").splitlines()
    except TooLarge as exc:  # it must not end the supervisor or a load
        raise OSError(errno.EFBIG, exc.cause, str(path)) from exc
    except FileNotFoundError:
        return []
