"""The load generator and its two models: closed (a fixed number of users) and open (scheduled arrivals)."""

import asyncio
import ctypes
import random
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from comun.clock import Clock
from comun.descriptors import raise_socket_limit
from comun.errors import ConfigurationError
from comun.i18n.language import _
from experimento.output.echo_masking import mask_echoes
from experimento.runs.records import ConnectionMode, Record
from experimento.system.reading import System
from experimento.workload.arrivals import Arrivals, LoadSegment, count_arrivals, iter_offsets, parse_shape
from experimento.workload.client import LATE, LoadClient, make_fifo_pool, make_lifo_pool
from experimento.workload.replay import read_arrival_times

TICK = 0.1  # seconds between polls for completed requests
ABORT_TIMEOUT = 2.0  # seconds to wait for the event loop to stop after an abort
JITTER = 0.5  # pauses vary by ±50 %: the spread is one whole pause, so requests cover every phase
_BUSY = 0.85  # share of one core from which the event loop, not the service, sets the pace
_LATE_SHARE = 0.01
_CLOCK_STEP = 500_000  # drift in microseconds from the monotonic clock that indicates a wall-clock step
_DISPATCHER = -1  # key in `_pending` for the next request to be scheduled
_OPEN_CONNECTIONS = 2_000  # more requests at once than this only slow each other down


@dataclass(frozen=True, slots=True)
class ClosedModel:
    """Closed load model: each user sends a request, waits for the response, pauses and repeats.

    Users start together and drift apart, because each pause is random with mean `pause`. With `lockstep` the pause is
    constant and the requests arrive in bursts.
    """

    threads: int
    requests: int  # per user
    pause: float  # seconds
    lockstep: bool = False
    seed: int = 0  # for the pauses

    @property
    def planned(self) -> int:
        return self.threads * self.requests

    def pauses(self, user: int) -> Iterator[int]:
        """Yield one user's pauses in microseconds. The sequence depends only on the model and the user."""
        rng = random.Random(f"{self.seed}:{user}")
        while True:
            share = 1.0 if self.lockstep else rng.uniform(1 - JITTER, 1 + JITTER)
            yield round(self.pause * share * 1e6)


@dataclass(frozen=True, slots=True)
class OpenModel:
    """Open load model: requests start on schedule, whether or not earlier ones have been answered."""

    rate: float  # mean requests per second
    duration: float  # seconds
    arrivals: Arrivals = Arrivals.CONSTANT
    seed: int = 0  # for the Poisson process
    shape: str = ""  # steps and ramps of the rate; empty for a constant rate
    replay: str = ""  # a file or run folder whose arrival times are replayed

    @property
    def planned(self) -> int:
        if self.replay:
            return len(read_arrival_times(Path(self.replay)))
        return count_arrivals(self.arrivals, self._list_segments(), random.Random(self.seed))

    @property
    def is_uneven(self) -> bool:
        """Whether the rate varies, so that `rate` is only its mean."""
        return bool(self.shape or self.replay)

    def offsets(self) -> Iterator[int]:
        """Yield each request's start in microseconds from the start of the load. The sequence is reproducible."""
        if self.replay:
            return iter(read_arrival_times(Path(self.replay)))
        return iter_offsets(self.arrivals, self._list_segments(), random.Random(self.seed))

    def _list_segments(self) -> Sequence[LoadSegment]:
        return parse_shape(self.shape) if self.shape else (LoadSegment(self.duration, self.rate, self.rate),)


def make_open_model(
    *, rate: float | None, duration: float, shape: str, replay: str, arrivals: Arrivals, seed: int
) -> OpenModel:
    """Build an open load from a replay, else a shape, else a rate. Raises ConfigurationError or UnreadableRun."""
    if replay:
        times = read_arrival_times(Path(replay))
        duration = max(times[-1] / 1e6, 0.001)
        return OpenModel(len(times) / duration, duration, arrivals, seed, replay=replay)
    if shape:
        parts = parse_shape(shape)
        duration = sum(part.seconds for part in parts)
        return OpenModel(sum(part.requests for part in parts) / duration, duration, arrivals, seed, shape)
    if not (rate or 0.0) * duration >= 1:
        raise ConfigurationError(_("--rate por --duration: no llega a una petición"))
    return OpenModel(rate or 0.0, duration, arrivals, seed)


