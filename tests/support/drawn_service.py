"""An HTTP service with the defects of a `Design`, which keeps its own record of every request. Times are seconds.

Its event loop runs in a thread, so it follows `skipping_clock` too. The file `broken` stands for an injected fault.
"""

import asyncio
import json
import os
import random
import sqlite3
import threading
import time
import uuid
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from math import inf
from pathlib import Path

DEADLINE = 30.0  # the default of `[require] deadline`
TIMEOUT = 10.0  # the default of `[load] timeout`
MONITOR_PERIOD = 0.2


@dataclass(frozen=True)
class Design:
    """The defaults are a sound service."""

    latency: float = 0.002
    failure: str = "503"  # how a request fails: with this status, or by `reset`, `hang` or `ok_false`
    failure_share: float = 0.0
    burst: int = 1  # mean number of consecutive failures

    is_keep_alive: bool = True
    is_single_threaded: bool = False
    fails_on_reuse: bool = False
    replicas: int = 1  # a balancer gives each connection to the next one
    has_dead_replica: bool = False

    login: str = ""  # `new_key` or `same_key`
    session: float = inf

    capacity: float = inf  # requests a second
    overload: str = "queue"  # or `refuse`, or `backlog`: it answers at once, and the work queues

    witness: str = ""
    waiting_state: str = "waiting"  # what its URL says of a job that is not done
    hides_unknown_jobs: bool = True  # it says the same of an id that no job has, as `AsyncResult` does; otherwise 404
    earlier_jobs: int = 0  # its log has the ids from 1 to this one, and its ids begin at 1 again
    work_time: float = 0.01
    worker_dead_for: float = 0.0  # from the first request
    lost_share: float = 0.0
    repeated_share: float = 0.0

    takeover: float = 0.0  # under the fault, requests fail for this long
    missed_faults: tuple[int, ...] = ()  # those that the monitor ignores, counted from 1


@dataclass
class Entry:
    """One request in the service's own record."""

    arrived: float
    is_under_fault: bool
    is_failed: bool = False
    ended: float = inf  # when its work was done
    effects: int = 0


