"""The supervisor's queries to the running suite: readiness, progress and remaining work."""

import http.client
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, cast
from urllib.parse import urlsplit

import redis

from comun import store
from comun.consumers import find_write_refusal
from comun.errors import StoreUnavailable
from comun.messages import Role, Status
from comun.messaging import queues
from comun.messaging.dead_letters import DeadLetters
from comun.secrets import mask_url
from comun.store import entries, heartbeat, role_errors
from comun.store.outbox import Outbox
from comun.store.service_states import ServiceReport, write_services
from experimento.supervision.dead_letter_notices import NewestLetter
from experimento.supervision.running import is_alive
from observatorio.watch.alerts.health import ChannelFailure, read_failures
from observatorio.watch.outages import ProcessOutage
from observatorio.watch.targets.journal import Journal


class WorkSnapshot(NamedTuple):
    """A snapshot of pending and completed work."""

    waiting: dict[str, int]  # queue: messages in it
    done: dict[int, int]  # pid of a worker on this host: messages it has taken
    servers: frozenset[int] = frozenset()  # pids of the API's processes on this host
    in_flight: int | None = None  # unfinished checks
    ended: int | None = None  # checks finished since the store was created
    write_refusal: str = ""  # the error code while the store refuses writes, and so heartbeats
    dead_letter: NewestLetter | None = None
    errors: Sequence[role_errors.RoleError] = ()
    failing_channels: Mapping[str, ChannelFailure] = {}


class ProcessExit(NamedTuple):
    """A process exit."""

    role: str
    pid: int
    at: float  # epoch seconds
    how: str | None  # its exit code or signal; None if the supervisor stopped it


