"""Know which run of which task an effect belongs to."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from celery_accounting.effects.record import Effect
from celery_accounting.faults import ClockEvent


class WrittenFile(NamedTuple):
    """Where to find the text of a write."""

    effect: Effect
    path: str  # empty if a later write has replaced the text
    offset: int
    is_append: bool


class Run:
    """One execution of a task. Everything outside tasks, as in a web process, shares `OUTSIDE_TASKS`."""

    def __init__(self, task: str = "", name: str = "", package: str = "", code: object = None) -> None:
        self.task = task  # the task's id
        self.name = name
        self.package = package  # the top package that defines the task
        self.code = code  # the code object of the task's own function
        self.id = os.urandom(6).hex() if task else ""
        self.read_paths: set[str] = set()  # the files that it has opened for reading
        self.lookups: Any = None  # its `Lookups`, during a proof
        self.written_files: list[WrittenFile] = []
        self.queried_stores: set[object] = set()  # see the module `queries`
        self.recorded_queries: set[tuple[str, str]] = set()  # the site and the target of each
        self.last_effect: object = None  # the first effect of its latest operation
        self.fault_tallies: dict[str, Any] = {}  # its `FaultTally` for each token
        self.limits: dict[str, float] | None = None  # the seconds of its `soft` and `hard` limits, if known
        self.additions = 0  # how many of its effects a second run would add again
        self.key_lookups: dict[str, int] = {}  # by each key that it has read in Redis, its `additions` at that time
        self.expiring_keys: list[ClockEvent] = []  # those that it has set
        self.overdue_keys: dict[str, ClockEvent] = {}  # those that would have expired before it, by their digests
        self.is_busy_loop = False  # after an injected error, its task keeps publishing itself without any delay
        self.skipped_wait = 0.0  # the seconds by which its retry was brought forward
        self.row_memory: Any = None  # its `RequestMemory`, once it has observed rows
        self.at_end: dict[object, Callable[[], None]] = {}  # callbacks that record its last effects


OUTSIDE_TASKS = Run()
THREAD_RUN = "_celery_accounting_run"  # the attribute of a thread that holds the run that started it

current_run: ContextVar[Run | None] = ContextVar("current_run", default=None)


class Runs:
    """The tasks that this process is running."""

    def __init__(self) -> None:
        self.running: dict[Run, None] = {}  # an ordered set
        self.is_worker = False
        self.worker: Any = None  # Celery's `WorkController`
        self.pool: Any = None  # the worker's pool; unknown in a child that was spawned instead of forked

    def find(self) -> list[Run]:
        """Return the runs that the calling code may belong to: usually one, and none in an idle worker.

        A thread or a coroutine that outlives its task may be finishing that task's work, or serving
        any task that is running now.
        """
        if run := current_run.get():
            if run not in self.running and _is_in_event_loop():
                return [run, *self.running]
            return [run]
        if not self.is_worker:
            return [OUTSIDE_TASKS]
        thread_run = get_thread_run()
        if not thread_run:
            return list(self.running)
        if thread_run in self.running:
            return [thread_run]
        return [thread_run, *self.running]


RUNS = Runs()


def get_thread_run() -> Run | None:
    """Return the run that started this thread."""
    return getattr(get_thread(), THREAD_RUN, None)


def get_thread() -> object:
    """Return the current `Thread`; None if `threading` does not know it."""
    threading: Any = sys.modules.get("threading")  # a script may not have imported it
    # `current_thread()` would register a greenlet as a thread.
    return threading._active.get(threading.get_ident()) if threading else None


def _is_in_event_loop() -> bool:
    return "asyncio" in sys.modules and sys.modules["asyncio"]._get_running_loop() is not None
