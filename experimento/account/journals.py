"""Read `celery_accounting` journals into tasks, and detect missing lines."""

import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from math import inf
from pathlib import Path
from typing import BinaryIO, cast

from celery_accounting.event import VERSION, Event, parse
from comun import files
from comun.errors import ConfigurationError
from comun.formats import check_version
from comun.i18n.language import _
from comun.inputs.text_reader import LIST_LIMIT, UnreadableText, decode_line, detect_encoding, stream_lines
from comun.installation import accounting_install_command
from experimento.account.folding.index import Index
from experimento.account.folding.lines import Lines
from experimento.account.gaps import SKEW, Damage, Gap, inferred
from experimento.account.tasks import Task
from experimento.account.writers import Writer, Writers

__all__ = ["INCOMPLETE", "SKEW", "SUFFIX", "Gap", "Journals"]

SUFFIX = ".tsv"
INCOMPLETE = ".incomplete"  # HOST.incomplete: its mtime is that host's last failed write, to within a minute
LENGTH = ".length"  # HOST.NUMBER.length: a lower bound on the segment's size
FOLDED_FROM = 8 * 1024 * 1024  # bytes of journals, about 10,000 tasks, from which folding is the faster way
_MINUTE = 60_000_000  # microseconds
_BLOCK = 1 << 22  # bytes read at once
_LINES = 20_000  # lines taken at once from a re-saved journal
_HEAD = 16_384  # bytes that show a file's encoding and line ending
_START = f"{VERSION}\t"  # prefix of every line
_VERSIONED = re.compile(r"([0-9]{1,4})\t[0-9]+\.[^\t]+\t[0-9]+\t[0-9]{16}\t").match  # no torn line matches
_MOST_UNREADABLE = 100_000  # a file with more lines than this and no event is not a journal


@dataclass(slots=True)
class _Segment:
    """The reader's position in one file."""

    end: int = 0  # bytes read
    first: int = 0  # the time of the first line; 0 without one
    last: int = 0  # the time of the latest line
    is_cut: bool = False  # the file ends within a line
    has_shrunk: bool = False  # since it was first read
    corrupt: list[Gap] = field(default_factory=list)  # runs of unreadable lines

    def advance(self, time: int) -> None:
        """Record a readable line, which ends any run of unreadable ones."""
        self.first, self.last = self.first or time, time
        if self.corrupt and self.corrupt[-1].until == inf:
            self.corrupt[-1].until = time