@dataclass(frozen=True, slots=True)
class GeneratorStats:
    """The generator's own health during a run, which shows whether it delivered the requested load."""

    seconds: float
    cpu: float  # share of one core
    late: int  # requests that started more than LATE behind schedule
    worst: int  # longest start delay, in microseconds
    connections: int  # size of the connection pool
    busy: bool  # the event loop may have been the bottleneck
    tardy: bool  # more than _LATE_SHARE of the requests started late
    stepped: bool = False  # the wall clock was stepped, so other processes' timestamps are not comparable
    unsent: int = 0  # requests still waiting for a connection when the load was stopped
    unjudged: int = 0  # requests ended by a client-side limit
    unjudged_reason: str = ""  # the most frequent such limit
    proxy: str = ""  # the proxy that the requests went through
    renewed: int = 0  # requests whose latency includes a renewal of the session
    longest_renewal: int = 0  # microseconds
    repeated: int = 0  # requests that were served when they were sent again after a login
    redirected: int = 0  # requests that were served after a redirect
    opened: int = 0  # HTTP connections that carried requests

    @property
    def limited(self) -> bool:
        return self.busy or self.tardy or self.unjudged > 0


class MonotonicClock:
    """Epoch microseconds derived from a monotonic clock, so that a wall-clock step does not shift the schedule."""

    def __init__(self) -> None:
        self._epoch_offset = Clock().now() - time.perf_counter_ns() // 1000

    def now(self) -> int:
        return self._epoch_offset + time.perf_counter_ns() // 1000

    def is_off(self) -> bool:
        """Return whether the wall clock has been stepped since this object was created."""
        return abs(time.time_ns() // 1000 - self.now()) > _CLOCK_STEP


def _make_punctual_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop. Windows would fire its timers up to 15.6 ms early or late, which counts as latency."""
    loop = asyncio.new_event_loop()
    if sys.platform == "win32" and hasattr(ctypes, "windll"):
        ctypes.windll.winmm.timeBeginPeriod(1)  # milliseconds, until this process ends
        loop.time = time.perf_counter
        loop._clock_resolution = time.get_clock_info("perf_counter").resolution  # see decision 0001
    return loop


class LoadGenerator:
    """Run one load on an event loop in a background thread while the calling thread collects the records."""

    def __init__(
        self,
        system: System,
        model: ClosedModel | OpenModel,
        *,
        timeout: float,
        connection_mode: ConnectionMode | None = None,
    ) -> None:
        """Prepare the load. `timeout` is in seconds. Raises ConfigurationError for a bad address.

        A closed load keeps its connections. By default an open one replaces them, unless it goes to the suite.
        """
        system.register_values()
        self._clock = MonotonicClock()
        self._model = model
        self._stop = threading.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._main: asyncio.Task[None] | None = None
        self._sleepers: set[asyncio.Event] = set()
        self._done: deque[Record] = deque()  # append and popleft are thread-safe
        self._pending: dict[int, int] = {}  # start times of scheduled and in-flight requests; written by the loop
        self._ended_before = 0
        self.first = 0  # scheduled start of the first request (microseconds); set before it completes
        self.now = self._clock.now  # the clock of the records
        self.on_record: Callable[[Record], None] | None = None  # called at once from the loop, so it must not block
        self._unsent = 0
        self._error: BaseException | None = None
        wanted_connections = model.threads if isinstance(model, ClosedModel) else _OPEN_CONNECTIONS
        self._connections = min(wanted_connections, raise_socket_limit())
        is_open = isinstance(model, OpenModel)
        pool = make_lifo_pool() if is_open else make_fifo_pool()
        self._client = LoadClient(
            system,
            timeout=timeout,
            lines=pool,
            count=self._connections,
            replaces_connections=is_open and connection_mode is not ConnectionMode.KEEP,
            replaces_for_suite=connection_mode is ConnectionMode.REPLACE,
            forces_reuse=is_open and (not system.is_suite or connection_mode is ConnectionMode.REPLACE),
        )

    @property
    def connection_mode(self) -> ConnectionMode:
        """What the load does with its connections. The default changes to KEEP when the suite's first id arrives."""
        return ConnectionMode.REPLACE if self._client.replaces_connections else ConnectionMode.KEEP

    def run(self, collect: Callable[[list[Record]], None]) -> GeneratorStats:
        """Run the load until it ends or `stop` is called, passing new records to `collect` every TICK seconds.

        In-flight requests are awaited for at most the timeout.
        """
        started = time.monotonic()
        cpu_before = time.process_time()
        tally = DelayCounter()
        self._pending[_DISPATCHER] = self._clock.now()  # lower bound until the first request is scheduled
        thread = threading.Thread(target=self._run_loop, daemon=True)
        thread.start()
        try:
            while self._drain(thread, tally, collect):
                time.sleep(TICK)
        except BaseException:
            self._abort(thread)
            raise
        finally:
            self.stop()
        if self._error is not None:
            raise self._error
        seconds = time.monotonic() - started
        cpu = (time.process_time() - cpu_before) / seconds
        refusal_log = self._client.refusal_log
        tally.withdraw_limits(self._list_revisions())
        health = tally.result(seconds, cpu, self._connections, unsent=self._unsent, stepped=self._clock.is_off())
        renewals = refusal_log.list_renewals()
        return replace(
            health,
            proxy=self._client.proxy,
            renewed=len(renewals),
            longest_renewal=round(max(renewals, default=0) * 1e6),
            repeated=refusal_log.count_repeated(),
            redirected=self._client.redirected,
            opened=self._client.count_connections(),
        )

    def revise(self, collected: Sequence[Record]) -> list[Record] | None:
        """Return a finished load's records with each refusal that proved to be the service's; None if none did."""
        revisions = self._list_revisions()
        if not revisions:
            return None
        return [revisions.get(record, record) for record in collected]

    def _list_revisions(self) -> dict[Record, Record]:
        return {_mask_reason(first): true for first, true in self._client.refusal_log.list_revisions().items()}

    def _drain(self, thread: threading.Thread, tally: DelayCounter, collect: Callable[[list[Record]], None]) -> bool:
        """Pass the completed records to `collect`; return whether more may follow."""
        running = thread.is_alive()
        # Compute the watermark before draining the queue. A request that completes in between is collected now and
        # judged with the next batch.
        self._ended_before = min((self._clock.now(), *self._pending.copy().values()))
        records = [self._done.popleft() for _ in range(len(self._done))]
        tally.add(records)
        collect(records)
        return running

    def ended_before(self) -> int:
        """Return a watermark in microseconds: every request scheduled before it has been collected."""
        return self._ended_before

    def stop(self) -> None:
        """Stop starting new requests. Thread-safe and idempotent."""
        self._stop.set()
        with suppress(RuntimeError):  # the loop has ended already
            if self._loop is not None:
                self._loop.call_soon_threadsafe(self._wake)

    def _abort(self, thread: threading.Thread) -> None:
        """Cancel the in-flight requests, which also kills any commands started for them."""
        with suppress(RuntimeError):  # the loop has ended already
            if self._loop is not None and self._main is not None:
                self._loop.call_soon_threadsafe(self._main.cancel)
        thread.join(ABORT_TIMEOUT)

    def _wake(self) -> None:
        for wakeup in self._sleepers:
            wakeup.set()

    def _run_loop(self) -> None:
        try:
            with asyncio.Runner(loop_factory=_make_punctual_loop) as runner:
                runner.run(self._generate())
        except BaseException as exc:  # noqa: BLE001 re-raised by run()
            self._error = exc

    async def _generate(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._main = asyncio.current_task()
        async with self._client:
            try:
                async with asyncio.TaskGroup() as tasks:
                    if isinstance(self._model, OpenModel):
                        await self._dispatch(self._model, tasks)
                    else:
                        for user in range(self._model.threads):
                            tasks.create_task(self._simulate_user(self._model, user))
                        await asyncio.sleep(0)  # lets every user register its start in `_pending`
                        del self._pending[_DISPATCHER]
            except BaseExceptionGroup as group:
                raise group.exceptions[0] from None

    async def _simulate_user(self, model: ClosedModel, user: int) -> None:
        """Simulate one user. A delay after the pause is the generator's fault and counts as lateness."""
        intended = self._clock.now()
        pauses = model.pauses(user)
        for number in range(model.requests):
            self._pending[user] = intended  # set before the previous record is collected, to hold the watermark
            if number and await self._is_stopped_before(intended):
                return
            await self._attempt(intended, user)
            intended = self._clock.now() + next(pauses)
        del self._pending[user]

    async def _dispatch(self, model: OpenModel, tasks: asyncio.TaskGroup) -> None:
        """Start each arrival at its time, whether or not the earlier ones were answered."""
        first = self._clock.now()
        for number, offset in enumerate(model.offsets()):
            self._pending[_DISPATCHER] = first + offset
            if await self._is_stopped_before(first + offset):
                return
            tasks.create_task(self._serve(number, first + offset))
            await asyncio.sleep(0)  # yield to the requests even when behind schedule
        del self._pending[_DISPATCHER]

    async def _serve(self, number: int, intended: int) -> None:
        self._pending[number] = intended
        await self._attempt(intended)
        del self._pending[number]

    async def _is_stopped_before(self, moment: int) -> bool:
        """Sleep until `moment` or until the load is stopped; return whether it was stopped."""
        delay = (moment - self._clock.now()) / 1e6
        if delay > 0 and not self._stop.is_set():
            wakeup = asyncio.Event()
            timer = asyncio.get_running_loop().call_later(delay, wakeup.set)
            self._sleepers.add(wakeup)
            await wakeup.wait()
            self._sleepers.discard(wakeup)
            timer.cancel()
        return self._stop.is_set()

    async def _attempt(self, intended: int, user: int | None = None) -> None:
        self.first = self.first or intended
        if record := await self._client.attempt(intended, self._clock.now, self._stop.is_set, user):
            record = _mask_reason(record)
            self._done.append(record)
            if self.on_record:
                self.on_record(record)
        else:
            self._unsent += 1


def _mask_reason(record: Record) -> Record:
    """A reason may quote the service, which may quote the request."""
    return record._replace(reason=mask_echoes(record.reason)) if record.reason else record


class DelayCounter:
    """Counts of late and client-limited requests."""

    def __init__(self) -> None:
        self._total = self._late = self._worst = 0
        self._unjudged = Counter[str]()

    def add(self, records: Iterable[Record]) -> None:
        for record in records:
            self._total += 1
            lateness = record.lateness
            self._late += lateness > LATE
            self._worst = max(self._worst, lateness)
            if record.client_limit:
                self._unjudged[record.reason or ""] += 1

    def withdraw_limits(self, records: Iterable[Record]) -> None:
        """Stop counting some added records as ended by a client limit."""
        self._unjudged -= Counter(record.reason or "" for record in records if record.client_limit)

    def result(
        self, seconds: float, cpu: float, connections: int, *, unsent: int = 0, stepped: bool = False
    ) -> GeneratorStats:
        """Return the generator's health from these counts and its CPU use (share of one core)."""
        tardy = self._late > _LATE_SHARE * self._total
        return GeneratorStats(
            seconds,
            cpu,
            self._late,
            self._worst,
            connections,
            busy=cpu > _BUSY,
            tardy=tardy,
            stepped=stepped,
            unsent=unsent,
            unjudged=self._unjudged.total(),
            unjudged_reason=max(self._unjudged, key=self._unjudged.__getitem__, default=""),
        )
