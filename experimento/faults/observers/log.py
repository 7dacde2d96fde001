"""Read a monitor's state in the lines of its file, command or query."""

from comun.secrets import mask
from experimento.faults.observers import CERTAIN, MonitorReport, ReportedState
from experimento.sources import Clock, Entry, Gap
from experimento.sources.lines import LinePattern
from experimento.system.evidence.logs import LINE_PATIENCE, Log, quote_line

_EARLIER_LINES = 10_000  # that may show the monitor's initial state


class StatePatterns:
    """The regular expressions for a component's "down" and "up" lines. A line that matches both means down."""

    def __init__(self, down: str, up: str = "") -> None:
        """Without `down`, every line that does not match `up` means down."""
        self._down = LinePattern("[monitor] down", down) if down else None
        self._up = LinePattern("[monitor] up", up) if up else None
        self.shows_up = bool(up)

    def classify(self, line: str) -> ReportedState:
        """Raises SlowPattern."""
        if self._down and self._down.search(line):
            return ReportedState.DOWN
        if self._up and self._up.search(line):
            return ReportedState.UP
        return ReportedState.OTHER if self._down else ReportedState.DOWN

    def match(self, line: str, entry: Entry | None = None) -> MonitorReport:
        state = self.classify(line)
        return MonitorReport(state, quote_line(line), CERTAIN if state is ReportedState.UP else "", entry)


class MonitorLog:
    """The state that a monitor reports in its lines or rows. The first reading has those from before the run."""

    def __init__(self, log: Log, patterns: StatePatterns, now: Clock) -> None:
        self.log = log
        self.name = log.name
        self.shows_up = patterns.shows_up
        self.until = now()  # nothing from before this time is still unread
        self.absence = ""  # the error of a file that does not exist
        self._patterns = patterns
        self._now = now
        self._gaps: list[Gap] = []
        self._earlier = log.read_earlier(_EARLIER_LINES)
        self._waiting_line: Entry | None = None  # the unfinished line
        self._taken_line: Entry | None = None  # that line, once it has counted as whole

    def read(self) -> list[MonitorReport]:
        """Raises SlowPattern or Flood."""
        reading = self.log.read()
        entries = [entry for entry in reading.entries if entry != self._taken_line]
        waiting = self._waiting_line
        if waiting and reading.gaps and waiting not in (self._taken_line, reading.unfinished, *entries):
            entries.insert(0, waiting)  # a status file without an ending was written anew
        self._waiting_line = reading.unfinished
        self.until = reading.until
        if (line := reading.unfinished) and line != self._taken_line:
            if self._now() - line.latest >= LINE_PATIENCE:
                self._taken_line = line
                entries.append(line)
            else:
                self.until = min(self.until, line.earliest)
        self._gaps += reading.gaps
        self.absence = mask(reading.problem) if reading.is_missing else ""

        reports = [self._patterns.match(self.log.split_id(text)[1]) for text in self._earlier]
        self._earlier.clear()
        reports += [self._patterns.match(self.log.split_id(entry.text)[1], entry) for entry in entries]
        if reading.problem and not reading.is_missing:
            reports.append(MonitorReport(ReportedState.UNREADABLE, reading.problem))
        return reports

    def take_gaps(self) -> list[Gap]:
        gaps, self._gaps = self._gaps, []
        return gaps

    def close(self) -> None:
        self.log.close()
