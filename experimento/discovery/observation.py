"""Watch this machine's journals while one request is sent: find its id in the response, and trace its tasks."""

import re
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from celery_accounting.event import CHORD_UNLOCK, REQUEUED, Event, Kind
from comun.config.settings import is_loopback
from comun.http.client import Response
from comun.http.conditions import parse_json
from comun.inputs.id_spelling import as_uuid, canonical
from experimento.discovery import machine
from experimento.discovery.call import iter_json_leaves
from experimento.journal.tail import JournalEntry, JournalTail
from experimento.system.answers import search_first_group
from experimento.workload.client import GRACE

_FAILURES = (Kind.FAILED, Kind.REJECTED, Kind.REVOKED)


@dataclass(frozen=True, slots=True)
class Trace:
    """The events of one request, in the order in which they were read."""

    entries: Sequence[JournalEntry]

    @classmethod
    def of(cls, name: str, entries: Sequence[JournalEntry]) -> "Trace":
        """Select the events of the request that has this id, or a task with this id."""
        events = [entry.event for entry in entries if entry.event.task]
        requests = {name, *(event.request for event in events if event.task == name)} - {""}
        tasks = {event.task for event in events if name == event.task or event.request in requests}
        while more := {event.task for event in events if event.parent in tasks and not event.request} - tasks:
            tasks |= more
        return cls([entry for entry in entries if entry.event.task in tasks])

    def events(self, *kinds: Kind) -> list[Event]:
        return [entry.event for entry in self.entries if entry.event.kind in kinds]

    @property
    def tasks(self) -> dict[str, str]:
        """The name of each task by id, in the order of their first events."""
        events = sorted((entry.event for entry in self.entries), key=lambda event: int(event.time))
        return {event.task: event.name for event in events if event.name != CHORD_UNLOCK}

    @property
    def hops(self) -> Counter[str]:
        """The number of tasks of each name."""
        return Counter(self.tasks.values())

    @property
    def folders(self) -> list[Path]:
        return list(dict.fromkeys(entry.folder for entry in self.entries))

    @property
    def queues(self) -> set[str]:
        return {event.detail for event in self.events(Kind.PUBLISHED, Kind.RECEIVED)}

    @property
    def receivers(self) -> set[tuple[str, str]]:
        """The host and the process of each worker that received a task."""
        return {(entry.host, entry.event.process) for entry in self.entries if entry.event.kind == Kind.RECEIVED}

    @property
    def failures(self) -> list[Event]:
        finished = {event.task for event in self.events(Kind.FINISHED)}
        return [event for event in self.events(*_FAILURES) if event.task not in finished and event.detail != REQUEUED]

    @property
    def unfinished(self) -> list[str]:
        """The names of the tasks that have not ended."""
        ended = {event.task for event in (*self.events(Kind.FINISHED), *self.failures)}
        names = {entry.event.task: entry.event.name for entry in self.entries}
        return list(dict.fromkeys(name for task, name in names.items() if task not in ended))

    @property
    def work(self) -> float:
        """The seconds for which its finished tasks occupied a worker."""
        started = {event.task: int(event.time) for event in self.events(Kind.STARTED)}
        ends = (event for event in self.events(Kind.FINISHED) if event.task in started)
        return sum(max(0, int(event.time) - started[event.task]) for event in ends) / 1e6


_POLL = 0.05  # seconds
_QUIET = 0.5  # seconds without an event after the last task, in case it has a successor
_BUSY_WORKER = 10.0  # seconds to wait for a receipt when the publisher has no journal


@dataclass(slots=True)
class RequestMatch:
    """The request in the journals. `place` is its `[request] id` table; empty if the client sends the id."""

    name: str
    place: dict[str, str]
    others: list[str] = field(default_factory=list)  # names of the other first tasks, if it was told by its moment


