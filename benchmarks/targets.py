"""Many named HTTP targets, some of them hanging: punctuality of the checks, memory, and the panel's response time."""

import asyncio
import json
import statistics
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from benchmarks.contestants import blackbox, suite
from benchmarks.figures import percentile
from benchmarks.meter import Meter
from benchmarks.scenarios import Say, alternate_checkouts
from benchmarks.stand import BenchmarkFailed, Stand, free_port
from comun.config.targets import Targets
from comun.descriptors import raise_socket_limit
from comun.installation import ROOT
from observatorio.watch.targets.timetable import Timetable
from tests.support.targets_file import read_targets

HANGING = 10  # one target in this many hangs
PUNCTUAL = 1.0  # seconds after its scheduled time within which a check must reach the server
_OK = b'HTTP/1.1 200 OK\r\nContent-Length: 15\r\nConnection: close\r\n\r\n{"status":"UP"}'
Arrivals = dict[str, list[float]]  # target name → monotonic seconds of its requests
Processes = Callable[[], Mapping[str, int]]  # returns the PIDs by name
Launch = Callable[[Stand, Path, Targets], Processes]  # starts a monitor of a targets file


@dataclass(frozen=True)
class Watched:
    """The results of one run."""

    targets: int
    hanging: int
    scheduled: int  # checks of healthy targets that were due while measuring
    punctual: float  # the share of those that reached the server within PUNCTUAL
    delay_p50_ms: float  # from the scheduled time to the server, of the checks that arrived
    delay_p99_ms: float
    resent: int
    peak_memory: float  # MB of all processes
    memory: dict[str, int]  # bytes of each process
    cores: dict[str, float]  # CPU seconds per second, of each process
    state_p50_ms: float  # `GET /api/state`, requested once a second as the panel does
    state_max_ms: float
    state_bytes: int


@dataclass(frozen=True)
class Cost:
    """What one monitor spends on healthy targets."""

    contestant: str
    checks_per_second: float
    peak_memory: float  # MB of all processes
    memory: dict[str, int]
    cores: dict[str, float]


def measure(count: int, interval: float, rounds: int, say: Say) -> Watched:
    """Watch `count` targets for `rounds` intervals, after one for warm-up. A hang lasts most of an interval."""
    with _serving() as (port, arrivals), Stand("suite") as stand:
        path = stand.directory / "targets.toml"
        targets = _write_targets(path, count, port, interval)
        running = suite.start(stand, "--targets", str(path))
        stand.wait_for(lambda: suite.is_ready(stand), "la suite", limit=120)
        say(f"Destinos: {count}, calentando…")
        stand.wait_for(lambda: len(arrivals) == count, "algún destino", limit=60 + interval)
        say(f"Midiendo durante {rounds * interval:g} s…")
        start = time.monotonic()
        end = start + rounds * interval
        with Meter(running.processes) as meter:
            waits, body = _poll_state(running.port, until=end + PUNCTUAL)
        elapsed = time.monotonic() - start
        healthy = {name: list(times) for name, times in arrivals.items() if name.startswith("up")}
    found = delays(compute_phases(targets), healthy, interval, start, end)
    arrived = [delay for delay in found if delay is not None]
    if not arrived:
        raise BenchmarkFailed("ninguna consulta llegó a los destinos sanos.")
    state: dict[str, Any] = json.loads(body)
    return Watched(
        targets=count,
        hanging=count - len(healthy),
        scheduled=len(found),
        punctual=sum(delay <= PUNCTUAL for delay in arrived) / len(found),
        delay_p50_ms=statistics.median(arrived) * 1000,
        delay_p99_ms=percentile(arrived, 0.99) * 1000,
        resent=state["resent"],
        peak_memory=meter.peak_memory / 1e6,
        memory=meter.memory,
        cores={name: spent / elapsed for name, spent in meter.cpu_seconds.items()},
        state_p50_ms=statistics.median(waits) * 1000,
        state_max_ms=max(waits) * 1000,
        state_bytes=len(body),
    )


def compare_cost(count: int, interval: float, rounds: int, say: Say) -> list[Cost]:
    """Watch `count` healthy targets with the suite, and then with Prometheus's stack, if that is installed."""
    if not (programs := blackbox.find_programs()):
        say("Sin Prometheus, blackbox_exporter y Alertmanager no se compara el coste.")
        return []

    def start_prometheus(stand: Stand, _path: Path, targets: Targets) -> Processes:
        blackbox.start(stand, programs, [target.shown for target in targets], interval)
        return stand.processes

    starts: dict[str, Launch] = {"suite": partial(_start_suite, ROOT), "prometheus": start_prometheus}
    costs = []
    for name, launch in starts.items():
        say(f"Destinos sanos: {count}, {name}…")
        costs.append(_measure_cost(name, launch, count, interval, rounds))
    return costs