@dataclass
class Journals:
    """An incremental reader of all journals under some folders. Each `read` resumes where the last one stopped.

    Journals that have `folded_from` bytes at the first read go to an `Index`, and `tasks` is then `Lazy`.
    """

    folders: tuple[Path, ...]
    ignore: Collection[str] = ()  # names of tasks that belong to no request
    tasks: Mapping[str, Task] = field(default_factory=dict)
    events: int = 0
    unreadable: int = 0  # unparsable lines; each also leaves a gap in its process's numbering
    folded_from: float = field(default_factory=lambda: FOLDED_FROM, kw_only=True)
    index: Index | None = field(default=None, init=False)
    _writers: Writers = field(default_factory=Writers)
    _segments: dict[Path, _Segment] = field(default_factory=dict)
    _ignored: set[str] = field(default_factory=set)  # ids of the tasks with those names
    _workers: set[str] = field(default_factory=set)  # node names of the workers whose journals are here
    _peers: dict[str, int] = field(default_factory=dict)  # node name → when one of those workers first saw it

    @property
    def sample(self) -> Mapping[str, Task]:
        """The tasks in memory: all of them, or those of the unusual requests and of one request of each shape."""
        return self.tasks if self.index is None else self.index.tasks

    def files(self, suffix: str = SUFFIX) -> list[Path]:
        """Return the files with this suffix, in segment order. Raises OSError for an unreadable folder."""
        paths = (
            Path(place, name)
            for folder in self.folders
            for place, _folders, names in os.walk(folder, onerror=_refuse)
            for name in names
            if name.endswith(suffix)
        )
        return sorted(paths, key=_segment)  # by number: the lines of one process are read in order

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
        return sum(max(0, _size(path) - self._segments.get(path, _Segment()).end) for path in self.files())

    def read(self, progress: Callable[[int], object] = lambda _read: None) -> None:
        """Read all new complete lines, calling `progress` with each block's size in bytes. Raises OSError."""
        if self.index is None and not (self.events or self.tasks) and self.size() >= self.folded_from:
            self.index = Index(Lines(self._writers, self.ignore), self._note_task)
        for path in self.files():
            host, seen = _segment(path)[1], 0
            for block, length in self._blocks(path):
                seen += self._take_block(path, host, block)
                progress(length)
                segment = self._segments[path]
                if not segment.last and (seen > _MOST_UNREADABLE or segment.end > LIST_LIMIT):
                    raise UnreadableText(path, _("no es un diario: ninguna de sus líneas es un evento"))
        if self.index is not None and self.index.update():
            self.tasks = self.index.all_tasks()

    def gaps(self) -> list[Gap]:
        """Return every known gap: missing, unreadable and truncated lines, and missing journals."""
        numbered = [gap for writer in self._writers.values() for gap in writer.gaps]
        corrupt = [
            spot
            for segment in self._segments.values()
            for spot in segment.corrupt
            if not any(g.host == spot.host and g.since <= spot.since and spot.until <= g.until for g in numbered)
        ]
        unwritten = [Gap(path.stem, 0, 0, _modified(path)) for path in self.files(INCOMPLETE)]
        workers = [
            Gap("", 0, 0, inf, since=self._peers[name], damage=Damage.WORKER, name=name)
            for name in sorted(self._peers.keys() - self._workers)
        ]
        damaged = [*unwritten, *self._truncated(), *self._rotated_away(), *numbered, *corrupt]
        return [*damaged, *workers, *inferred(self.sample, self._ignored)]

    def _truncated(self) -> Iterator[Gap]:
        """Yield a gap for each truncated segment, which line numbers cannot reveal."""
        short = {path for path, read in self._segments.items() if read.is_cut or read.has_shrunk or not read.end}
        for record in self.files(LENGTH):
            path = record.with_suffix(SUFFIX)
            try:
                if _length(record) > path.stat().st_size:
                    short.add(path)
            except FileNotFoundError:
                if path not in self._segments:  # otherwise it was read before being rotated away
                    short.add(path)
            except ValueError:
                short.add(path)
        for path in sorted(short):
            until = max(_modified(path), _modified(path.with_suffix(LENGTH)))
            since = self._segments.get(path, _Segment()).last
            yield Gap(_segment(path)[1], 0, 0, until, since=since, damage=Damage.TRUNCATED)

    def _rotated_away(self) -> Iterator[Gap]:
        """Yield a gap for each segment whose predecessor is gone: it may have held all lines of a process."""
        known = {_segment(path): segment for path, segment in self._segments.items()}
        for (folder, host, number), segment in known.items():
            if number > 1 and (folder, host, number - 1) not in known:
                yield Gap(host, 0, 0, segment.first or inf, made_way=True)

    def _blocks(self, path: Path) -> Iterator[tuple[bytes | list[str], int]]:
        """Yield a file's new complete lines in blocks. An unterminated last line is left for the next read."""
        try:
            source = files.open_bytes(path, "rb")
        except FileNotFoundError:
            if path.is_symlink():
                raise
            return  # rotated away: the line numbers will show the gap
        segment = self._segments.setdefault(path, _Segment())
        segment.is_cut = False
        with source:
            if source.seek(0, os.SEEK_END) < segment.end:  # truncated in place: reread, skipping known lines
                segment.end, segment.has_shrunk = 0, True
            source.seek(0)
            head = source.read(_HEAD)
            codec, mark = detect_encoding(head)
            if (codec != "utf-8" and head[mark:].decode(codec, "ignore").startswith(_START)) or _has_only_cr(head):
                yield from _resaved(source, path, segment)
                return
            source.seek(segment.end or (mark if codec == "utf-8" else 0))
            while block := source.read(_BLOCK):
                whole = block.rfind(b"\n") + 1
                if not whole and len(block) < _BLOCK:
                    segment.is_cut = True
                    break
                whole = whole or _BLOCK  # a power failure can leave megabytes without a newline
                source.seek(whole - len(block), 1)
                segment.end = source.tell()
                yield block[:whole], whole

    def _take_block(self, path: Path, host: str, block: bytes | list[str]) -> int:
        """Take in a block, at once if it can be folded and all its lines are ordinary. Return the number of lines."""
        if self.index and isinstance(block, bytes) and (taken := self.index.lines.take(block, host)):
            self.events += taken.events
            for event in taken.workers:
                self._note_worker(event)
            self._segments[path].advance(taken.first)
            self._segments[path].advance(taken.last)
            return taken.events
        lines = _lines(block[:-1]) if isinstance(block, bytes) else block
        self._take(path, host, lines)
        if self.index:
            self.index.lines.flush()
        return len(lines)

    def _take(self, path: Path, host: str, lines: Iterable[str]) -> None:
        segment = self._segments[path]
        writers, corrupt = self._writers, segment.corrupt
        note = self.index.lines.add if self.index else partial(self._note_task, cast("dict[str, Task]", self.tasks))
        for line in lines:
            try:
                event = _checked(line)
                writer = writers[host, event.process]
                number, time = int(event.number), int(event.time)
                if not writer.has(number):  # otherwise it comes from a copy of the journal
                    if event.kind == "worker":
                        self._note_worker(event)
                    else:
                        note(event, writer)
                    writer.note(number, time)
                    self.events += 1
            except ValueError:
                if versioned := _VERSIONED(line):
                    check_version(path, versioned[1], int(VERSION))
                if line:  # an empty line only terminates a torn one
                    self.unreadable += 1
                    if not corrupt or corrupt[-1].until < inf:
                        corrupt.append(Gap(host, 0, 0, inf, since=segment.last, damage=Damage.CORRUPT))
                continue
            segment.advance(time)

    def _note_worker(self, event: Event) -> None:
        self._workers.add(event.name)
        peer, time = event.detail or event.name, int(event.time)
        self._peers[peer] = min(time, self._peers.get(peer, time))

    def _note_task(self, tasks: dict[str, Task], event: Event, writer: Writer) -> None:
        if event.name in self.ignore:
            self._ignored.add(event.task)
            return
        task = tasks.get(event.task) or Task()
        task.note(event, writer.host, writer.name)
        if task.successors and self.ignore:
            task.successors = tuple(successor for successor in task.successors if successor.name not in self.ignore)
        if not task.host:  # `expects` and `expires` follow another line of their task
            raise ValueError(event.task)
        tasks[event.task] = task


