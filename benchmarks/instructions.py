"""Count the CPU instructions that each role spends on a check. Unlike a time, the count repeats on a busy machine.

The roles run one after another on a real broker. Each consumes the messages that the previous one left.
"""

import re
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import redis

from benchmarks.contestants import suite
from benchmarks.scenarios import Say, alternate_checkouts
from benchmarks.stand import BenchmarkFailed, Stand
from benchmarks.status_file import StatusFile
from comun import store
from comun.messages import Role, Route

BATCH_SIZE = 100
BATCHES = 20  # with more than 2,000 checks in flight, the API would throttle requests
WARM_UP_BATCHES = 9  # Python specialises a function's bytecode after eight calls
STAGE_TIMEOUT = 600  # seconds
_CALLGRIND = ("valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--dump-before=getloadavg")
_COUNTED_ROLE = Path(__file__).with_name("counted_role.py")


class Stage(NamedTuple):
    """One step of a check's path."""

    name: str
    module: str  # the role's entry point
    queue: str  # the API publishes to it, and a worker consumes it


STAGES = (
    Stage(Role.API.id, Role.API.module, Route.PLATFORM_REQUEST.queue),
    *(Stage(route.task, route.role.module, route.queue) for route in Route),
)


@dataclass(frozen=True)
class InstructionCounts:
    """The cost of a check in one checkout."""

    contestant: str
    per_check: dict[str, float]  # instructions, by the name of the stage


def compare_checkouts(other: Path, say: Say) -> Iterator[InstructionCounts]:
    """Count this checkout, and then the other. Raises BenchmarkFailed."""
    if shutil.which("valgrind") is None:
        raise BenchmarkFailed("Falta valgrind, que cuenta las instrucciones. En Debian: apt install valgrind")
    for _round, name, checkout in alternate_checkouts(other, rounds=1):
        yield count_checkout(name, checkout, say)


def count_checkout(name: str, checkout: Path, say: Say) -> InstructionCounts:
    """Take the same checks through every stage. Raises BenchmarkFailed unless each check gets its status line."""
    per_check = {}
    with Stand(name) as stand:
        broker_url = stand.broker()
        variables = {
            **suite.environment(stand),
            "BROKER_URL": broker_url,
            "MONITOR_ACCEPT_TIMEOUT": "60",  # callgrind is slow
            "PYTHONPATH": str(checkout),
            "PYTHONHASHSEED": "0",
        }
        for stage in STAGES:
            say(f"Instrucciones de {stage.name}, {checkout}…")
            _run_stage(stand, stage, variables)
            _drop_unacknowledged(broker_url)
            per_check[stage.name] = _read_median_batch(stand.directory, stage) / BATCH_SIZE
        answered = StatusFile(stand.directory / "call_center_status.txt").lines()
    if answered != BATCHES * BATCH_SIZE:
        raise BenchmarkFailed(f"{checkout}: terminaron {answered} consultas de {BATCHES * BATCH_SIZE}.")
    return InstructionCounts(name, per_check)


def _run_stage(stand: Stand, stage: Stage, variables: dict[str, str]) -> None:
    hop = STAGES.index(stage) + 1
    arguments = [stage.module, stage.queue, str(hop), str(BATCHES), str(BATCH_SIZE)]
    python = [sys.executable, "-P", str(_COUNTED_ROLE)]  # -P keeps benchmarks/ off the import path
    try:
        subprocess.run(
            [*_CALLGRIND, f"--callgrind-out-file={stage.name}.profile", *python, *arguments],
            cwd=stand.directory,
            env=stand.environment(variables),
            capture_output=True,
            timeout=STAGE_TIMEOUT,
            check=True,
        )
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as exc:
        output = (exc.stderr or b"").decode(errors="replace")
        raise BenchmarkFailed(f"{stand.contestant}: falló {stage.name}.\n{output[-2000:]}") from exc


def _drop_unacknowledged(broker_url: str) -> None:
    """Forget a worker's last message. It exits before the acknowledgement, and a later worker would requeue it."""
    with closing(redis.Redis.from_url(broker_url)) as broker:
        broker.delete(store.UNACKED, store.UNACKED_INDEX)


def _read_median_batch(directory: Path, stage: Stage) -> float:
    """Return the instructions of the median batch after the warm-up."""
    counts = []
    for batch in range(WARM_UP_BATCHES + 1, BATCHES + 1):
        profile = directory / f"{stage.name}.profile.{batch}"
        if not profile.exists():
            raise BenchmarkFailed(f"valgrind no escribió {profile.name}.")
        (total,) = re.findall(r"^totals: (\d+)", profile.read_text(), re.MULTILINE)
        counts.append(int(total))
    return statistics.median(counts)
