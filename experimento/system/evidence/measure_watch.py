"""Collect the values that a system records for each `[[measure]]` while a run lasts. Times are microseconds."""

import re
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from comun.errors import ConfigurationError, SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _, get_text
from comun.secrets import mask
from experimento.output.echo_masking import mask_echoes
from experimento.runs.logged_values import MOST_VALUES, EntryDoubt, LoggedMeasure, write_logged_values
from experimento.sources import Clock, Entry, Gap, Reading, add_gaps
from experimento.sources.blocks import SMALLEST_BUFFER, Arrival, find_first_block, is_one_buffer
from experimento.sources.lines import LinePattern, strip_colours
from experimento.sources.values import LoggedTimes, read_times, read_yes_or_no
from experimento.system.evidence.logs import LINE_PATIENCE, SHOWN, Log, find_row_id, open_log, quote_line
from experimento.system.file.measure_table import Measure
from experimento.system.reading import System

_POLL = 0.01  # seconds
_LONGEST_LAG = 60_000_000  # for which the end of a run waits for a slow source
_LONGEST_FAILURE = 5_000_000  # and for one that fails
_EARLIER_LINES = 10_000  # among which `check` looks for a value
_UNIT_AFTER = re.compile(r" ?([nuµμm]?s)(?![\w=/])").match  # `[\d.]+` leaves out the `s` of `2.5s`
_LONGEST_VALUE = 1_000  # characters; far more than a quantity may have