class JournalObserver:
    """The journals that may belong to the application at a URL."""

    def __init__(self, url: str, given: Sequence[Path], ours: Mapping[str, str]) -> None:
        """Start watching the `given` folders, this directory's, and those of the local server and workers."""
        parts, cwd = urlsplit(url), Path.cwd().resolve()
        is_local = is_loopback(parts.hostname or "") or parts.hostname == "0.0.0.0"  # noqa: S104 nothing is bound
        self.server = machine.find_server(parts.port or (443 if parts.scheme == "https" else 80)) if is_local else []
        workers = machine.find_workers()
        homes = {cwd, *(process.cwd for process in self.server if process.cwd)} - {Path(cwd.anchor)}
        self.nearby = [worker for worker in workers if any(map(worker.is_in, homes))]
        self.given = [path.resolve() for path in given]
        self._own_paths = {*self.given, (cwd / (ours.get("CELERY_ACCOUNTING_DIR") or machine.JOURNALS)).resolve()}
        self._own_paths |= {folder for process in (*self.server, *self.nearby) for folder in process.journals()}
        folders = self._own_paths | {folder for worker in workers for folder in worker.journals()}
        # A folder is read with its subfolders.
        self.folders = sorted(folder for folder in folders if not folders.intersection(folder.parents))
        self._tail = JournalTail(self.folders)
        self._entries: list[JournalEntry] = []

    @property
    def own_folders(self) -> list[Path]:
        """The existing folders that were given, or that belong to this directory or to the server."""
        return [folder for folder in sorted(self._own_paths) if folder.is_dir()]

    def start(self) -> None:
        """Forget the events so far."""
        self._tail.read()

    def identify(self, response: Response, sent: Sequence[str], wait: float) -> RequestMatch | None:
        """Find the request among the new events: by an id that it `sent` or got, or else by its publication."""
        started_at = time.monotonic()
        while True:
            self._entries += self._tail.read()
            events = [entry.event for entry in self._entries if entry.event.task]
            ids = list(dict.fromkeys(name for event in events for name in (event.request, event.task) if name))
            if name := next((name for name in sent if name in ids), ""):
                return RequestMatch(name, {})
            if located := locate_id(response, ids):
                return RequestMatch(*located)
            elapsed = time.monotonic() - started_at
            if (published := self._list_published()) and elapsed >= _QUIET:
                first = published[0]
                requests = {event.request or event.task: event.name for event in published}
                return RequestMatch(first.request or first.task, {"task": first.name}, list(requests.values())[1:])
            if elapsed >= (max(GRACE, min(wait, _BUSY_WORKER)) if self.own_folders else GRACE):
                return None
            time.sleep(_POLL)

    def follow(self, name: str, wait: float, waiting: Callable[[Sequence[str]], object]) -> Trace:
        """Wait up to `wait` seconds for a request's tasks to end. `waiting` is called once if that takes a while."""
        started_at = changed = time.monotonic()
        trace, has_notified = Trace.of(name, self._entries), False
        while (now := time.monotonic()) < started_at + wait and (trace.unfinished or now < changed + _QUIET):
            if trace.unfinished and now > started_at + GRACE and not has_notified:
                waiting(trace.unfinished)
                has_notified = True
            time.sleep(_POLL)
            if entries := self._tail.read():
                self._entries += entries
                size, trace = len(trace.entries), Trace.of(name, self._entries)
                changed = time.monotonic() if len(trace.entries) > size else changed
        return trace

    def has_received(self) -> bool:
        """Return whether one of the application's workers has received any task since the request."""
        return any(entry.event.kind == Kind.RECEIVED and self._is_own(entry) for entry in self._entries)

    def _list_published(self) -> list[Event]:
        """Return the first tasks that the server has published; if it has none, those in the application's folders."""
        first = [entry for entry in self._entries if entry.event.kind == Kind.PUBLISHED and not entry.event.parent]
        pids = {str(process.pid) for process in self.server}
        by_server = [entry.event for entry in first if entry.event.process.partition(".")[0] in pids]
        return by_server or [entry.event for entry in first if self._is_own(entry)]

    def _is_own(self, entry: JournalEntry) -> bool:
        return any(folder.is_relative_to(entry.folder) for folder in self._own_paths)


_UUID = r"[0-9a-fA-F]{8}(?:-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}"
_DISTINCTIVE = 8  # characters from which an id is recognised anywhere; `17` needs a telling name
_ID_NAME = re.compile(r"(?:\b|_)(?:id|pk|uuid|number)$|[a-z]Id$|location$", re.IGNORECASE)
_CONTEXT = re.compile(r"[^\d\n]{0,24}\Z")  # text before an id that is likely to be the same in every response
_IN_LIST = re.compile(r"<(?:li|tr)\b(?:(?!</(?:li|tr|ul|ol|table)>).)*\Z", re.IGNORECASE | re.DOTALL)
_LOOKBACK = 2_000  # characters


def locate_id(response: Response, ids: Collection[str]) -> tuple[str, dict[str, str]] | None:
    """Return one of the `ids` that the response contains, and its place.

    An id in a list of several items is skipped: under load, another request's id would be in that place.
    """
    return next(_iter_id_locations(response, ids), None)


def _iter_id_locations(response: Response, ids: Collection[str]) -> Iterator[tuple[str, dict[str, str]]]:
    known, document = {canonical(name): name for name in ids}, parse_json(response.body)
    values = [
        ({"json": pointer}, pointer, text)
        for pointer, text in iter_json_leaves(document)
        if not re.search(r"/\d+(/|$)", pointer)
    ]
    values.sort(key=lambda value: (not _ID_NAME.search(value[1]), len(value[1])))
    values += [({"header": name}, name, text) for name, text in response.headers.items()]
    for location, name, text in values:
        if canonical(text) in known and (len(text) >= _DISTINCTIVE or _ID_NAME.search(name)):
            yield known[canonical(text)], location
    is_json = isinstance(document, dict | list)
    for location, name, text in [*values, *([] if is_json else [({}, "", response.body.decode(errors="replace"))])]:
        for request in ids:
            if (len(request) >= _DISTINCTIVE or name.lower() == "location") and (
                pattern := _build_id_pattern(text, request)
            ):
                yield request, {**location, "text": pattern}


def _build_id_pattern(text: str, request: str) -> str:
    """Return an expression that finds this id, and no other value, in a text; or ""."""
    shape = _UUID if as_uuid(request) else r"\d+" if request.isdecimal() else r"[\w-]+"
    for match in re.finditer(rf"(?<![0-9A-Za-z]){re.escape(request)}(?![0-9A-Za-z])", text):
        before = text[max(0, match.start() - _LOOKBACK) : match.start()]
        context = re.sub(r"\\([ &#~-])", r"\1", re.escape(search_first_group(_CONTEXT.pattern, before).lstrip()))
        pattern = f"{context}({shape})"
        if set(re.findall(pattern, text)) == {request} and not _IN_LIST.search(before):
            return pattern
    return ""
