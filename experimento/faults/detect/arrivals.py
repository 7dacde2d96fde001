"""Record when each fault that a system makes itself, and each alarm, arrives: as a line, a state or a response."""

from collections.abc import Callable, Sequence

from comun.i18n.figures import count
from comun.i18n.language import _
from comun.inputs.id_spelling import canonical
from comun.secrets import mask
from experimento.faults.detect.newness import SourceLines
from experimento.faults.observers import ReportedState
from experimento.faults.observers.observer import BLIND, StateObserver
from experimento.runs.records import Record, RequestOutcome
from experimento.sources import Clock, Entry, Flood, Gap, add_gaps
from experimento.sources.blocks import Arrival
from experimento.sources.lines import LinePattern
from experimento.system.evidence.logs import LINE_PATIENCE, SHOWN, Log, quote_line

# Characters in one reading. The smallest usual buffer has 4,096 bytes, of which UTF-16 leaves fewer.
_BUFFERFUL = 3_500
_LEAST_BUFFERFUL = 1_200  # a traceback may be as long, so this counts only in a log that never grows by less
_MOST_LINES = 200_000  # that match in one run; twenty for each of the most faults that it keeps


class LogObserver:
    """Reads one log, and hands its lines to each of `matches`."""

    def __init__(self, log: Log, now: Clock) -> None:
        self.log = log
        self.name = log.name
        self.matches: list[LoggedEvents] = []
        self.problem = ""  # why it cannot be read
        self.until = now()  # nothing from before this time is still unread
        self.unfinished: Entry | None = None  # the last line, if it has no ending and has stopped growing
        self._now = now
        self._gaps: list[Gap] = []
        self._read_at = now()
        self._last_line = ""
        self._bufferful = _LEAST_BUFFERFUL
        self._is_in_bulk = False  # of the last whole lines

    @property
    def last_text(self) -> str:
        return quote_line(self.log.split_id(self._last_line)[1])

    @property
    def last_entry(self) -> int:
        return self.log.last_entry

    @property
    def gaps(self) -> list[Gap]:
        """A log that can be read again has lost nothing by its failure."""
        return [*self._gaps, Gap(self._read_at, self._now(), self.problem)] if self.problem else self._gaps

    def read_earlier(self) -> None:
        for text in self.log.read_earlier():
            self._last_line = text
            for events in self.matches:
                events.add_earlier(text)

    def poll(self, patience: int = BLIND) -> None:
        """Read the log once. A failure that is shorter than `patience` is no problem. Raises SlowPattern or Flood."""
        reading = self.log.read()
        now = self._now()
        self._weigh(reading.entries)
        for entry in reading.entries:
            self._last_line = entry.text
            for events in self.matches:
                events.add(entry, is_in_bulk=self._is_in_bulk)
        add_gaps(self._gaps, reading.gaps)
        self.until = reading.until

        line = reading.unfinished
        is_whole = line and now - line.latest >= LINE_PATIENCE and not self._is_in_bulk  # a buffer cuts lines anywhere
        self.unfinished = line if is_whole else None
        if not reading.problem:
            self._read_at = now
        has_failed = reading.problem and now - self._read_at >= patience
        self.problem = mask(reading.problem, end=2 * SHOWN) if has_failed else ""

    def _weigh(self, entries: Sequence[Entry]) -> None:
        if entries:
            self._is_in_bulk = sum(len(entry.text) for entry in entries) >= self._bufferful
            if not self._is_in_bulk:
                self._bufferful = _BUFFERFUL


