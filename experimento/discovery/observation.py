"""Watch the journals of this machine while one request is sent, and pick out its tasks."""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from celery_accounting.event import Event, Kind
from comun.config.settings import is_loopback
from comun.http.client import Response
from experimento.discovery import machine
from experimento.discovery.trace import locate_id
from experimento.journal.tail import JournalEntry, JournalTail
from experimento.journal.trace import Trace
from experimento.workload.client import GRACE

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