class MeasureReader:
    """The new entries of one measure's source."""

    def __init__(self, table: Measure, log: Log, now: Clock, room: int = MOST_VALUES) -> None:
        """It keeps up to `room` values."""
        self.table = table
        self.log = log
        self.texts: list[str] = []  # the value of each new entry
        self._earlier_text: str | None = None  # the last one from before the run
        self._now = now
        self._room = room
        self._pattern = LinePattern("line", table.line) if table.line else None
        self._start = now()
        self._latest = Reading(self._start)
        self._last_line = ""
        self._arrivals: list[Arrival] = []  # one for each of `texts`
        self._rows: list[str] = []  # likewise, if the source is a query
        self._dropped_rows = Counter[str]()  # that it has listed, and no longer does
        self._gaps: list[Gap] = []
        self._error = ""  # that ended the reading
        self._block_sizes: list[int] | None = None if log.has_rows else []  # in values, while they may be a buffer's
        self._is_buffered = False

    @property
    def problem(self) -> str:
        """Why the source cannot be read now. A file that does not exist is only empty."""
        return self._error or ("" if self._latest.is_missing else mask(self._latest.problem, end=2 * SHOWN))

    @property
    def is_behind(self) -> bool:
        return self._latest.is_behind and not self._error

    @property
    def last_line(self) -> str:
        return mask_echoes(quote_line(self._last_line))

    def start(self) -> None:
        """Pass over what the source has already. Raises ConfigurationError if it cannot be read."""
        for line in reversed(earlier := self.log.read_earlier(_EARLIER_LINES)):
            if (text := self._find_value(line)) is not None:
                self._earlier_text = text
                break
        self._last_line = earlier[-1] if earlier else ""
        self._start = self._now()
        self.poll()
        if self.problem:
            raise ConfigurationError(self.problem)

    def poll(self) -> None:
        """Read the source once. A flood or a slow pattern ends the reading, and not the load."""
        if self._error:
            return
        try:
            reading = self.log.read()
            self._add_entries(reading.entries)
        except SuiteError as exc:
            self._error = get_text(exc)
            return
        add_gaps(self._gaps, reading.gaps)
        if self.log.has_rows:
            self._dropped_rows.update(reading.dropped)
        self._latest = reading._replace(entries=(), dropped=())

    def read_until(self, end: int) -> None:
        """Read all that the source had at `end`, and note a gap if that is impossible."""
        while self._latest.until < end and not (self._error or self.log.has_exited):
            if self._now() > end + (_LONGEST_FAILURE if self.problem else _LONGEST_LAG):
                break
            time.sleep(0 if self.is_behind else _POLL)
            self.poll()
        if self._latest.until < end:
            self.poll()  # a command that has exited says why
            self._gaps.append(Gap(self._latest.until, end, self.problem or _("no se terminó de leer a tiempo")))

    def _add_entries(self, entries: Sequence[Entry]) -> None:
        """Raises SlowPattern, or ConfigurationError if there is no room for them."""
        known = len(self.texts)
        arrival = Arrival(0, 0)
        for entry in entries:
            if (text := self._find_value(entry.text)) is None:
                continue
            if (arrival.at, arrival.may_be_old) != (entry.latest, entry.may_be_old):  # a reading's entries share one
                arrival = Arrival(entry.earliest, entry.latest, may_be_old=entry.may_be_old)
            self.texts.append(text)
            self._arrivals.append(arrival)
            if self.log.has_rows:
                self._rows.append(entry.text)
        if entries:
            self._last_line = entries[-1].text
        if len(self.texts) > known:
            self._note_block(entries, len(self.texts) - known)
        if len(self.texts) > self._room:
            del self.texts[self._room :], self._arrivals[self._room :], self._rows[self._room :]
            raise ConfigurationError(_("da más de {n} valores, que es el límite", n=count(self._room)))

    def _note_block(self, entries: Sequence[Entry], values: int) -> None:
        """A log is buffered if all its values came in blocks, the last of which had the size of a buffer."""
        if self._block_sizes is None:
            return
        lines = [entry.text for entry in entries]
        self._is_buffered = is_one_buffer(lines)
        self._block_sizes.append(values)
        if not self._is_buffered and sum(map(len, lines)) < SMALLEST_BUFFER:
            self._block_sizes = None

    def _find_value(self, entry: str) -> str | None:
        """Return the text of an entry's value; None for a line that has none."""
        if self.log.has_rows:
            return self.log.split_id(entry)[0][:_LONGEST_VALUE]
        if self._pattern is None:
            return strip_colours(entry[:_LONGEST_VALUE])
        match = self._pattern.search(entry)
        if match is None:
            return None
        text = (match["value"] or "")[:_LONGEST_VALUE]
        logged_unit = _UNIT_AFTER(match.string, match.end("value")) if self.table.unit and text[-1:].isdigit() else None
        return text + logged_unit[1] if logged_unit and logged_unit[1] != self.table.unit else text

    def keep_newest_value(self) -> None:
        """Forget all but one value, which may be from before the run."""
        self.texts = self.texts[-1:] or ([] if self._earlier_text is None else [self._earlier_text])
        self._arrivals = [Arrival(self._start, self._start)] * len(self.texts)
        self._block_sizes = None
        self._dropped_rows.clear()

    def collect(self, end: int) -> LoggedMeasure:
        """Return the values up to `end`. The reading is then over."""
        changed_rows = self._keep_last_values()
        doubtful = self._find_doubtful_entries()
        if changed_rows:
            doubtful["changed"] = changed_rows
        line = self._latest.unfinished
        if line and not self._error and (text := self._find_value(line.text)) is not None:
            doubtful["unfinished"] = [len(self.texts)]  # `12` may be the start of `1250`
            self.texts.append(text)
            self._arrivals.append(Arrival(line.earliest, line.latest))
        meanings, ambiguous_texts = read_texts(self.table, self.texts)
        ambiguous = [position for position, text in enumerate(self.texts) if text in ambiguous_texts]
        unreadable_text = next((text for text, value in meanings.items() if value is None), "")
        return {
            "name": self.table.name,
            "unit": self.table.unit,
            "source": self.table.source,
            "source_name": self.log.name,
            "start": self._start,
            "end": end,
            "at": [max(0, arrival.at - self._start) // 1_000 for arrival in self._arrivals],
            "values": [meanings[text] for text in self.texts],
            "ambiguous": ambiguous,
            "doubtful": doubtful,
            "held_back": min(len(self.texts), max(self._block_sizes)) if self._is_buffered and self._block_sizes else 0,
            "unreadable_text": mask_echoes(quote_line(unreadable_text)),
            "ambiguous_text": quote_line(self.texts[ambiguous[0]]) if ambiguous else "",
            "last_line": "" if self.texts else self.last_line,
            "problem": "" if self.texts else self.log.doubt_emptiness(),
            "gaps": [{"start": gap.start, "end": gap.end, "detail": gap.cause} for gap in self._gaps],
        }

    def _keep_last_values(self) -> list[int]:
        """Forget each value that its row has replaced, as a job's 0 ms is when it ends.

        Without an `id`, a row that is gone may have been replaced or deleted. Return the positions of those.
        """
        if not self._dropped_rows:
            return []
        last_position_by_id = {find_row_id(row): position for position, row in enumerate(self._rows)}
        kept: list[int] = []
        changed = []
        for position, row in enumerate(self._rows):
            is_gone = self._dropped_rows[row] > 0
            self._dropped_rows[row] -= 1
            name = find_row_id(row)
            if is_gone and name is None:
                changed.append(len(kept))
            if not is_gone or name is None or last_position_by_id[name] == position:
                kept.append(position)
        self.texts = [self.texts[position] for position in kept]
        self._arrivals = [self._arrivals[position] for position in kept]
        return changed

    def _find_doubtful_entries(self) -> dict[EntryDoubt, list[int]]:
        """Return the positions of the entries that may be from before the run."""
        returned = [position for position, arrival in enumerate(self._arrivals) if arrival.may_be_old]
        doubtful: dict[EntryDoubt, list[int]] = {"returned": returned}
        if self._is_buffered and self._block_sizes:
            doubtful["buffered"] = list(range(min(len(self.texts), self._block_sizes[0])))
        if self.log.may_print_history:
            doubtful["history"] = list(range(len(find_first_block(self._arrivals, is_followed=self.log.is_followed))))
        return {doubt: positions for doubt, positions in doubtful.items() if positions}


def read_texts(table: Measure, texts: Sequence[str]) -> LoggedTimes:
    """Return what each text of a measure means: microseconds, or 1 for yes and 0 for no."""
    distinct = dict.fromkeys(texts)
    if table.unit:
        return read_times(distinct, table.unit, table.decimal)
    return LoggedTimes({text: read_yes_or_no(text) for text in distinct}, set())


@contextmanager
def open_measure(table: Measure, folder: Path, now: Clock, room: int = MOST_VALUES) -> Iterator[MeasureReader]:
    """Start reading a measure's source, past what it has already. Raises SuiteError."""
    with ExitStack() as stack:
        try:
            reader = MeasureReader(table, stack.enter_context(closing(open_log(table, folder, now))), now, room)
            reader.start()
        except ConfigurationError as exc:
            raise ConfigurationError(f"[[measure]] {table.name}: {exc}") from exc
        yield reader


class MeasureWatch:
    """Reads all the measures of a system in a thread."""

    def __init__(self, system: System, now: Clock) -> None:
        """Start reading. Raises SuiteError."""
        tables = system.tables.measure
        with ExitStack() as sources:
            readers = (open_measure(table, system.folder, now, MOST_VALUES // len(tables)) for table in tables)
            self._readers = list(map(sources.enter_context, readers))
            self._sources = sources.pop_all()
        self._now = now
        self._lag = LINE_PATIENCE if system.has_load else 0  # a system may log a request after it has answered
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._poll, name="measures", daemon=True)
        if tables:
            self._thread.start()

    def count_entries(self) -> int:
        return sum(len(reader.texts) for reader in self._readers)

    def store(self, folder: Path) -> None:
        """Read the last values, and write all to a run. Raises OSError."""
        if not self._readers:
            return
        end = self._now() + self._lag
        time.sleep(self._lag / 1e6)
        self._stop_thread()
        for reader in self._readers:
            reader.read_until(end)
        write_logged_values(folder, [reader.collect(end) for reader in self._readers])

    def close(self) -> None:
        self._stop_thread()
        self._sources.close()

    def _poll(self) -> None:
        while not self._stopping.wait(0 if any(reader.is_behind for reader in self._readers) else _POLL):
            for reader in self._readers:
                reader.poll()

    def _stop_thread(self) -> None:
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join()
