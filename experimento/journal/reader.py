"""Read `celery_accounting` journals into tasks, and detect missing lines."""

import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from typing import BinaryIO, cast

from celery_accounting.event import VERSION, Event, Kind, parse
from comun import files
from comun.brokers.health import is_probe
from comun.errors import ConfigurationError
from comun.formats import check_version
from comun.i18n.language import _
from comun.inputs.text_reader import LIST_LIMIT, UnreadableText
from comun.installation import accounting_install_command
from experimento.journal.folding.index import RequestIndex
from experimento.journal.folding.lines import LineStore
from experimento.journal.folding.text import Origin
from experimento.journal.gaps import Damage, Gap, Writer, Writers, infer_gaps
from experimento.journal.rotation import RotationHistory, get_pins
from experimento.journal.segments import (
    SUFFIX,
    Segment,
    find_segments,
    parse_segment_name,
    read_blocks,
    read_events,
    split_lines,
)
from experimento.journal.tasks import Task

INCOMPLETE = ".incomplete"  # HOST.incomplete: its mtime is that host's last failed write, to within a minute
LENGTH = ".length"  # HOST.NUMBER.length: a lower bound on the segment's size
FOLDED_FROM = 8 * 1024 * 1024  # bytes of journals, about 10,000 tasks, from which folding is the faster way
_MINUTE = 60_000_000  # microseconds
_LENGTH_LIMIT = 16_384  # bytes read from a length file
_match_version = re.compile(r"([0-9]{1,4})\t[0-9]+\.[^\t]+\t[0-9]+\t[0-9]{16}\t").match  # no torn line matches
_MAX_UNREADABLE_LINES = 100_000  # a file with more lines than this and no event is not a journal


