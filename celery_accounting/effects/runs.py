"""Know which run of which task an effect belongs to."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any


class Run:
    """One execution of a task. All that happens outside tasks, as in a web process, has a run with no task."""

    def __init__(self, task: str = "", name: str = "", package: str = "") -> None:
        self.task, self.name, self.package = task, name, package
        self.id = os.urandom(6).hex() if task else ""
        self.read_paths: set[str] = set()
        self.last_effect: object = None  # the first of its latest operation
        self.at_end: dict[object, Callable[[], None]] = {}


OUTSIDE = Run()
THREAD_RUN = "_celery_accounting_run"  # the attribute of a thread that holds the run that started it

current_run: ContextVar[Run | None] = ContextVar("current_run", default=None)


class Runs:
    """The tasks that this process is running."""

    def __init__(self) -> None:
        self.running: dict[Run, None] = {}
        self.is_worker = False

    def find(self) -> list[Run]:
        """Return the run of the calling code. There are several if it is ambiguous, and none in an idle worker."""
        if run := current_run.get():
            # A coroutine keeps the context of the task that created it, like the threads below.
            is_outlived = run not in self.running and "asyncio" in sys.modules
            return [run, *self.running] if is_outlived and sys.modules["asyncio"]._get_running_loop() else [run]
        if not self.is_worker:
            return [OUTSIDE]
        starter = get_thread_run()
        if starter and starter in self.running:
            return [starter]
        # A thread that outlives its task may be finishing that task's work, or serving a later one.
        return [*([starter] if starter else []), *self.running]


RUNS = Runs()


def get_thread_run() -> Run | None:
    """Return the run that started this thread. `current_thread` would register a greenlet as a thread."""
    threading: Any = sys.modules["threading"]
    return getattr(threading._active.get(threading.get_ident()), THREAD_RUN, None)
