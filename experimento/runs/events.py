"""Process, broker and fault events, stored one per line in the `events.jsonl` of the supervisor and of each run."""

import json
from collections.abc import Iterable
from enum import StrEnum
from pathlib import Path
from signal import Signals
from typing import NamedTuple, Self

from comun import files
from comun.i18n.language import N_, _
from experimento.runs import records, stored_messages
from experimento.runs.models import EventLine
from experimento.runs.validation import validate
from observatorio.watch.outages import OutageKind, ProcessOutage

EVENTS = "events.jsonl"
_NO_EVENT = N_("{path}, línea {number}: no es un suceso ({why})")


class EventKind(StrEnum):
    """The type of an event."""

    STARTED = "started"  # by the supervisor, or by the undo of the fault in `detail`
    READY = "ready"
    ENDED = "ended"  # exited without the supervisor's request; `code` says how
    STOPPED = "stopped"  # exited at the supervisor's request
    KILLED = "killed"  # by the supervisor, because it made no progress or did not exit
    GIVEN_UP = "given_up"  # no longer restarted, because it is in a crash loop
    LOST = "lost"  # the broker no longer answers
    BACK = "back"  # the broker answers again
    INJECTED = "injected"  # an experiment injected the named fault
    UNDONE = "undone"  # the experiment rolled that fault back
    NOTED = "noted"  # anything else, worded in `detail`
    SILENT = "silent"  # the panel's outage of a process that did not respond
    DOWN = "down"  # the panel's outage of a process that ended; `detail` says how


OUTAGE_KINDS = {EventKind.SILENT: OutageKind.SILENCE, EventKind.DOWN: OutageKind.EXIT}


class Event(NamedTuple):
    """One event. `at` is in microseconds since the epoch, UTC, like every timestamp in a run folder."""

    kind: EventKind
    name: str  # of the process, or of the fault
    at: int
    code: int | None = None  # exit code; negative for a signal
    detail: str = ""
    until: int | None = None  # the end of an outage, if it is known
    is_open: bool = False  # the process was still away at `until`

    @classmethod
    def from_outage(cls, outage: ProcessOutage) -> Self:
        kind = EventKind.DOWN if outage.kind is OutageKind.EXIT else EventKind.SILENT
        until = None if outage.end is None else round(outage.end * 1e6)
        start = round(outage.start * 1e6)
        return cls(kind, outage.process, start, detail=outage.how, until=until, is_open=outage.is_open)

    def to_line(self) -> str:
        fields = self._asdict()
        if self.until is None:
            del fields["until"], fields["is_open"]
        return json.dumps(stored_messages.encode(fields), ensure_ascii=False) + "\n"

    @classmethod
    def from_line(cls, line: str) -> Self:
        """Parse a line. Raises ValueError, KeyError or TypeError if it is not an event."""
        fields = records.DECODER.decode(line)
        validate(fields, EventLine)
        fields["kind"] = EventKind(fields["kind"])
        return cls(**fields)


def write_events(run: Path, events: Iterable[Event]) -> None:
    """Write a run's events to its folder. Raises OSError."""
    files.replace(run / EVENTS, "".join(event.to_line() for event in events))


def read_events(run: Path) -> list[Event]:
    """Return a run's events in time order, or an empty list if it has no event file. Raises UnreadableRun."""
    path = run / EVENTS
    try:
        with records.refuse_if_too_large(path):
            lines = records.read_text(path).splitlines()
            return sorted(records.read_lines(path, lines, Event.from_line, _NO_EVENT), key=lambda event: event.at)
    except FileNotFoundError:
        return []


def describe_exit_code(code: int) -> str:
    """Describe a process's exit code; a negative code is a signal number."""
    if code >= 0:
        return _("código {code}", code=code)
    try:
        name = Signals(-code).name
    except ValueError:  # real-time signals have no name
        name = str(-code)
    return _("señal {name}", name=name)
