"""Watch the journals of this machine while one request is sent, and pick out its tasks."""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from celery_accounting.event import Event, Kind
from comun.config.addresses import is_loopback
from comun.http.client import Response
from experimento.discovery import applications
from experimento.discovery.trace import locate_id
from experimento.journal.tail import JournalEntry, JournalTail
from experimento.journal.trace import Trace
from experimento.journal.worker_records import read_beats, read_delays
from experimento.processes import machine
from experimento.workload.client import GRACE

_POLL = 0.05  # seconds
_QUIET = 0.5  # seconds without an event after the last task, in case it has a successor
_DISTINCTIVE = 8  # characters from which two applications do not have an id in common
_BUSY_WORKER = 10.0  # seconds to wait for a receipt when the publisher has no journal
_DISTANT = 120.0  # seconds; the deadline that `init` writes for an unfinished task does not cover a longer countdown


@dataclass(slots=True)
class RequestMatch:
    """The request in the journals. `place` is its `[request] id` table; empty if the client sends the id."""

    name: str
    place: dict[str, str]
    others: list[str] = field(default_factory=list)  # names of the independent tasks that were published with it
    other_ids: list[str] = field(default_factory=list)  # their requests
    is_late: bool = False  # it was published well after the response


class JournalObserver:
    """The journals that may belong to the application at a URL.

    Events belong to the request only if they carry its id, if the server that answered published them, or if the user
    named their folder, which by default is this directory's journal.
    Where a process runs decides only which folders are watched, and which hints are given.
    """

    def __init__(self, url: str, given: Sequence[Path], ours: Mapping[str, str]) -> None:
        """Start watching the `given` folders, this directory's, and those of the local server and workers."""
        parts = urlsplit(url)
        cwd = Path.cwd().resolve()
        is_local = is_loopback(parts.hostname or "") or parts.hostname == "0.0.0.0"  # noqa: S104 nothing is bound
        self.server = machine.find_server(parts.port or (443 if parts.scheme == "https" else 80)) if is_local else []
        workers = machine.find_workers()
        homes = {cwd, *(process.cwd for process in self.server if process.cwd)} - {Path(cwd.anchor)}
        self.nearby = [worker for worker in workers if any(map(worker.is_in, homes))]
        self.given = [path.resolve() for path in given]
        self._default = (cwd / (ours.get("CELERY_ACCOUNTING_DIR") or machine.JOURNALS)).resolve()
        self._own_paths = {*self.given, self._default}
        self._own_paths |= {folder for process in (*self.server, *self.nearby) for folder in process.journals()}
        folders = self._own_paths | {folder for worker in workers for folder in worker.journals()}
        # A folder is read with its subfolders.
        self.folders = sorted(folder for folder in folders if not folders.intersection(folder.parents))
        self._tails = [JournalTail([directory]) for directory in applications.list_directories(folders)]
        self._entries: dict[tuple[str, Event], JournalEntry] = {}

    @property
    def own_folders(self) -> list[Path]:
        """The existing folders that were given, or that belong to this directory or to the server."""
        return [folder for folder in sorted(self._own_paths) if folder.is_dir()]

    def may_be_celery(self) -> bool:
        """Return whether a worker beside the application, or a journal, suggests that it uses Celery."""
        has_events = bool(self.list_unattributed()) or self.has_received()
        return bool(self.nearby or self.own_folders) or has_events or self.has_server_journal()

    def start(self) -> None:
        """Forget the events so far."""
        for tail in self._tails:
            tail.read()
        self._entries.clear()

    def has_server_journal(self) -> bool:
        """Return whether the server is known to keep a journal: it has the loader, or has a segment open."""
        if any("celery_accounting" in (process.environment or {}).get("CELERY_LOADER", "") for process in self.server):
            return True
        family = machine.list_family(process.pid for process in self.server)
        # A process without an environment and a folder yields only the folders of its open segments.
        return any(any(machine.LocalProcess(pid).journals()) for pid in family)

    def identify(self, response: Response, sent: Sequence[str], wait: float) -> RequestMatch | None:
        """Find the request among the new events: by an id that it `sent` or got, or else by its publication."""
        started_at = time.monotonic()
        time.sleep(_QUIET)  # a server may publish after it has answered
        while True:
            self._read()
            if match := self._match(response, sent):
                match.is_late = time.monotonic() - started_at > GRACE / 2
                return match
            if time.monotonic() - started_at >= (max(GRACE, min(wait, _BUSY_WORKER)) if self.own_folders else GRACE):
                return None
            time.sleep(_POLL)

    def follow(
        self, name: str, wait: float, waiting: Callable[[Sequence[str]], object], others: Sequence[str] = ()
    ) -> Trace:
        """Wait up to `wait` seconds for the tasks of a request, and of the `others`, to end.

        `waiting` is called once if that takes a while.
        """

        def trace_awaited(*names: str) -> Trace:
            return drop_distant_tasks(self._trace(names), wait)

        started_at = changed = own_ended = time.monotonic()
        trace = trace_awaited(name, *others)
        has_notified = False
        while (now := time.monotonic()) < started_at + wait and (trace.unfinished or now < changed + _QUIET):
            if trace.unfinished and now > started_at + GRACE and not has_notified:
                waiting(trace.unfinished)
                has_notified = True
            time.sleep(_POLL)
            self._read()
            if trace_awaited(name).unfinished or not others:
                own_ended = time.monotonic()
            elif time.monotonic() > own_ended + _BUSY_WORKER:  # such as a reminder
                break
            size = len(trace.entries)
            trace = trace_awaited(name, *others)
            changed = time.monotonic() if len(trace.entries) > size else changed
        return self._trace([name, *others])

    def has_received(self) -> bool:
        """Return whether a worker with one of the `own_folders` has received any task since the request."""
        return any(entry.event.kind == Kind.RECEIVED and self._is_own(entry) for entry in self._entries.values())

    def list_unattributed(self) -> list[JournalEntry]:
        """Return the publications in the `own_folders` since the request. Any application may have made them."""
        return list(filter(self._is_own, self._list_first_tasks()))

    def _read(self) -> None:
        """Add the new events, each with the very directory that holds it: a tail also reads those of subfolders."""
        for entry in (entry for tail in self._tails for entry in tail.read()):
            earlier = self._entries.get((entry.host, entry.event))
            if earlier is None or entry.folder.is_relative_to(earlier.folder):
                self._entries[entry.host, entry.event] = entry

    def _trace(self, names: Sequence[str]) -> Trace:
        entries = list(self._entries.values())
        return Trace(list(dict.fromkeys(entry for name in names for entry in Trace.of(name, entries).entries)))

    def _match(self, response: Response, sent: Sequence[str]) -> RequestMatch | None:
        first_tasks = self._list_first_tasks()
        pids = machine.list_family(process.pid for process in self.server)
        by_server = [entry for entry in first_tasks if machine.find_pid(entry.host, entry.event.process) in pids]
        ids = [
            name
            for name in _list_ids(self._entries.values())
            if len(name) >= _DISTINCTIVE or not by_server or name in _list_ids(by_server)
        ]
        if name := next((name for name in sent if name in ids), ""):
            match = RequestMatch(name, {})
        elif located := locate_id(response, ids):
            match = RequestMatch(*located)
        elif published := by_server or self._select_given(first_tasks):
            first = published[0].event
            match = RequestMatch(first.request or first.task, {"task": first.name})
        else:
            return None
        # The process that published the request's task is the server, also behind a proxy.
        own = [entry for entry in self._trace([match.name]).entries if entry in first_tasks]
        publishers = {(entry.host, entry.event.process) for entry in own}
        others = {
            entry.event.request or entry.event.task: entry.event.name
            for entry in first_tasks
            if entry not in own and (entry.host, entry.event.process) in publishers
        }
        match.others = list(others.values())
        match.other_ids = list(others)
        return match

    def _list_first_tasks(self) -> list[JournalEntry]:
        entries = self._entries.values()
        return [entry for entry in entries if entry.event.kind == Kind.PUBLISHED and not entry.event.parent]

    def _select_given(self, entries: Sequence[JournalEntry]) -> list[JournalEntry]:
        """Return the publications in the folders that the user named, unless several applications write there."""
        named = self.given or [self._default]
        workers = applications.group_workers(named)
        if applications.is_one_application([worker for group in workers.values() for worker in group]):
            folders = applications.list_directories(named)
        else:
            folders = [folder for folder in named if applications.is_one_application(workers.get(folder, ()))]
        beats = {(beat.host, beat.process) for beat in read_beats(named)}
        return [
            entry for entry in entries if entry.folder in folders and (entry.host, entry.event.process) not in beats
        ]

    def _is_own(self, entry: JournalEntry) -> bool:
        return any(map(entry.folder.is_relative_to, self._own_paths))


def drop_distant_tasks(trace: Trace, wait: float = 0.0) -> Trace:
    """Return a trace without the tasks that a worker holds for much later, and for longer than `wait` seconds."""
    started = {event.task for event in trace.events(Kind.STARTED)}
    held = {event.task for event in trace.events(Kind.RECEIVED)} - started
    delays = read_delays(trace.folders) if held else {}
    distant = {task for task in held if delays.get(task, 0.0) > max(wait, _DISTANT)}
    return Trace([entry for entry in trace.entries if entry.event.task not in distant])


def _list_ids(entries: Iterable[JournalEntry]) -> list[str]:
    events = (entry.event for entry in entries if entry.event.task)
    return list(dict.fromkeys(name for event in events for name in (event.request, event.task) if name))
