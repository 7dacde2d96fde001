"""Record when each matching line of a source arrives, for faults that a system makes itself."""

import re
from collections.abc import Callable, Sequence

from comun.secrets import mask
from experimento.faults.observers import SHOWN, Reading, ReportedState, Source
from experimento.faults.observers.log import MonitorLogFile, StatePatterns, UnfinishedLine
from experimento.faults.observers.observer import BLIND
from experimento.faults.pairing import Arrival

# Characters in one reading. The smallest usual buffer has 4,096 bytes, of which colours or UTF-16 leave fewer.
_BUFFERFUL = 3_500
_LEAST_BUFFERFUL = 1_200  # a traceback may be as long, so this counts only in a log that never grows by less


class WholeLines(StatePatterns):
    """Leaves each line unmatched and unmasked, so that one reading of a log can serve several patterns."""

    def __init__(self) -> None:
        self.shows_up = False

    def match(self, line: str) -> Reading:
        return Reading(ReportedState.OTHER, line)


class Matches:
    """The lines that match a pattern. Without one, as for a URL, the readings that say "down"."""

    def __init__(self, pattern: str = "", up: str = "", *, keeps_ids: bool = False) -> None:
        self.has_said_up = False
        self._pattern = re.compile(pattern) if pattern else None
        self._up = re.compile(up) if up else None
        self._keeps_ids = keeps_ids
        self._lines: list[Arrival] = []
        self._changes: list[Arrival] = []  # the first line of each period of "down"
        self._is_down = False
        self._unfinished = ""  # the last line, if it matched before its end was written

    @property
    def arrivals(self) -> list[Arrival]:
        """The matching lines. If the source also says "up", a "down" that it repeats is no new one."""
        return self._changes if self.has_said_up and not self._keeps_ids else self._lines

    def add(self, reading: Reading, arrival: Arrival) -> None:
        line = reading.text
        if self._unfinished and line.startswith(self._unfinished):  # it was cut, perhaps inside its id
            self._lines.pop()
        match = self._pattern.search(line) if self._pattern else None
        self._unfinished = line if match and isinstance(line, UnfinishedLine) else ""
        if match or reading.state is ReportedState.DOWN:
            name = match["id"] if match and self._keeps_ids else ""
            self._lines.append(arrival._replace(id=(name or "").strip()))
            if not self._is_down:
                self._changes.append(self._lines[-1])
            self._is_down = True
        elif reading.state is ReportedState.UP or (self._up and self._up.search(line)):
            self.has_said_up = True
            self._is_down = False


class ArrivalObserver:
    """Reads one source, and hands its lines to each of `matches`."""

    def __init__(self, source: Source, now: Callable[[], int]) -> None:
        self.source = source
        self.matches: Sequence[Matches] = ()
        self.problem = ""  # why the last reading failed
        self.blind: dict[int, tuple[int, str]] = {}  # by its start, the end and cause of each period without readings
        self._now = now
        self._polled_at = self._read_at = now()
        self._last_line = ""
        self._bufferful = _LEAST_BUFFERFUL
        self._is_in_bulk = False  # of the last whole lines

    @property
    def last_line(self) -> str:
        return mask(self._last_line, end=SHOWN)

    def poll(self) -> None:
        """Read the source once."""
        started = self._now()
        readings = self.source.read()
        self._weigh(readings)
        arrival = Arrival(self._polled_at, self._now(), is_in_bulk=self._is_in_bulk)
        self._polled_at = started
        self.problem = ""
        for reading in readings:
            if reading.state is ReportedState.UNREADABLE:
                self.problem = mask(reading.text, end=2 * SHOWN) or "?"
                continue
            if self._is_in_bulk and isinstance(reading.text, UnfinishedLine):
                continue  # its end is in the next block
            self._last_line = reading.text
            for matches in self.matches:
                matches.add(reading, arrival)
        if not self.problem:
            self._read_at = started
            if isinstance(self.source, MonitorLogFile):  # a file that appears at its first line has lost none
                self.blind.clear()
        elif arrival.at - self._read_at > BLIND:
            self.blind[self._read_at] = (arrival.at, self.problem)

    def _weigh(self, readings: Sequence[Reading]) -> None:
        lines = [reading.text for reading in readings if reading.state is ReportedState.OTHER]
        volume = sum(len(line) for line in lines if not isinstance(line, UnfinishedLine))
        if not volume:
            return
        self._is_in_bulk = volume >= self._bufferful
        if not self._is_in_bulk and self.matches:
            self._bufferful = _BUFFERFUL
