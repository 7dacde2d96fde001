"""Benchmark scenarios: side-by-side rounds, growth, receptor scaling, startup time and `verify` time."""

import compileall
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from urllib.request import urlopen

from benchmarks import contestants, wrk
from benchmarks.contestants import suite
from benchmarks.figures import Figures, percentile
from benchmarks.measure import Loaded, Measured
from benchmarks.stand import BenchmarkFailed, Stand
from benchmarks.status_file import StatusFile
from comun.installation import ROOT

VERIFY_LIMIT = 120  # seconds
# A slow receptor. Its timeout determines how many checks are batched into one message.
SLOW = {"RECEPTOR_MODEL": "bernoulli?p=0.9&latency=20ms", "RECEPTOR_TIMEOUT": "0.1"}
Say = Callable[[str], None]


@dataclass(frozen=True)
class Plan:
    """The duration and repetition counts of a benchmark."""

    rounds: int
    seconds: int
    samples: int  # single requests for the idle latency
    starts: int  # measured starts, after one that warms the disk cache


@dataclass(frozen=True)
class Slice:
    """The metrics of one segment of a long run."""

    checks: int  # done since the start of the run, this slice included
    per_second: float
    cpu_per_1000: dict[str, float]  # seconds of each process
    memory: dict[str, int]  # bytes of each process
    written: dict[str, float]  # bytes per check since the start, for each file in the status file's folder


@dataclass(frozen=True)
class Shared:
    """The combined throughput of a number of receptors."""

    receptors: int
    per_second: float  # checks
    resent: int


def side_by_side(names: Sequence[str], connections: int, plan: Plan, say: Say) -> Iterator[Figures]:
    """Run the same load on each contestant in every round, so that drift in the machine's speed cancels out."""
    wrk.require(connections)
    if {"huey", "synced"}.intersection(names) and not find_spec("huey"):
        raise BenchmarkFailed("Falta huey. «make bench» lo instala; o elija otros contendientes con --only.")
    for number in range(1, plan.rounds + 1):
        for name in names:
            say(f"Ronda {number} de {plan.rounds}, conexiones: {connections}, {name}…")
            with Stand(name) as stand:
                measured = Measured(contestants.start(name, stand))
                measured.warm_up(stand)
                idle = measured.idle(plan.samples)
                yield _figures(number, name, connections, measured.load(connections, plan.seconds), idle)


def paired(other: Path, connections: int, plan: Plan, say: Say) -> Iterator[Figures]:
    """Run the same load on this suite and on another checkout's, named `beside`. They take turns to go first."""
    wrk.require(connections)
    for number, name, root in alternate_checkouts(other, plan.rounds):
        say(f"Ronda {number} de {plan.rounds}, conexiones: {connections}, {root}…")
        with Stand(name) as stand:
            measured = Measured(suite.start(stand, PYTHONPATH=str(root)))
            measured.warm_up(stand)
            idle = measured.idle(plan.samples)
            yield _figures(number, name, connections, measured.load(connections, plan.seconds), idle)


def alternate_checkouts(other: Path, rounds: int) -> Iterator[tuple[int, str, Path]]:
    """Yield the round, name and folder of this checkout and another, with their bytecode cached.

    Both run on this interpreter: libraries import the optional packages that they find, which changes their cost.
    """
    checkouts = [("suite", ROOT), ("beside", other.resolve())]
    for _name, root in checkouts:
        for package in root.glob("*/__init__.py"):
            compileall.compile_dir(package.parent, quiet=2)
    for number in range(1, rounds + 1):
        for name, root in checkouts if number % 2 else checkouts[::-1]:
            yield number, name, root


