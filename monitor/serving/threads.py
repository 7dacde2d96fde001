"""A thread pool for requests, which grows while its threads are blocked."""

import asyncio
import contextvars
import math
import threading
import time
from collections.abc import Callable
from queue import SimpleQueue

THREADS = 64  # per process, while no request blocks
MAX_THREADS = 1_000
BLOCKED_AFTER = 0.1  # seconds on one request after which a thread counts as blocked

Job = Callable[[], None]


class ThreadPool:
    """Runs jobs in threads, each in an empty `contextvars` context. Call `submit` from one event loop.

    More threads than `size` only compete for the interpreter, unless jobs block: a hook that sleeps, or that waits
    for a slow service. The pool then grows, up to `limit`, so that other jobs do not queue behind them.
    """

    def __init__(self, size: int = THREADS, limit: int = MAX_THREADS, blocked_after: float = BLOCKED_AFTER) -> None:
        self._size = size
        self._limit = limit
        self._blocked_after = blocked_after
        self._queue: SimpleQueue[Job | None] = SimpleQueue()  # None stops one thread
        self._started: dict[Job, float] = {}  # unfinished job → its start (monotonic seconds), infinite while queued
        self._threads = 0
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, job: Job) -> None:
        """Queue a job, which must not raise."""
        self._started[job] = math.inf
        self._queue.put(job)
        if len(self._started) <= self._threads:
            return
        if self._threads < self._size and self._add_thread():
            return
        if self._timer is None:
            self._schedule_resize()

    def _schedule_resize(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._blocked_after / 2, self._resize)

    def _resize(self) -> None:
        starts = self._started.copy().values()
        threshold = time.monotonic() - self._blocked_after
        blocked = sum(1 for start in starts if start < threshold)
        # Two threads for each blocked one: the queued jobs probably block too, and doubling gets past them quickly.
        allowed = min(self._size + 2 * blocked, self._limit)
        wanted = min(len(starts), allowed)
        while self._threads < wanted and self._add_thread():
            pass
        while self._threads > max(wanted, self._size):
            self._threads -= 1
            self._queue.put(None)
        self._timer = None
        if self._threads > self._size or len(starts) > self._threads:
            self._schedule_resize()

    def _add_thread(self) -> bool:
        try:
            threading.Thread(target=self._work, name="wsgi", daemon=True).start()
        except RuntimeError:  # the system's thread limit: jobs wait for the existing threads
            return False
        self._threads += 1
        return True

    def _work(self) -> None:
        while job := self._queue.get():
            self._started[job] = time.monotonic()
            try:
                contextvars.Context().run(job)
            finally:
                del self._started[job]
            del job  # an idle thread must not keep its last request in memory
