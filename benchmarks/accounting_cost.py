"""Measure the CPU overhead of `celery_accounting` by running the same tasks alternately with and without it.

    python -m benchmarks.accounting_cost [--rounds N] [--tasks N]

Both variants use the same broker. A task's CPU time covers the producer and the worker (prefork, one child). Each task
emits four events: published, received, started and finished.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, cast

import click
import numpy as np
import psutil
from scipy.stats import t

from comun.installation import ROOT
from experimento.supervision import broker as embedded
from experimento.supervision.broker import find_free_port
from experimento.supervision.probes import Probes

EVENTS = 4
TURNS = 10  # repetitions per round; the fastest counts, because background load only adds time


class Side:
    """A worker and a producer, with or without accounting."""

    def __init__(self, url: str, queue: str, stack: ExitStack, **variables: str) -> None:
        environment = os.environ | {"BROKER_URL": url, "PYTHONPATH": str(ROOT)} | variables
        route = f"from benchmarks.accounting_tasks import *\napp.conf.task_default_queue = {queue!r}\n"
        worker = f"{route}app.worker_main(['worker', '-c', '1', '-l', 'warning', '-n', '{queue}@%h'])"
        self._worker = psutil.Process(stack.enter_context(running(worker, environment)).pid)
        self._producer = stack.enter_context(running(f"{route}produce()", environment))

    def cost(self, task: str, count: int) -> float:
        """Run `count` tasks and return the CPU seconds per task."""
        before = self._used()
        print(task, count, file=self._producer.stdin, flush=True)
        used = cast("IO[str]", self._producer.stdout).readline()
        return (float(used) + self._used() - before) / count

    def _used(self) -> float:
        """Return the CPU seconds of the worker's processes so far, exactly (Linux: clock_getcpuclockid(3))."""
        pids = [self._worker.pid, *(child.pid for child in self._worker.children(recursive=True))]
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


@contextmanager
def running(code: str, environment: dict[str, str]) -> Iterator[subprocess.Popen[str]]:
    argv = [sys.executable, "-c", code]
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, env=environment, stdin=pipe, stdout=pipe, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def row(name: str, costs: np.ndarray[tuple[int, int], np.dtype[np.float64]], events: int = EVENTS) -> str:
    """Format a table row. `costs` holds seconds per task: a row per round, columns without and with the journal."""
    without, accounted = costs.T
    ratios = np.log(accounted / without)
    spread = t.ppf(0.975, len(ratios) - 1) * ratios.std(ddof=1) / len(ratios) ** 0.5 if len(ratios) > 1 else np.inf
    low, middle, high = np.exp(ratios.mean() + np.array([-spread, 0, spread]))
    event = (accounted - without).mean() / events
    return (
        f"| {name} | {without.mean() * 1e6:,.0f} µs | {accounted.mean() * 1e6:,.0f} µs "
        f"| {middle:.3f} ({low:.3f} to {high:.3f}) | {event * 1e6:.1f} µs |"
    )


@click.command(context_settings={"show_default": True})
@click.option("--rounds", default=20, type=click.IntRange(1))
@click.option("--tasks", default=1_000, type=click.IntRange(100), help="That do nothing, a round; a tenth that works.")
def main(rounds: int, tasks: int) -> None:
    """Measure and print a table."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the child processes, as on Ctrl-C
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        broker = embedded.prepare(Path(folder), find_free_port())
        server = stack.enter_context(subprocess.Popen(broker.argv, stdout=subprocess.DEVNULL))
        stack.callback(server.terminate)
        while not Probes(broker.url, "").broker_answers():
            time.sleep(0.05)
        loader = {"CELERY_LOADER": "celery_accounting.loader:Loader", "CELERY_ACCOUNTING_DIR": f"{folder}/journal"}
        costs = np.array([one_round(broker.tcp_url, loader, tasks) for _ in range(rounds)])
        print("| task | without | accounted for | ratio (95 %) | an event |\n| --- | --- | --- | --- | --- |")
        print(row("does nothing", costs[:, 0]), row("10 ms of CPU", costs[:, 1]), sep="\n")


def one_round(url: str, loader: Mapping[str, str], tasks: int) -> list[list[float]]:
    """Return the CPU seconds per task for each kind of task, without and with the journal.

    Each round starts new processes, because memory layout changes a process's speed by a few percent.
    """
    with ExitStack() as stack:
        sides = Side(url, "without", stack), Side(url, "accounted", stack, **loader)
        costs = []
        for task, count in (("nothing", tasks // TURNS), ("work", tasks // TURNS // 10)):
            turns = [[side.cost(task, count) for side in sides] for _ in range(TURNS + 1)]
            costs.append([min(samples) for samples in zip(*turns[1:], strict=True)])  # the first turn is for warming up
        return costs


if __name__ == "__main__":
    main()