class Probes:
    """Each method tries once and returns within about two seconds. An unreachable server raises no error."""

    def __init__(self, store_url: str, url: str, broker_url: str = "") -> None:
        """`url` is the API's URL. Without `broker_url`, the store is also the broker."""
        self._store_url = store_url
        self._broker_url = broker_url or store_url
        self._store = store.connect(store_url)
        self._queues = queues.connect(self._broker_url, self._store)
        self._outbox = Outbox(self._store)
        self._address = urlsplit(url)
        self._has_periodic_tasks: dict[int, bool] = {}  # by a worker's PID

    def broker_answers(self, _pid: int = 0) -> bool:
        """Return whether the broker answers PING, which it does once its data is loaded."""
        try:
            with store.translate_errors():
                return bool(self._store.ping())
        except StoreUnavailable as exc:
            # A Redis that cannot save its data answers PING with that error.
            return isinstance(exc.__cause__, redis.ResponseError) and store.refusal(exc.__cause__) == "MISCONF"

    def trouble(self) -> str:
        """Return the address and error of the store or broker if one is unreachable, else ""."""
        url = self._store_url
        try:
            with store.translate_errors():
                self._store.ping()
            url = self._broker_url
            self._queues.is_busy()
        except StoreUnavailable as exc:
            return f"{mask_url(url)}: {exc}"
        return ""

    def worker_beats(self, pid: int) -> bool:
        """Return whether the worker with this PID has sent a heartbeat, which means that it is consuming."""
        with suppress(StoreUnavailable):
            for beat in self._read_beats():
                if beat["pid"] == pid:
                    self._has_periodic_tasks[pid] = bool(beat.get("has_periodic_tasks"))
                    return True
        return False

    def has_periodic_tasks(self, pid: int) -> bool:
        """Return whether a worker has a `beat_schedule`, by the heartbeat that showed it ready."""
        return self._has_periodic_tasks.pop(pid, False)

    def api_is_ready(self, _pid: int = 0) -> bool:
        """Return whether the API answers `GET /health/live`. A user's hook may refuse the request: that counts too."""
        connection = http.client.HTTPConnection(self._address.hostname or "", self._address.port, timeout=2)
        try:
            connection.request("GET", "/health/live")
            # Until the API listens, macOS's AirPlay Receiver may answer on port 5000.
            return not connection.getresponse().getheader("Server", "").startswith("AirTunes")
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()

    def replicas(self) -> int | None:
        """Count the replicas that the store has; None when it does not answer."""
        with suppress(StoreUnavailable), store.translate_errors():
            return int(cast("dict[str, int]", self._store.info("replication"))["connected_slaves"])
        return None

    def in_flight(self) -> int | None:
        """Count the unfinished checks; None if the store is unreachable."""
        with suppress(StoreUnavailable, redis.ResponseError):  # wrong key type, until a worker moves the key aside
            return self._outbox.size()
        return None

    def work(self) -> WorkSnapshot | None:
        """Return a snapshot of pending and completed work; None if the broker is unreachable."""
        with suppress(StoreUnavailable), store.translate_errors():
            pipe = self._store.pipeline(transaction=False)
            pipe.zcard(store.OUTBOX)
            pipe.hmget(store.TOTALS, [status.name.lower() for status in Status])
            in_flight, totals = entries.fetch_replies(pipe)
            beats = self._read_beats()
            return WorkSnapshot(
                waiting=self._queues.waiting(),
                done={beat["pid"]: beat["done"] for beat in beats},
                servers=frozenset(beat["pid"] for beat in beats if beat["role"] == Role.API.id),
                in_flight=in_flight,
                ended=sum(map(_count, totals or ())),
                write_refusal=find_write_refusal(self._store),
                dead_letter=self._read_newest_dead_letter(),
                errors=role_errors.read_errors(self._store),
                failing_channels=read_failures(self._store),
            )
        return None

    def tell_missing(self, names: Sequence[str]) -> None:
        """Store the names of crash-looping processes for `/health/ready`. The entry expires unless refreshed."""
        with suppress(StoreUnavailable):
            heartbeat.record_given_up(self._store, names)

    def report_services(self, services: Sequence[ServiceReport]) -> None:
        """Store the state of the user's services. It expires unless refreshed."""
        with suppress(StoreUnavailable):
            write_services(self._store, services)

    def report_outages(self, outages: Sequence[ProcessOutage]) -> bool:
        """Record outages on the timeline. Return False if the store is unreachable."""
        with suppress(StoreUnavailable):
            Journal(self._store).write_outages(outages)
            return True
        return False

    def tell_end(self, end: ProcessExit) -> bool:
        """Record a process exit in the store. Return False if the store is unreachable."""
        with suppress(StoreUnavailable):
            here = socket.gethostname()
            beats = heartbeat.read_beats(self._store)
            silent = [
                name
                for name, beat in beats.items()
                if (beat["role"], beat["host"]) == (end.role, here) and not is_alive(beat["pid"])
            ]
            last = beats.get(f"{end.role}@{here}:{end.pid}")
            was_store_up = time.time() - end.at < heartbeat.MISSED  # otherwise its beats could not arrive
            if last and was_store_up:  # a process that dies while it is paused cannot report that itself
                heartbeat.record_silence(self._store, end.role, last["beat"], end.at)
            heartbeat.record_exit(self._store, end.role, end.pid, at=end.at, how=end.how, silent=silent)
            return True
        return False

    def pause_schedule(self) -> None:
        """Stop the scheduled checks of named targets for a second."""
        with suppress(StoreUnavailable), store.translate_errors():
            self._store.set(store.SCHEDULE_PAUSED, 1, ex=1)

    def tell_broker_stops(self) -> None:
        """Record that the broker is being stopped on purpose, so that its next start is not reported as a restart."""
        with suppress(StoreUnavailable), store.translate_errors():
            self._store.delete(store.BROKER_RUN)

    def _read_newest_dead_letter(self) -> NewestLetter | None:
        letters = DeadLetters(self._store)
        for letter in letters.peek(1):
            return NewestLetter(letter["at"], letter["queue"], letter["task"], letter["reason"], letters.count())
        return None

    def _read_beats(self) -> list[dict[str, Any]]:
        beats = heartbeat.read_live_beats(self._store, time.time())
        return [beat for beat in beats if beat["host"] == socket.gethostname()]


def _count(text: str | None) -> int:
    return int(text) if text and text.isascii() and text.isdecimal() and len(text) < 20 else 0