def compare_checkouts(other: Path, count: int, interval: float, rounds: int, say: Say) -> list[Cost]:
    """Watch `count` healthy targets with this suite and another checkout's, in turns, for one interval a round."""
    costs = []
    for number, name, root in alternate_checkouts(other, rounds):
        say(f"Ronda {number} de {rounds}, destinos sanos: {count}, {root}…")
        costs.append(_measure_cost(name, partial(_start_suite, root), count, interval, 1))
    return costs


def _start_suite(root: Path, stand: Stand, path: Path, _targets: Targets) -> Processes:
    return suite.start(stand, "--targets", str(path), PYTHONPATH=str(root)).processes


def _measure_cost(name: str, launch: Launch, count: int, interval: float, rounds: int) -> Cost:
    with _serving() as (port, arrivals), Stand(name) as stand:
        path = stand.directory / "targets.toml"
        processes = launch(stand, path, _write_targets(path, count, port, interval, hanging=False))
        stand.wait_for(
            lambda: sum(len(times) > 1 for times in [*arrivals.values()]) == count, "algún destino", limit=120
        )
        start = time.monotonic()
        with Meter(processes) as meter:
            time.sleep(rounds * interval)
        elapsed = time.monotonic() - start
        checks = sum(at >= start for times in [*arrivals.values()] for at in times)
    cores = {process: spent / elapsed for process, spent in meter.cpu_seconds.items()}
    return Cost(name, checks / elapsed, meter.peak_memory / 1e6, meter.memory, cores)


def delays(
    phases: Mapping[str, float], arrivals: Arrivals, interval: float, start: float, end: float
) -> list[float | None]:
    """Return the delay of each check that was due from `start` to `end`; None if it did not arrive within an interval.

    A target is due at origin + phase + n × interval. The server cannot see the origin, so the most punctual of all
    requests defines it: the delays omit that request's own few milliseconds.
    """
    offsets = sorted(
        (at - phases[name]) % interval for name, times in arrivals.items() for at in times if start <= at < end
    )
    if not offsets:
        return []
    # The offsets lie on a circle, and the earliest follows the widest gap.
    origin = max(zip(offsets, [offsets[-1] - interval, *offsets], strict=False), key=lambda pair: pair[0] - pair[1])[0]
    found: list[float | None] = []
    for name, times in arrivals.items():
        due = start + (origin + phases[name] - start) % interval
        while due < end:
            index = bisect_left(times, due - 1e-6)
            is_missed = index == len(times) or times[index] - due >= interval - 1e-6
            found.append(None if is_missed else max(0.0, times[index] - due))
            due += interval
    return found


def compute_phases(targets: Targets) -> dict[str, float]:
    """Return the seconds from the scheduler's start to each target's first check."""
    timetable = Timetable(targets, 0.0)
    phases = dict[str, float]()
    while len(phases) < len(targets):
        due = timetable.next
        for target in timetable.take(due):
            phases.setdefault(target.name, due)
    return phases


def _write_targets(path: Path, count: int, port: int, interval: float, *, hanging: bool = True) -> Targets:
    names = [f"{'up' if number % HANGING or not hanging else 'hang'}-{number}" for number in range(count)]
    options = f'interval = {interval}\ntimeout = {0.9 * interval:.2f}\njson = {{ status = "UP" }}\n'
    path.write_text("".join(f'[[target]]\nname = "{n}"\nurl = "http://127.0.0.1:{port}/{n}"\n{options}' for n in names))
    return read_targets(path, lambda name: None)


def _poll_state(port: int, until: float) -> tuple[Sequence[float], bytes]:
    """Request the panel's state once a second. Return the seconds of each request, and the last body."""
    waits: list[float] = []
    body = b""
    while (began := time.monotonic()) < until or not waits:  # a busy machine may have used up a short run already
        with urlopen(f"http://127.0.0.1:{port}/api/state", timeout=30) as response:
            body = response.read()
        waits.append(time.monotonic() - began)
        time.sleep(max(0.0, 1 - waits[-1]))
    return waits, body


@contextmanager
def _serving() -> Iterator[tuple[int, Arrivals]]:
    """Serve all targets on one port in a thread, and record when each request arrives."""
    arrivals: Arrivals = {}

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            name = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode().lstrip("/")
            arrivals.setdefault(name, []).append(time.monotonic())
            if name.startswith("hang"):
                await reader.read()  # until the probe gives up
            else:
                writer.write(_OK)
        writer.close()

    raise_socket_limit()
    port = free_port()
    stop = threading.Event()

    async def serve() -> None:
        async with await asyncio.start_server(handle, "127.0.0.1", port, backlog=4_096):
            await asyncio.to_thread(stop.wait)

    thread = threading.Thread(target=lambda: asyncio.run(serve()), daemon=True)
    thread.start()
    try:
        yield port, arrivals
    finally:
        stop.set()
        thread.join(10)