class LoggedEvents:
    """The lines of a log that match a pattern, or all that do not match `up` if there is none."""

    def __init__(self, observer: LogObserver, pattern: LinePattern | None, up: LinePattern | None = None) -> None:
        self.observer = observer
        self.has_ids = observer.log.has_rows or (pattern is not None and pattern.has_id)
        self.has_said_up = False
        self.earlier_ids = set[str]()
        self.earlier_count = 0  # of the matching lines from before the run
        self.had_said_up = False  # before the run
        self._pattern = pattern
        self._up = up
        self._lines: list[Arrival] = []
        self._changes: list[Arrival] = []  # the first line of each period of "down"
        self._is_down = False
        observer.matches.append(self)

    def list_arrivals(self, *, by_id: bool) -> list[Arrival]:
        """Return the matching lines. Without ids, a "down" that is repeated before the next "up" is no new one."""
        last_lines = []
        if (entry := self.observer.unfinished) and (name := self._find_id(entry.text)) is not None:
            last_lines.append(Arrival(entry.earliest, entry.latest, name, may_be_old=entry.may_be_old))
        if by_id or not self.has_said_up:
            return [*self._lines, *last_lines]
        return [*self._changes, *([] if self._is_down else last_lines)]

    def list_lines(self, *, by_id: bool) -> SourceLines:
        log = self.observer.log
        lines = self.list_arrivals(by_id=by_id)
        return SourceLines(log.name, lines, self.earlier_ids, log.may_print_history, log.is_followed)

    def add_earlier(self, text: str) -> None:
        if (name := self._find_id(text)) is not None:
            self.earlier_ids.add(name)
            self.earlier_count += 1
        else:
            self.had_said_up = self.had_said_up or self._says_up(text)

    def add(self, entry: Entry, *, is_in_bulk: bool) -> None:
        if (name := self._find_id(entry.text)) is not None:
            self._lines.append(Arrival(entry.earliest, entry.latest, name, is_in_bulk, entry.may_be_old))
            if len(self._lines) > _MOST_LINES:
                raise Flood(self.observer.name, _("más de {n} coinciden con su expresión", n=count(_MOST_LINES)))
            if not self._is_down:
                self._changes.append(self._lines[-1])
            self._is_down = True
        elif self._says_up(entry.text):
            self.has_said_up = True
            self._is_down = False

    def _find_id(self, text: str) -> str | None:
        """Return the id of a matching line, which is "" if it has none; None for any other line."""
        name, line = self.observer.log.split_id(text)
        if self._pattern is None:
            return None if self._says_up(text) else canonical(name.strip())
        if (match := self._pattern.search(line)) is None:
            return None
        return canonical(((match["id"] or "") if self._pattern.has_id else name).strip())

    def _says_up(self, text: str) -> bool:
        return bool(self._up and self._up.search(self.observer.log.split_id(text)[1]))


class ReportedEvents:
    """The moments at which a URL or a target of the suite began to say "down"."""

    has_ids = False
    earlier_count = 0

    def __init__(self, observer: StateObserver) -> None:
        self.observer = observer

    @property
    def has_said_up(self) -> bool:
        return self.observer.has_said_up

    had_said_up = has_said_up

    def list_arrivals(self, *, by_id: bool) -> list[Arrival]:
        changes = self.observer.changes
        return [Arrival(change.after, change.at) for change in changes if change.state is ReportedState.DOWN]

    def list_lines(self, *, by_id: bool) -> SourceLines:
        return SourceLines(self.observer.name, self.list_arrivals(by_id=by_id))


class UnservedRequests:
    """The requests whose response, or lack of one, shows that they were not served. It is its own observer."""

    name = "[put]"
    problem = last_text = ""
    gaps: Sequence[Gap] = ()

    def __init__(self, list_requests: Callable[[], Sequence[Record]], now: Clock, *, has_ids: bool) -> None:
        self.observer = self
        self.has_ids = has_ids
        self.since = self.until = now()  # the monitor is read from `since` on
        self.unjudged_ids: list[str] = []  # of the requests that are no fault, and yet may have raised an alarm
        self.marked = 0  # accepted responses with a mark of an error
        self._list_requests = list_requests
        self._now = now

    def poll(self) -> None:
        """The records have their own times, so they are read only when they are needed."""
        self.until = self._now()

    def list_lines(self, *, by_id: bool, has_marked: bool = False) -> SourceLines:
        """Return each request as a line that arrives with its response. With `has_marked`, a mark is a failure too."""
        lines = []
        self.unjudged_ids = []
        self.marked = 0
        for request in self._list_requests():
            if request.outcome is RequestOutcome.ACCEPTED and not request.success_if:
                continue
            self.marked += bool(request.success_if)
            sent = request.sent or request.intended
            name = canonical(request.id or "") if by_id else ""
            if request.client_limit or sent < self.since:
                self.unjudged_ids.append(name)
            elif has_marked or not request.success_if:
                lines.append(Arrival(sent, request.done or sent, name))
        return SourceLines(self.name, lines)
