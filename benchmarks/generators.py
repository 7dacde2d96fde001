"""Compare the load generator with a minimal aiohttp client and, optionally, another checkout's generator."""

import json
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks import contestants
from benchmarks.measure import Measured
from benchmarks.scenarios import Plan, Say
from benchmarks.stand import BenchmarkFailed, Stand, prepare_interpreter
from comun.installation import ROOT

SERVERS = ("ceiling", "suite")
_DRIVE = ROOT / "benchmarks" / "drive.py"
# Loads end by request count: with a thousand busy threads, the collector gets no chance to check a deadline.
_PACE = 2_500  # requests for each second of the plan
_LIMIT = 300  # timeout of one load, in seconds


@dataclass(frozen=True)
class Driven:
    """The result of one load from one generator."""

    round: int
    server: str
    generator: str
    users: int
    per_second: float  # requests
    cpu_per_1000: float  # CPU seconds of the generator alone, per 1000 requests
    not_200: int


def in_turn(users: Sequence[int], beside: Path | None, plan: Plan, say: Say) -> Iterator[Driven]:
    """In each round, run the same load for every server and generator, each on a fresh stand."""
    kinds = {"bare": ("bare", ROOT), "here": ("generator", ROOT)}
    if beside is not None:
        kinds["beside"] = ("generator", beside.resolve())
    for number in range(1, plan.rounds + 1):
        for server in SERVERS:
            for count in users:
                for name, (kind, tree) in kinds.items():
                    say(f"Ronda {number} de {plan.rounds}, {server}, usuarios: {count}, generador: {name}…")
                    done = _drive(server, kind, tree, count, plan.seconds)
                    per_second = done["requests"] / done["seconds"]
                    cost = done["cpu"] / max(1, done["requests"])
                    yield Driven(number, server, name, count, per_second, 1000 * cost, int(done["not_200"]))


def _drive(server: str, kind: str, tree: Path, users: int, seconds: int) -> dict[str, float]:
    with Stand(server) as stand:
        measured = Measured(contestants.start(server, stand))
        measured.warm_up(stand)
        url = f"http://127.0.0.1:{measured.running.port}/status"
        done = subprocess.run(
            [
                prepare_interpreter(tree),
                "-P",
                str(_DRIVE),
                kind,
                url,
                str(users),
                str(max(1, seconds * _PACE // users)),
            ],
            env=stand.environment({"PYTHONPATH": str(tree)}),
            cwd=stand.directory,
            capture_output=True,
            text=True,
            check=False,
            timeout=_LIMIT,
        )
    if done.returncode:
        raise BenchmarkFailed(f"el generador de {tree} terminó con {done.returncode}:\n{done.stderr}")
    figures: dict[str, float] = json.loads(done.stdout)
    return figures
