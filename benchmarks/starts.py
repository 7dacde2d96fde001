"""Measure startup time, restart time after a kill, CPU time and memory; print the medians.

python -m benchmarks.starts [--rounds N]
"""

import os
import resource
import signal
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import median

import click
import psutil

from comun.config.settings import Settings
from experimento.faults.catalogue import SandboxKind
from experimento.faults.inject.sandbox import Sandbox, open_sandbox
from experimento.processes.waiting import READY, wait_until

KILLED = ("platform", "logs", "api")


def back_after_kill(made: Sandbox, name: str) -> float:
    """Kill a process and return the seconds until another one is ready in its place."""
    killed = made.suite().processes[name].pid or 0

    def is_back() -> bool:
        process = made.suite().processes[name]
        return process.state == "ready" and process.pid != killed

    began = time.monotonic()
    os.kill(killed, signal.SIGKILL)
    wait_until(is_back, READY)
    return time.monotonic() - began


def cpu() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


@click.command()
@click.option("--rounds", default=3, show_default=True)
def main(rounds: int) -> None:
    figures: dict[str, list[float]] = defaultdict(list)
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as folder:
            before = cpu()
            began = time.monotonic()
            with open_sandbox(SandboxKind.PLAIN, Settings(), Path(folder) / "start"):
                figures["ready, s"].append(time.monotonic() - began)
            figures["CPU of a start and a stop, s"].append(cpu() - before)
            with open_sandbox(SandboxKind.PLAIN, Settings(), Path(folder) / "kills") as made:
                supervisor = psutil.Process(made.suite().pid)
                everybody = [supervisor, *supervisor.children(recursive=True)]
                figures["memory (PSS), MB"].append(sum(process.memory_full_info().pss for process in everybody) / 1e6)
                for name in KILLED:
                    figures[f"{name} back after kill -9, s"].append(back_after_kill(made, name))
    for name, values in figures.items():
        print(f"{name}: {median(values):.2f}")


if __name__ == "__main__":
    main()