@dataclass
class Journals:
    """An incremental reader of all journals under some folders. Each `read` resumes where the last one stopped.

    Journals that have `folded_from` bytes at the first read go to a `RequestIndex`, and `tasks` is then `LazyMapping`.
    """

    folders: tuple[Path, ...]
    ignore: Collection[str] = ()  # names of tasks that belong to no request
    tasks: Mapping[str, Task] = field(default_factory=dict)
    events: int = 0
    unreadable: int = 0  # unparsable lines; each also leaves a gap in its process's numbering
    folded_from: float = field(default_factory=lambda: FOLDED_FROM, kw_only=True)
    index: RequestIndex | None = field(default=None, init=False)
    _writers: Writers = field(default_factory=Writers)
    _segments: dict[Path, Segment] = field(default_factory=dict)
    _ignored: set[str] = field(default_factory=set)  # ids of the tasks with those names
    _workers: set[str] = field(default_factory=set)  # node names of the workers whose journals are here
    _peers: dict[str, int] = field(default_factory=dict)  # node name → when one of those workers first saw it

    @property
    def sample(self) -> Mapping[str, Task]:
        """The tasks in memory: all of them, or those of the unusual requests and of one request of each shape."""
        return self.tasks if self.index is None else self.index.tasks

    def files(self, suffix: str = SUFFIX) -> list[Path]:
        """Return the files with this suffix, in segment order. Raises OSError for an unreadable folder."""
        pins = get_pins(self.folders) if suffix == SUFFIX else None
        paths = find_segments(self.folders, suffix).union(pins.paths() if pins else ())
        return sorted(sorted(paths), key=parse_segment_name)  # by number: the lines of one process are read in order

    def open(self, path: Path) -> BinaryIO:
        """Open a segment, also one that was rotated away while pinned. Raises OSError."""
        try:
            return files.open_bytes(path, "rb")
        except FileNotFoundError:
            if (pins := get_pins(self.folders)) and (source := pins.open(path)):
                return source
            raise

    def check(self) -> None:
        """Raise ConfigurationError if a folder is missing or there is no journal, which is no evidence of loss."""
        missing = [folder for folder in self.folders if not folder.exists()]
        if missing or not self.files():
            raise ConfigurationError(
                _(
                    "no hay ningún diario (*{suffix}) en {folders}. Los llevan los procesos de la aplicación que se "
                    "arrancan con CELERY_LOADER=celery_accounting.loader:Loader",
                    suffix=SUFFIX,
                    folders=", ".join(map(str, missing or self.folders)),
                )
                + _(". Se instala en su entorno con: {command}", command=accounting_install_command())
            )

    def ids(self) -> Iterator[str]:
        """Yield the ids of the tasks and requests that were read, as the application spells them."""
        tasks = self.sample
        yield from tasks
        for task_id, request, _time in self.index.hidden_ids() if self.index else ():
            yield from (task_id,) if task_id is request else (task_id, request)
        yield from (name for task in tasks.values() for name in (task.request, task.root, task.parent) if name)

    def size(self) -> int:
        """Return how many bytes are still to be read."""
        return sum(max(0, self._measure_size(path) - self._segments.get(path, Segment()).end) for path in self.files())

    def read(self, progress: Callable[[int], object] = lambda _read: None) -> None:
        """Read all new complete lines, calling `progress` with each block's size in bytes. Raises OSError."""
        if self.index is None and not (self.events or self.tasks) and self.size() >= self.folded_from:
            self.index = RequestIndex(LineStore(self._writers, self.ignore), self._record_task)
        for path in self.files():
            try:
                source = self.open(path)
            except FileNotFoundError:
                if path.is_symlink():
                    raise
                continue  # rotated away: the line numbers will show the gap
            with source:
                self._read_segment(path, source, progress)
        if self.index is not None and self.index.update():
            self.tasks = self.index.all_tasks()

    def gaps(self) -> list[Gap]:
        """Return every known gap: missing, unreadable and truncated lines, and missing journals.

        While the folders are pinned for a run, those from before it are left out if the journals had been rotated.
        """
        numbering_gaps = [gap for writer in self._writers.values() for gap in writer.gaps]
        corrupt = [
            corruption
            for segment in self._segments.values()
            for corruption in segment.corrupt
            if not any(
                gap.host == corruption.host and gap.since <= corruption.since and corruption.until <= gap.until
                for gap in numbering_gaps
            )
        ]
        unwritten = [Gap(path.stem, 0, 0, _get_modified_time(path)) for path in self.files(INCOMPLETE)]
        workers = [
            Gap("", 0, 0, inf, since=self._peers[name], damage=Damage.WORKER, name=name)
            for name in sorted(self._peers.keys() - self._workers)
        ]
        history = pins.history if (pins := get_pins(self.folders)) else None
        damaged = [*unwritten, *self._find_truncations(), *self._find_rotation_gaps(history), *numbering_gaps, *corrupt]
        if history is None:
            return [*damaged, *workers, *infer_gaps(self.sample, self._ignored)]
        return [*history.later(damaged), *workers, *infer_gaps(self.sample, self._ignored, history.has_ended)]

    def _measure_size(self, path: Path) -> int:
        try:
            with self.open(path) as source:
                return source.seek(0, os.SEEK_END)
        except FileNotFoundError:  # rotated away
            return 0

    def _find_truncations(self) -> Iterator[Gap]:
        """Yield a gap for each truncated segment, which line numbers cannot reveal."""
        truncated_paths = {
            path for path, segment in self._segments.items() if segment.is_cut or segment.has_shrunk or not segment.end
        }
        for length_file in self.files(LENGTH):
            path = length_file.with_suffix(SUFFIX)
            try:
                if _read_length(length_file) > path.stat().st_size:
                    truncated_paths.add(path)
            except FileNotFoundError:
                if path not in self._segments:  # otherwise it was read before being rotated away
                    truncated_paths.add(path)
            except ValueError:
                truncated_paths.add(path)
        for path in sorted(truncated_paths):
            until = max(_get_modified_time(path), _get_modified_time(path.with_suffix(LENGTH)))
            since = self._segments.get(path, Segment()).last
            yield Gap(parse_segment_name(path)[1], 0, 0, until, since=since, damage=Damage.TRUNCATED)

    def _find_rotation_gaps(self, history: RotationHistory | None) -> Iterator[Gap]:
        """Yield a gap for each segment whose predecessor is gone: it may have held all lines of a process."""
        known = set(map(parse_segment_name, self._segments))
        for path, segment in self._segments.items():
            folder, host, number = parse_segment_name(path)
            if number > 1 and (folder, host, number - 1) not in known and not (history and path in history.segments):
                yield Gap(host, 0, 0, segment.first or inf, made_way=True)

    def _read_segment(self, path: Path, source: BinaryIO, progress: Callable[[int], object]) -> None:
        host = parse_segment_name(path)[1]
        segment = self._segments.setdefault(path, Segment())
        line_count = 0
        for block, length in read_blocks(source, path, segment):
            line_count += self._ingest_block(path, host, block, Origin(source, segment.end - length))
            progress(length)
            if not segment.last and (line_count > _MAX_UNREADABLE_LINES or segment.end > LIST_LIMIT):
                raise UnreadableText(path, _("no es un diario: ninguna de sus líneas es un evento"))

    def _ingest_block(self, path: Path, host: str, block: bytes | list[str], origin: Origin) -> int:
        """Take in a block, at once if it can be folded and all its lines are ordinary. Return the number of lines."""
        if self.index and isinstance(block, bytes) and (stored_block := self.index.lines.take(block, host, origin)):
            self.events += stored_block.events
            for event in stored_block.workers:
                self._record_worker(event)
            self._segments[path].advance(stored_block.first)
            self._segments[path].advance(stored_block.last)
            return stored_block.events
        lines = split_lines(block[:-1]) if isinstance(block, bytes) else block
        self._ingest_lines(path, host, lines)
        if self.index:
            self.index.lines.flush()
        return len(lines)

    def _ingest_lines(self, path: Path, host: str, lines: Iterable[str]) -> None:
        segment = self._segments[path]
        writers = self._writers
        corrupt = segment.corrupt
        record_event = (
            self.index.lines.add if self.index else partial(self._record_task, cast("dict[str, Task]", self.tasks))
        )
        for line in lines:
            try:
                event = _parse_strictly(line)
                writer = writers[host, event.process]
                number = int(event.number)
                time = int(event.time)
                if not writer.has(number):  # otherwise it comes from a copy of the journal
                    if event.kind == "worker":
                        self._record_worker(event)
                    else:
                        record_event(event, writer)
                    writer.note(number, time)
                    self.events += 1
            except ValueError:
                if version_match := _match_version(line):
                    check_version(path, version_match[1], int(VERSION))
                if line:  # an empty line only terminates a torn one
                    self.unreadable += 1
                    if not corrupt or corrupt[-1].until < inf:
                        corrupt.append(Gap(host, 0, 0, inf, since=segment.last, damage=Damage.CORRUPT))
                continue
            segment.advance(time)

    def _record_worker(self, event: Event) -> None:
        self._workers.add(event.name)
        peer = event.detail or event.name
        time = int(event.time)
        self._peers[peer] = min(time, self._peers.get(peer, time))

    def _record_task(self, tasks: dict[str, Task], event: Event, writer: Writer) -> None:
        if event.name in self.ignore or is_probe(event.task):
            self._ignored.add(event.task)
            return
        task = tasks.get(event.task) or Task()
        task.note(event, writer.host, writer.name)
        if task.successors and self.ignore:
            task.successors = tuple(successor for successor in task.successors if successor.name not in self.ignore)
        if not task.host:  # `expects` and `expires` follow another line of their task
            raise ValueError(event.task)
        tasks[event.task] = task