def grow(measured: Measured, checks: int, connections: int, seconds: int, say: Say) -> Iterator[Slice]:
    """Repeat the load until `checks` checks have completed, yielding a slice per load."""
    wrk.require(connections)
    done = 0
    while done < checks:
        loaded = measured.load(connections, seconds)
        if not loaded.lines:
            raise BenchmarkFailed(f"la suite dejó de escribir tras {done} consultas.")
        done += loaded.lines
        say(f"{done} de {checks} consultas…")
        costs = {name: spent / loaded.lines * 1000 for name, spent in loaded.cpu_seconds.items()}
        yield Slice(done, loaded.lines / loaded.seconds, costs, loaded.memory, _written(measured))


def _written(measured: Measured) -> dict[str, float]:
    file = measured.running.status_file
    if file is None:
        return {}
    checks = max(1, StatusFile(file).lines())
    found = {path.name: path.stat().st_size / checks for path in file.parent.iterdir() if path.is_file()}
    return {name: size for name, size in sorted(found.items()) if size >= 1}


def receptors(connections: int, seconds: int, say: Say) -> Iterator[Shared]:
    """Run the same load against one, two and four slow receptors."""
    wrk.require(connections)
    for count in (1, 2, 4):
        say(f"Receptores: {count}…")
        with Stand("suite") as stand:
            measured = Measured(suite.start(stand, "--callcenter", str(count), **SLOW))
            measured.warm_up(stand)
            loaded = measured.load(connections, seconds)
            with urlopen(f"http://127.0.0.1:{measured.running.port}/api/state") as answer:
                yield Shared(count, loaded.lines / loaded.seconds, json.load(answer)["resent"])


def start_times(starts: int, say: Say) -> list[float]:
    """Return the seconds that `up` takes to become ready, using a fresh directory for each start."""
    taken = []
    for number in range(starts + 1):
        say(f"Arranque {number} de {starts}…")
        taken.append(_start_time())
    return taken[1:]


def verify_time(stand: Stand) -> float:
    """Return the seconds `python -m experimento verify` takes for the suite running on the stand (median of three).

    Raises BenchmarkFailed if it finds anything wrong.
    """
    taken = []
    for _ in range(3):
        start = time.perf_counter()
        done = subprocess.run(
            [sys.executable, "-m", "experimento", "verify"],
            env=stand.environment(suite.environment(stand)),
            cwd=stand.directory,
            capture_output=True,
            text=True,
            check=False,
            timeout=VERIFY_LIMIT,
        )
        taken.append(time.perf_counter() - start)
        if done.returncode:
            raise BenchmarkFailed(f"verify terminó con {done.returncode}:\n{done.stdout}{done.stderr}")
    return statistics.median(taken)


def _start_time() -> float:
    with Stand("suite") as stand:
        start = time.perf_counter()
        suite.start(stand)
        stand.wait_for(lambda: suite.is_ready(stand), "la suite", limit=60, pause=0.01)
        return time.perf_counter() - start


def _figures(
    number: int, name: str, connections: int, loaded: Loaded, idle: tuple[list[float], list[float]]
) -> Figures:
    to_answer, to_line = idle
    load = loaded.load
    queued = bool(to_line)
    units = loaded.lines if queued else load.requests
    return Figures(
        round=number,
        contestant=name,
        connections=connections,
        http_per_second=load.requests / load.seconds,
        checks_per_second=loaded.lines / loaded.seconds if queued else None,
        # wrk does not count requests in flight when it stops, but they may have completed.
        done_at_stop=min(1.0, loaded.lines_at_stop / max(1, load.accepted)) if queued else None,
        not_200=load.not_200 + load.socket_errors,
        lost=max(0, load.accepted - loaded.lines) if queued else None,
        drained=loaded.drained,
        cpu_per_1000=sum(loaded.cpu_seconds.values()) / max(1, units) * 1000,
        peak_memory=loaded.peak_memory / 1e6,
        get_p50_ms=load.p50_ms,
        get_p99_ms=load.p99_ms,
        idle_get_ms=statistics.median(to_answer),
        idle_line_ms=statistics.median(to_line) if queued else None,
        idle_line_p99_ms=percentile(to_line, 0.99) if queued else None,
    )
