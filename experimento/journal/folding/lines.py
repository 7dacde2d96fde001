"""Index the lines of large journals in temporary files, and replay those of chosen requests."""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from itertools import chain, pairwise

import numpy as np

from celery_accounting.event import Event, Kind
from comun.brokers.health import is_probe
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.journal.folding.columns import LINE, LineBlock
from experimento.journal.folding.digests import Digests, Integers, Mask, digest_texts, search_sorted
from experimento.journal.folding.storage import Buckets, Table, join_tables
from experimento.journal.folding.text import JournalText, Origin
from experimento.journal.gaps import Writer, Writers
from experimento.journal.tasks import Task

_EVENTS = 5_000  # lines decoded at once


@dataclass(frozen=True, slots=True)
class StoredBlock:
    """The result of storing a block."""

    events: int  # lines that were not read before
    first: int  # the time of its first line
    last: int
    workers: list[Event]  # the lines that are about no task


class LineStore:
    """The valid task lines, each once, as text and as `LINE` rows."""

    def __init__(self, writers: Writers, ignore: Collection[str]) -> None:
        self.writers = writers
        self._ignore = ignore
        self.text = JournalText()
        self.rows = Buckets(LINE, "group")
        self._valid_codes: set[int] = set()
        self._recent = np.empty(0, LINE)  # the rows of the last block
        self._pending: list[tuple[str, int]] = []  # lines from `add`, with their writers
        self._pending_tasks: set[str] = set()

    def take(self, text: bytes, host: str, origin: Origin) -> StoredBlock | None:
        """Store a block of lines. If any line is unusual, store nothing and return None: `add` takes them singly."""
        try:
            block = LineBlock(text.replace(b"\r\n", b"\n") if b"\r" in text else text)
            rows = block.lines(self._ignore)
            numbers = block.numbers("number")
            is_task = ~block.is_of(Kind.WORKER)
            if not (numbers.all() and rows["time"].all()):
                return None
            self._validate(block, rows, is_task & ~rows["is_ignored"])
        except ValueError:
            return None
        is_new = self._record_line_numbers(block, host, rows, numbers)
        self._store(block, rows.compress(is_new & is_task), origin if block.text is text else None)
        workers = [block.event(row) for row in np.flatnonzero(is_new & ~is_task).tolist()]
        return StoredBlock(int(is_new.sum()), int(rows["time"][0]), int(rows["time"][-1]), workers)

    def add(self, event: Event, writer: Writer) -> None:
        """Accept one task line, to be stored by `flush`. Raises ValueError if it is malformed or has no task."""
        if event.name not in self._ignore and not is_probe(event.task):
            if not _creates_a_task(event) and event.task not in self._pending_tasks:
                group, task = digest_texts([event.request or event.root or event.task, event.task])
                self._require_task(group, task)
            self._pending_tasks.add(event.task)
        self._pending.append(("\t".join(event), writer.index))

    def flush(self) -> None:
        """Store the lines from `add`."""
        if self._pending:
            block = LineBlock("".join(f"{line}\n" for line, _writer in self._pending).encode())
            rows = block.lines(self._ignore)
            rows["writer"] = [writer for _line, writer in self._pending]
            self._store(block, rows)
            self._pending = []
            self._pending_tasks = set()

    def of(self, groups: Digests) -> Table:
        """Return the rows of some groups, whose digests are sorted."""
        return join_tables(
            (rows.compress(search_sorted(groups, rows["group"])[1]) for rows in self.rows.buckets_of(groups)), LINE
        )

    def events(self, offsets: Integers, tasks: Digests) -> Iterator[Event]:
        """Yield the lines at these ascending offsets. Raises SuiteError unless they still have these task ids."""
        for start in range(0, len(offsets), _EVENTS):
            lines = self.text.lines(offsets[start : start + _EVENTS])
            try:
                events = [Event._make(line[:-1].decode().split("\t")) for line in lines]
            except TypeError, ValueError:
                events = []
            if not np.array_equal(digest_texts([event.task for event in events]), tasks[start : start + _EVENTS]):
                raise SuiteError(_("un diario se sobrescribió o se truncó mientras se leía; repita la orden"))
            yield from events

    def replay(self, rows: Table, note: Callable[[Event, Writer], object]) -> Iterator[int]:
        """Pass these lines to `note` in reading order, and yield the index of each in `rows` afterwards."""
        order = rows["offset"].argsort()
        writers = self.writers.listed
        events = self.events(rows["offset"][order], rows["task"][order])
        for event, writer, index in zip(
            events, iter_integers(rows["writer"][order]), iter_integers(order), strict=True
        ):
            note(event, writers[writer])
            yield index

    def _store(self, block: LineBlock, rows: Table, origin: Origin | None = None) -> None:
        if len(rows):  # a copy of a journal adds nothing
            rows["offset"] += self.text.append(block.text, origin)
            self.rows.add(rows)
            self._recent = rows

    def _validate(self, block: LineBlock, rows: Table, is_read: Mask) -> None:
        """Raise ValueError if `Task.note` would refuse one of these lines, or one annotates an unknown task."""
        read_rows = np.flatnonzero(is_read)
        codes, examples = np.unique(rows["code"][read_rows], return_index=True)
        for code, row in zip(codes.tolist(), read_rows[examples].tolist(), strict=True):
            if code not in self._valid_codes:
                _creates_a_task(block.event(row))
                self._valid_codes.add(code)
        annotations = np.flatnonzero(is_read & rows["is_annotation"])
        if not len(annotations):
            return
        # A code leaves out the variable part of these details.
        for row in np.flatnonzero(is_read & block.is_of(Kind.EXPIRES)).tolist():
            _creates_a_task(block.event(row))
        if not block.has_valid_checksums():
            raise ValueError
        _tasks, first_rows = np.unique(rows["task"][read_rows], return_index=True)
        for row in rows[np.intersect1d(read_rows[first_rows], annotations, assume_unique=True)]:
            self._require_task(row["group"], row["task"])

    def _require_task(self, group: np.uint64, task: np.uint64) -> None:
        """Raise ValueError unless a stored line is about this task. The likely places are searched first."""
        batches = chain([self._recent], self.rows.buckets_of(np.array([group])), self.rows.batches())
        if not any(((rows["task"] == task) & ~rows["is_ignored"]).any() for rows in batches):
            raise ValueError

    def _record_line_numbers(self, block: LineBlock, host: str, rows: Table, numbers: Integers) -> Mask:
        """Set the writer of each row and record its line number. Return which lines were not read before."""
        _processes, first_rows, index = np.unique(block.digests("process"), True, True)
        writers = {row: self.writers[host, block.event(row).process].index for row in sorted(first_rows.tolist())}
        rows["writer"] = np.array([writers[row] for row in first_rows.tolist()])[index]
        order = index.astype(np.min_scalar_type(len(first_rows))).argsort(kind="stable")
        numbers = numbers[order]
        times = rows["time"][order]
        indexes = rows["writer"][order]
        breaks = np.flatnonzero((np.diff(numbers) != 1) | (np.diff(indexes) != 0)) + 1
        is_new = np.ones(len(rows), np.bool_)
        for start, end in pairwise([0, *breaks.tolist(), len(rows)]):  # consecutive lines of one writer
            writer = self.writers.listed[indexes[start]]
            if numbers[start] > writer.last:
                writer.note(int(numbers[start]), int(times[start]))
                writer.last = int(numbers[end - 1])
                writer.at = int(times[end - 1])
            elif numbers[end - 1] <= writer.last and not writer.gaps:
                is_new[order[start:end]] = False
            else:
                for position in range(start, end):
                    if writer.has(int(numbers[position])):
                        is_new[order[position]] = False
                    else:
                        writer.note(int(numbers[position]), int(times[position]))
        return is_new


def _creates_a_task(event: Event) -> bool:
    """Return whether a line can be the first of its task. Raises ValueError if it is malformed."""
    task = Task()
    task.note(event, "host", "process")
    return bool(task.host)


def iter_integers(values: Integers, step: int = 50_000) -> Iterator[int]:
    """Iterate over an array as Python integers, without a list of them all."""
    return chain.from_iterable(values[start : start + step].tolist() for start in range(0, len(values), step))
