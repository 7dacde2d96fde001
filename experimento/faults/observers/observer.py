"""Track the state that a monitor reports, and how much its source proves."""

from collections.abc import Callable
from dataclasses import dataclass

from comun.secrets import mask
from experimento.faults.observers import CERTAIN, MonitorReport, MonitorView, ReportedState
from experimento.faults.observers.log import MonitorLog
from experimento.runs.detection import Obstacle
from experimento.sources import Gap, add_gaps

BLIND = 1_000_000  # microseconds; a shorter failure to read, such as a log rotation, only lowers the resolution


def is_blind(gap: Gap) -> bool:
    """Return whether the monitor could not be read, as opposed to the moment in which its log was emptied."""
    return gap.end - gap.start > BLIND


def describe_gap(gap: Gap) -> Obstacle:
    """Return why a report may have been missed in a gap."""
    return {"code": "unreadable" if is_blind(gap) else "gap", "detail": mask(gap.cause)}


@dataclass(frozen=True, slots=True)
class StateChange:
    """A change of the reported state. It happened after `after` and no later than `at` (microseconds)."""

    state: ReportedState
    after: int
    at: int


class StateObserver:
    """The reported state of one component. It counts as up until the source says otherwise."""

    def __init__(self, source: MonitorView, now: Callable[[], int]) -> None:
        self.name = source.name
        self.shows_up = source.shows_up
        self.is_down = False
        self.changes: list[StateChange] = []
        self.read_at = now()  # the start of the last successful reading
        self.until = self.read_at  # nothing from before this time is still unread
        self.down_at = 0  # the last reading that said "down"; 0: none
        self.confirmed_at = 0  # the last reading that proved "up"
        self.has_said_up = False
        self.is_live = False  # the source has had new content since the first reading
        self.problem = ""  # why the last reading failed
        self.absence = ""  # the error of a log that does not exist
        self.last_text = self.down_text = ""
        self.gaps: list[Gap] = []  # the periods in which a report may have been missed
        self._source = source
        self._now = now
        self._evidence = self._baseline = ""
        self._has_read = False

    @property
    def last_entry(self) -> int:
        """When the last line of a log came; 0 for another source."""
        return self._source.log.last_entry if isinstance(self._source, MonitorLog) else 0

    def poll(self) -> None:
        """Read the source once."""
        started = self._now()
        readings = self._source.read()
        at = self._now()
        for reading in readings:
            if reading.state is not ReportedState.UNREADABLE:
                self._apply_reading(reading, at)
        problem = next(
            (mask(reading.text) or "?" for reading in readings if reading.state is ReportedState.UNREADABLE), ""
        )
        if (cause := problem or self.problem) and at - self.read_at > BLIND:
            add_gaps(self.gaps, [Gap(self.read_at, at, cause)])
        self.problem = problem
        if not problem:
            self.read_at = self.until = started
            self._has_read = True
        if isinstance(self._source, MonitorLog):
            add_gaps(self.gaps, self._source.take_gaps())
            self.until = self._source.until
            self.absence = self._source.absence
            self.last_text = self.last_text or self.absence

    def close(self) -> None:
        self._source.close()

    def keep_baseline(self) -> None:
        """Remember the current reading as the one of a healthy component."""
        self._baseline = self._evidence

    def blind_time(self, start: int, end: int) -> int:
        """Return the microseconds between two timestamps in which the source could not be read."""
        return sum(max(0, min(end, gap.end) - max(start, gap.start)) for gap in self.gaps if is_blind(gap))

    def _apply_reading(self, reading: MonitorReport, at: int) -> None:
        after, at = (reading.entry.earliest, reading.entry.latest) if reading.entry else (self.read_at, at)
        self.last_text = reading.text
        self.is_live = self.is_live or self._has_read
        if reading.state is ReportedState.DOWN:
            self.down_at = at
            self.down_text = reading.text
        elif reading.state is ReportedState.UP:
            self.has_said_up = True
            self._evidence = reading.evidence
            if reading.evidence and reading.evidence in (CERTAIN, self._baseline):
                self.confirmed_at = at
        if reading.state is not ReportedState.OTHER and self.is_down != (reading.state is ReportedState.DOWN):
            self.is_down = not self.is_down
            self.changes.append(StateChange(reading.state, after, at))