def _has_only_cr(head: bytes) -> bool:
    return b"\r" + _START.encode() in head and b"\n" not in head


def _resaved(source: BinaryIO, path: Path, segment: _Segment) -> Iterator[tuple[list[str], int]]:
    """Yield the lines of a journal that was saved as UTF-16 or with CR line endings. No writer appends to it."""
    if source.seek(0, os.SEEK_END) == segment.end:
        return
    source.seek(0)
    lines = stream_lines(source, path, None, allow_nul=True)
    while block := list(islice(lines, _LINES)):
        before, segment.end = segment.end, max(segment.end, source.tell())
        yield block, segment.end - before


def _lines(block: bytes) -> list[str]:
    try:
        return block.decode().split("\n")
    except UnicodeDecodeError:
        return [_line(line) for line in block.split(b"\n")]


def _line(line: bytes) -> str:
    """Decode a line. Windows-1252 is accepted in the task's name and the detail; in an id it means corruption."""
    ids = b"".join(line.split(b"\t")[: Event._fields.index("name")])
    return decode_line(line) if ids.isascii() else line.decode(errors="surrogateescape")


def _length(record: Path) -> int:
    """Return the number in a length file. Raises OSError and ValueError."""
    with files.open_bytes(record, "rb") as source:
        return int(source.read(_HEAD) or 0)


def _checked(line: str) -> Event:
    """Parse a line. Raises ValueError also for characters that no writer produces."""
    if not line.removesuffix("\r").replace("\t", "").isprintable():
        raise ValueError(line[:100])
    return parse(line.removesuffix("\r"))


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:  # rotated away
        return 0


def _modified(path: Path) -> float:
    """Return a time after the last write to a file, in microseconds; 0 if the file is gone."""
    try:
        return path.stat().st_mtime * 1e6 + _MINUTE
    except FileNotFoundError:
        return 0


def _refuse(exc: OSError) -> None:
    if not isinstance(exc, FileNotFoundError):  # the folder is created with the first event
        raise exc


def _segment(path: Path) -> tuple[Path, str, int]:
    """Return the folder, host and number of a segment or its length file; the number is 0 if the name has none."""
    host, _dot, number = path.stem.rpartition(".")
    return (path.parent, host, int(number)) if number.isdecimal() else (path.parent, host or number, 0)
