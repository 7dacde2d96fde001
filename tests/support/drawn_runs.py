"""Run the suite's own commands against a drawn system, and read that system's record.

`python -m tests.support.drawn_runs SEED` does both in one process, on simulated time. `faults` starts its load as
another process, which cannot share that clock, so it runs in real time.
"""

import json
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from experimento.exits import Exit
from tests.support import skipping_clock
from tests.support.drawn_service import DEADLINE, DrawnService
from tests.support.drawn_systems import DrawnSystem, draw_system
from tests.support.faulty_system import Terminal

REPLICA = "import socket, time; listener = socket.create_server(('127.0.0.1', 0)); print(flush=True); time.sleep(600)"


@dataclass(frozen=True)
class DrawnRun:
    seed: int
    system: DrawnSystem
    exit_code: int
    output: str
    breaches: list[str]  # what the system's own record has against the requirements


def run_system(seed: int, folder: Path) -> DrawnRun:
    system = draw_system(seed)
    folder.mkdir()
    terminal = Terminal(folder, LANGUAGE="en", BROKER_URL="redis://127.0.0.1:1/0")
    if system.command.startswith("faults"):
        with DrawnService(system.design, folder, seed).run() as service, _run_replica(system, folder):
            (arguments,) = _prepare_commands(system, service)
            done = terminal.experimento(*arguments)
        breaches = list_breaches(system, service)
    else:
        done = terminal.fork("-m", __name__, seed)
        assert (folder / "breaches.json").exists(), done.stdout
        breaches = json.loads((folder / "breaches.json").read_text())
    (folder / "output.txt").write_text(done.stdout)
    return DrawnRun(seed, system, done.returncode, done.stdout, breaches)


@contextmanager
def _run_replica(system, folder):
    """Run the listening process that the system's fault signals, if it has one."""
    if "replica.pid" not in system.experiment:
        yield
        return
    with subprocess.Popen([sys.executable, "-c", REPLICA], cwd=folder, stdout=subprocess.PIPE) as replica:
        try:
            replica.stdout.readline()
            (folder / "replica.pid").write_text(str(replica.pid))
            yield
        finally:
            replica.kill()


def _prepare_commands(system, service):
    url = f"http://127.0.0.1:{service.port}"
    command = [*system.command.split(), "--experiment", "experiment.toml"]
    if not system.experiment:
        return [["init", "--curl", f"curl -X POST {url}/jobs"], command]
    (service.folder / "experiment.toml").write_text(system.experiment.replace("URL", url))
    return [command]


def list_breaches(system: DrawnSystem, service: DrawnService) -> list[str]:
    entries = list(service.entries.values())
    if "masked" in system.command:
        entries = [entry for entry in entries if entry.is_under_fault]
    served = sum(entry.ended - entry.arrived <= DEADLINE for entry in entries)
    counts = {
        f"of {len(entries)} not served in time": len(entries) - served if served < system.share * len(entries) else 0,
        "lost": sum(not (entry.is_failed or entry.effects) for entry in entries),
        "done twice": sum(entry.effects > 1 for entry in entries),
        "faults missed": service.missed_faults,
    }
    return [f"{count} {breach}" for breach, count in counts.items() if count]


def _simulate_system(seed):
    from experimento.__main__ import run

    skipping_clock.install()
    system = draw_system(seed)
    with DrawnService(system.design, Path.cwd(), seed).run() as service:
        for arguments in _prepare_commands(system, service):
            sys.argv[1:] = arguments
            if (exit_code := run()) != Exit.MET:
                break
    Path("breaches.json").write_text(json.dumps(list_breaches(system, service)))
    return exit_code


if __name__ == "__main__":
    sys.exit(_simulate_system(int(sys.argv[1])))
