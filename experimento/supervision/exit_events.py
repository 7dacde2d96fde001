"""Record process exits in the event log and the store, so that the monitor need not wait for a heartbeat timeout."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection

from comun.i18n.language import LANGUAGES, N_, use_language
from comun.messages import Role
from experimento.runs.events import EventKind, describe_exit_code
from experimento.supervision.event_log import EventLog
from experimento.supervision.outage_tracker import OutageTracker
from experimento.supervision.plan import BEAT, BROKER, ChildSpec
from experimento.supervision.probes import ProcessExit
from experimento.supervision.running import is_alive
from observatorio.watch.outages import OutageKind, ProcessOutage

NAME = N_("api (uno de sus procesos)")  # the process name in the exit events of API workers
_ONE_OF_ITS_PROCESSES = "uno de sus procesos"  # their stored exit reason


class ExitReporter:
    """Record process exits and report them to the store in order, retrying until each report succeeds."""

    def __init__(
        self, events: EventLog, outages: OutageTracker, tell: Callable[[ProcessExit], Awaitable[bool]]
    ) -> None:
        """`tell` reports one exit, and returns False if the report should be retried."""
        self._events = events
        self._outages = outages
        self._report = tell
        self._pending: list[ProcessExit] = []
        self._lock = asyncio.Lock()
        self._servers = ApiWorkers(is_alive)
        self._awaits_server = False  # the API's last worker has exited

    def note(self, spec: ChildSpec, pid: int, *, since: float, code: int, asked: bool) -> None:
        """Record that a process exited at `since` (epoch seconds). `asked` means that the supervisor stopped it."""
        self._events.note(EventKind.STOPPED if asked else EventKind.ENDED, spec.name, code=code)
        if not asked:
            self._outages.begin(spec.name, OutageKind.EXIT, since, _describe_exit(code))
        if spec.stage not in (BROKER, BEAT) and not spec.is_service:  # only the roles have heartbeats
            self._pending.append(ProcessExit(spec.role, pid, since, None if asked else _describe_exit(code)))

    def note_servers(self, main: int | None, seen: Collection[int] | None) -> None:
        """Record the exits of API workers. `main` is granian's PID; `seen` has the worker PIDs with a heartbeat."""
        now = time.time()
        ended_pids = self._servers.ended(main, seen)
        for pid in ended_pids:
            self._events.note(EventKind.ENDED, NAME, at=now)
            self._pending.append(ProcessExit(Role.API.id, pid, now, _ONE_OF_ITS_PROCESSES))

        if self._awaits_server and self._servers.is_any_alive:
            self._outages.end(Role.API.id, OutageKind.EXIT, now)
            self._awaits_server = False
        if ended_pids and self._servers.is_any_alive:
            self._outages.add(ProcessOutage(OutageKind.EXIT, Role.API.id, now, how=_ONE_OF_ITS_PROCESSES))
        elif ended_pids:
            self._outages.begin(Role.API.id, OutageKind.EXIT, now, _ONE_OF_ITS_PROCESSES)
            self._awaits_server = True

    async def tell(self) -> None:
        """Report the pending exits. If the store is unreachable, they remain pending until the next call."""
        async with self._lock:
            while self._pending and await self._report(self._pending[0]):
                del self._pending[0]
        await self._outages.report()


class ApiWorkers:
    """Track the API's worker processes, which granian restarts without notifying the supervisor."""

    def __init__(self, is_alive: Callable[[int], bool]) -> None:
        self._is_alive = is_alive
        self._main: int | None = None
        self._pids: set[int] = set()
        self._dead: set[int] | None = None  # None until the heartbeats have been read under this `main`

    @property
    def is_any_alive(self) -> bool:
        return bool(self._pids)

    def ended(self, main: int | None, seen: Collection[int] | None) -> set[int]:
        """Return the workers that exited since the last poll, except when granian itself (`main`) has changed.

        `seen` is None if the heartbeats could not be read.
        """
        if main != self._main:
            self._main = main
            self._pids = set()
            self._dead = None
        known = self._pids.union(seen or ())
        dead = {pid for pid in known if not self._is_alive(pid)}
        # A worker may send its first heartbeat and die between two polls. But those that are dead at the first
        # reading belonged to an earlier granian.
        ended = dead & self._pids if self._dead is None else dead - self._dead
        self._pids = known - dead
        if main is not None and seen is not None:
            self._dead = dead
        elif self._dead is not None:
            self._dead |= dead
        return ended


def _describe_exit(code: int) -> str:
    """Describe an exit code in Spanish, the language of stored texts. The dashboard translates it for display."""
    with use_language(LANGUAGES[0]):
        return describe_exit_code(code)