def _read_length(record: Path) -> int:
    """Return the number in a length file. Raises OSError and ValueError."""
    with files.open_bytes(record, "rb") as source:
        return int(source.read(_LENGTH_LIMIT) or 0)


def _parse_strictly(line: str) -> Event:
    """Parse a line. Raises ValueError also for characters that no writer produces."""
    if not line.removesuffix("\r").replace("\t", "").isprintable():
        raise ValueError(line[:100])
    return parse(line.removesuffix("\r"))


def _get_modified_time(path: Path) -> float:
    """Return a time after the last write to a file, in microseconds; 0 if the file is gone."""
    try:
        return path.stat().st_mtime * 1e6 + _MINUTE
    except FileNotFoundError:
        return 0


def stream_events(journals: Journals) -> Iterator[Event]:
    """Yield every event, each host's in order. Raises OSError."""
    for path in journals.files():
        with suppress(FileNotFoundError), journals.open(path) as source:  # it may have been rotated
            yield from read_events(source, path, Segment())


def read_deliveries(journals: Journals, start: int) -> Iterator[Event]:
    """Yield the publications and receipts from `start` on (microseconds). Raises OSError."""
    kinds = (Kind.PUBLISHED, Kind.RECEIVED)
    return (event for event in stream_events(journals) if event.kind in kinds and int(event.time) >= start)