class DrawnService:
    def __init__(self, design: Design, folder: Path, seed: int) -> None:
        self.design = design
        self.folder = folder
        self.port = 0
        self.entries: dict[str, Entry] = {}
        self.missed_faults = 0
        self._rng = random.Random(seed)
        self._is_failing = False
        self._connection_numbers = count()
        self._expiries: dict[str, float] = {}
        self._free_at = 0.0
        self._only_thread = asyncio.Lock()

    @contextmanager
    def run(self):
        """Serve on a loopback port."""
        stop = threading.Event()
        is_listening = threading.Event()
        thread = threading.Thread(target=asyncio.run, args=(self._serve(is_listening, stop),), daemon=True)
        thread.start()
        assert is_listening.wait(60)
        try:
            yield self
        finally:
            stop.set()
            thread.join()

    async def _serve(self, is_listening, stop):
        with closing(sqlite3.connect(self.folder / "jobs.sqlite3", timeout=30)) as self._database:
            self._database.executescript(
                "PRAGMA synchronous = OFF; CREATE TABLE shipments (id TEXT);"
                "CREATE TABLE orders (id TEXT PRIMARY KEY, state TEXT);"
                "CREATE TABLE receipts (number INTEGER PRIMARY KEY, id TEXT UNIQUE)"
            )
            if self.design.earlier_jobs:
                self._append("done.log", "\n".join(map(str, range(1, self.design.earlier_jobs + 1))))
            server = await asyncio.start_server(self._accept, "127.0.0.1", 0, backlog=2_048)
            with closing(server):
                self.port = server.sockets[0].getsockname()[1]
                is_listening.set()
                await self._monitor(stop)

    async def _monitor(self, stop):
        """Log each change of the component's state, except for the faults that the design misses."""
        faults = 0
        was_broken = None
        while not stop.is_set():
            is_broken = (self.folder / "broken").exists()
            if is_broken != was_broken:
                faults += is_broken
                if is_broken and faults in self.design.missed_faults:
                    self.missed_faults += 1
                else:
                    self._append("monitor.log", "component is DOWN" if is_broken else "component is UP")
            was_broken = is_broken
            await asyncio.sleep(MONITOR_PERIOD)

    async def _accept(self, reader, writer):
        with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError, asyncio.CancelledError):
            async with self._only_thread if self.design.is_single_threaded else asyncio.Lock():
                await self._converse(reader, writer)

    async def _converse(self, reader, writer):
        design = self.design
        is_replica_dead = next(self._connection_numbers) % design.replicas == 1 and design.has_dead_replica
        for earlier_requests in count():
            first_line, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = dict(line.lower().split(": ", 1) for line in lines)
            await reader.readexactly(int(headers.get("content-length", 0)))
            is_doomed = is_replica_dead or (design.fails_on_reuse and earlier_requests > 0)
            status, document = await self._answer(first_line.split()[1], headers, is_doomed=is_doomed)
            if not status:
                writer.transport.abort()
                return
            body = json.dumps(document)
            version = "1.1" if design.is_keep_alive else "1.0"
            head = f"HTTP/{version} {status} X\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
            writer.write(f"{head}\r\n\r\n{body}".encode())
            if not design.is_keep_alive:
                return

    async def _answer(self, path, headers, *, is_doomed):
        """Return a status and a JSON document. Status 0 drops the connection."""
        await asyncio.sleep(self.design.latency / 2)
        if path == "/login":
            key = "a5f1c0de2a7b94e60" if self.design.login == "same_key" else uuid.uuid4().hex
            self._expiries[f"bearer {key}"] = time.time() + self.design.session
            answer = 200, {"token": key}
        elif path.startswith("/jobs/"):
            entry = self.entries.get(path.removeprefix("/jobs/"))
            state = "done" if entry and entry.effects else self.design.waiting_state
            answer = (200, {"state": state}) if entry or self.design.hides_unknown_jobs else (404, {})
        elif path != "/jobs":
            answer = 404, {}
        elif self.design.login and self._expiries.get(headers.get("authorization"), 0) < time.time():
            answer = 401, {"detail": "log in"}  # a true expiry is no failure
        else:
            answer = await self._take_job(is_doomed=is_doomed)
        await asyncio.sleep(self.design.latency / 2)
        return answer

    async def _take_job(self, *, is_doomed):
        design = self.design
        job = str(uuid.UUID(int=self._rng.getrandbits(128), version=4))
        if design.earlier_jobs:
            job = str(len(self.entries) + 1)
        fault_age = self._read_fault_age()
        entry = self.entries[job] = Entry(time.time(), is_under_fault=fault_age < inf)
        self._free_at = self._free_at or entry.arrived + design.worker_dead_for
        queue_time = max(0, self._free_at - entry.arrived)
        is_refused = design.overload == "refuse" and queue_time > 0.25
        entry.is_failed = self._draw_failure() or is_doomed or is_refused or fault_age < design.takeover
        if entry.is_failed:
            return await self._fail(job)

        self._free_at = entry.arrived + queue_time + 1 / design.capacity
        if design.overload != "backlog":
            await asyncio.sleep(queue_time)
        if not design.witness:
            entry.ended = time.time()
            entry.effects = 1
        elif self._rng.random() >= design.lost_share:
            asyncio.get_running_loop().call_later(queue_time + design.work_time, self._work, job)
        return 200, {"id": job, "ok": True}

    def _read_fault_age(self):
        try:
            return max(0, time.time() - (self.folder / "broken").stat().st_mtime)
        except FileNotFoundError:
            return inf

    def _draw_failure(self):
        """Step a two-state chain (Gilbert 1960). The first request is served, so that `init` sees a good answer."""
        share, burst = self.design.failure_share, self.design.burst
        if burst == 1:
            chance = share
        elif self._is_failing:
            chance = 1 - 1 / burst
        else:
            chance = share / (1 - share) / burst
        self._is_failing = len(self.entries) > 1 and self._rng.random() < chance
        return self._is_failing

    async def _fail(self, job):
        failure = self.design.failure
        if failure == "ok_false":
            return 200, {"id": job, "ok": False}
        if failure == "hang":
            await asyncio.sleep(TIMEOUT + 1)
        return int(failure) if failure.isdigit() else 0, {"detail": "failed"}

    def _work(self, job):
        if self._read_fault_age() < inf:  # the fault stops the worker
            asyncio.get_running_loop().call_later(0.1, self._work, job)
            return
        entry = self.entries[job]
        entry.ended = time.time()
        entry.effects = 1 + (self._rng.random() < self.design.repeated_share)
        for _effect in range(entry.effects):
            self._append("done.log", job)
            if self.design.witness.startswith("sql"):
                with self._database as database:
                    database.execute("INSERT INTO shipments VALUES (?)", (job,))
                    database.execute("INSERT OR REPLACE INTO orders VALUES (?, 'shipped')", (job,))
                    database.execute("INSERT OR IGNORE INTO receipts (id) VALUES (?)", (job,))
                # The suite compares this time with its clock, to see whether the database is still written.
                os.utime(self.folder / "jobs.sqlite3", (entry.ended, entry.ended))

    def _append(self, name, line):
        with (self.folder / name).open("a") as file:
            print(line, file=file)
