"""The application that `benchmarks.accounting_cost` runs twice: with and without a journal."""

import os
import sys
import time

from celery import Celery

WORK = 0.01  # seconds of CPU

app = Celery("accounting_cost", broker=os.environ.get("BROKER_URL"), backend=os.environ.get("BROKER_URL"))


@app.task(ignore_result=True)
def nothing() -> None:
    pass


@app.task(ignore_result=True)
def work() -> None:
    end = time.process_time() + WORK
    while time.process_time() < end:
        pass


@app.task
def last() -> None:
    """Mark the end of a batch: a worker with one child runs this after all earlier tasks."""


def produce() -> None:
    """For each `NAME COUNT` line on stdin, publish the tasks and print the CPU seconds spent publishing."""
    for line in sys.stdin:
        name, count = line.split()
        task = globals()[name]
        before = time.process_time()
        for _ in range(int(count)):
            task.delay()
        used = time.process_time() - before
        last.delay().get()
        print(used, flush=True)
