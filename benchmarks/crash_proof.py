"""Time `diagnose --prove` on `examples/store`, against the worker restarts and task runs that it needs.

    python -m benchmarks.crash_proof [--checkout FOLDER]

`--checkout` times the command of another version, on its own copy of the example.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from comun.installation import ROOT
from experimento.causes.trials import Trial
from experimento.diagnosis import history
from experimento.faults.sandbox import find_free_port
from experimento.journal.worker_records import read_workers
from experimento.processes.find import find_instances
from experimento.processes.restarter import Restarter
from experimento.processes.waiting import wait_until
from experimento.supervision.broker import find_binary
from experimento.system.reading import read_system

_SAMPLES = 5  # restarts of each kind that are timed


def time_restart(folder: Path, *, is_graceful: bool) -> float:
    """Return the median seconds from ending the example's worker until its replacement is ready."""
    system = read_system(folder / "experiment.toml", os.environ.get)
    restarter = Restarter(system, folder)
    samples = []
    for _sample in range(_SAMPLES):
        (instance,) = find_instances(system)
        began = time.monotonic()
        if is_graceful:
            restarter.stop([instance])
        else:
            restarter.kill(instance)
        restarter.start_all(can_pause=False)
        samples.append(time.monotonic() - began)
    return statistics.median(samples)


def measure(checkout: Path, folder: Path) -> None:
    """Start the example in `folder`, run the proof, and print its output and the times."""
    subprocess.run(["sh", "start.sh"], cwd=folder, check=True)
    try:
        wait_until(lambda: bool(read_workers([folder / "celery-accounting"])), 60)
        command = [sys.executable, "-m", "experimento"]
        subprocess.run([*command, "check", "experiment.toml"], cwd=folder, check=True, stdout=subprocess.DEVNULL)
        began = time.monotonic()
        subprocess.run([*command, "diagnose", "--experiment", "experiment.toml", "--prove"], cwd=folder, check=False)
        seconds = time.monotonic() - began
        print(f"\n{checkout}: {seconds:.1f} s")
        if rows := history.read_report(next(folder.glob(f"runs/*/{history.DOCUMENT}")).parent).crashes:
            kills = sum(row.point.trial is Trial.WORKER_KILL for row in rows)
            stops = 2 + sum(row.point.trial is Trial.DEPLOY for row in rows)  # the first and last set the variable
            needed = kills * time_restart(folder, is_graceful=False) + stops * time_restart(folder, is_graceful=True)
            needed += len(rows) * min(row.seconds for row in rows)
            print(f"{kills + stops} restarts and {len(rows)} requests need {needed:.1f} s; x{seconds / needed:.2f}")
    finally:
        subprocess.run(["sh", "stop.sh"], cwd=folder, check=False)


def main() -> None:
    """Run the benchmark on a Redis of its own."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checkout", type=Path, default=ROOT)
    checkout = parser.parse_args().checkout.resolve()
    port = find_free_port()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = Path(shutil.copytree(checkout / "examples" / "store", Path(name, "store")))
        os.environ.update(
            BROKER_URL=f"redis://127.0.0.1:{port}/0",
            PORT=str(find_free_port()),
            PYTHONPATH=str(checkout),
            PATH=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            VAR_DIR=str(folder / "var"),
            RUNS_DIR=str(folder / "runs"),
        )
        argv = [str(find_binary()), "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "yes"]
        with subprocess.Popen(argv, cwd=name, stdout=subprocess.DEVNULL) as redis:
            try:
                measure(checkout, folder)
            finally:
                redis.terminate()


if __name__ == "__main__":
    main()
