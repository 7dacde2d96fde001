"""Time `diagnose --prove` on `examples/store`, against the worker restarts and task runs that it needs.

    python -m celery_proof.benchmarks.crash_proof [--checkout FOLDER] [--rows N] [--saves N]
        [--errors] [--overlaps] [-- OPTION…]

`--checkout` times the command of another version, on its own copy of the example. `--rows` first fills the example's
table. `--saves` makes its first task save that many rows in a loop, each with its own commit. `--errors` and
`--overlaps` time those instead of the crashes. Further options go to `diagnose`, such as `-- --errors --severity high`.
Set `CELERY_ACCOUNTING_PAUSES=1` to start the example as the tutorial does.
"""

import argparse
import os
import shutil
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import psutil

from celery_accounting.settings import allows_pauses
from celery_proof.diagnosis import history
from celery_proof.processes.restarter import Restarter
from comun.installation import ROOT
from experimento.causes.trials import Trial
from experimento.journal.worker_records import read_workers
from experimento.processes.find import find_instances
from experimento.processes.waiting import wait_until
from experimento.supervision.broker import find_binary, find_free_port
from experimento.system.reading import read_system

_SAMPLES = 5  # restarts of each kind that are timed
_LOOP_LOG = "loop.log"  # the CPU seconds of each complete loop
# This is appended to the example. It reports through `logging`, whose writes are not effects.
_SAVING_LOOP = """
import logging, time

_set_state = _become
_loop_log = logging.Logger("loop")
_loop_log.addHandler(logging.FileHandler({log!r}))

def _become(order_id, state):
    _set_state(order_id, state)
    if state != "paid":
        return
    began = time.thread_time()
    for number in range({saves}):
        row = dict(id=order_id + "/" + str(number), item="part", state=state)
        with database.begin() as connection:
            connection.exec_driver_sql("PRAGMA synchronous = OFF")
            if not connection.execute(update(orders).where(orders.c.id == row["id"]).values(state=state)).rowcount:
                connection.execute(insert(orders).values(row))
    _loop_log.info(time.thread_time() - began)
"""


def fill_orders(folder: Path, rows: int) -> None:
    """Add old orders to the example's only table."""
    with closing(sqlite3.connect(folder / "store.sqlite3")) as database, database:
        ids = ([f"{number:036}"] for number in range(rows))
        database.executemany("INSERT INTO orders VALUES (?, 'lamp', 'shipped')", ids)


def measure_cpu(argv: list[str], folder: Path) -> float:
    """Run a command, and return its CPU seconds without those of its children."""
    with subprocess.Popen(argv, cwd=folder) as process:
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)  # its times can be read until it is reaped
        times = psutil.Process(process.pid).cpu_times()
    return times.user + times.system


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


def measure(checkout: Path, folder: Path, old_orders: int, proof_options: list[str]) -> None:
    """Start the example in `folder`, run the proof, and print its output and the times."""
    subprocess.run(["sh", "start.sh"], cwd=folder, check=True)
    try:
        wait_until(lambda: bool(read_workers([folder / "celery-accounting"])), 60)
        fill_orders(folder, old_orders)
        command = [sys.executable, "-m", "experimento"]
        subprocess.run([*command, "check", "experiment.toml"], cwd=folder, check=True, stdout=subprocess.DEVNULL)
        loop_log = folder / _LOOP_LOG
        loop_log.write_text("")  # `check` ran without the recorder
        began = time.monotonic()
        cpu_seconds = measure_cpu([*command, "diagnose", "--experiment", "experiment.toml", *proof_options], folder)
        seconds = time.monotonic() - began
        print(f"\n{checkout}: {seconds:.1f} s, with {cpu_seconds:.1f} s of CPU in the suite")
        if loops := [float(line) for line in loop_log.read_text().split()]:
            print(f"{len(loops)} loops: {sum(loops):.1f} s of CPU in the task and the agent")
        if rows := history.read_report(next(folder.glob(f"runs/*/{history.DOCUMENT}")).parent).crashes:
            kills = sum(row.point.trial is Trial.WORKER_KILL for row in rows)
            stops = sum(row.point.trial is Trial.DEPLOY and not row.shared_with for row in rows)
            if not allows_pauses():  # two more set that variable and remove it
                stops += 2
            needed = kills * time_restart(folder, is_graceful=False) + stops * time_restart(folder, is_graceful=True)
            needed += len(rows) * min(row.seconds for row in rows)
            print(f"{kills + stops} restarts and {len(rows)} requests need {needed:.1f} s; x{seconds / needed:.2f}")
    finally:
        subprocess.run(["sh", "stop.sh"], cwd=folder, check=False)


def main() -> None:
    """Run the benchmark on a Redis of its own."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checkout", type=Path, default=ROOT)
    parser.add_argument("--rows", type=int, default=0)
    parser.add_argument("--saves", type=int, default=0)
    for option in ("--errors", "--overlaps"):
        parser.add_argument(option, dest="faults", action="append_const", const=option)
    parser.add_argument("more", nargs="*", metavar="OPTION")
    options = parser.parse_args()
    faults = options.faults or ["--prove", "--no-errors"]
    checkout = options.checkout.resolve()
    port = find_free_port()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = Path(shutil.copytree(checkout / "examples" / "store", Path(name, "store")))
        if options.saves:
            with (folder / "store.py").open("a") as source:
                source.write(_SAVING_LOOP.format(saves=options.saves, log=_LOOP_LOG))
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
                measure(checkout, folder, options.rows, [*faults, *options.more])
            finally:
                redis.terminate()


if __name__ == "__main__":
    main()
