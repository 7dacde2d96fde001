"""Simulated time for a whole process: whenever all its threads wait, the clock skips to the end of the shortest wait.

Between skips the clock runs as usual, so work takes its real time. A running child process, or a wait that this module
does not know, only keeps the clock from skipping. There is no way back, so use it in a fork.
"""

import queue
import selectors
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

POLL = 0.002  # real seconds between two checks of a wait, while another thread runs
_select = selectors.DefaultSelector.select
_join = threading.Thread.join
_start_child = subprocess.Popen.__init__


def _make_held_lock():
    lock = threading.Lock()
    lock.acquire()
    return lock


@dataclass(eq=False)
class Wait:
    is_ready: Callable[[], object]
    deadline: float
    wakeup: object = field(default_factory=_make_held_lock)

    def is_over(self):
        return time.monotonic() >= self.deadline or self.is_ready()


class SkippingClock:
    def __init__(self):
        self.skipped = 0.0  # seconds
        self.children = []
        self._waits = set()
        self._lock = threading.Lock()

    def wait(self, is_ready, timeout):
        """Block until `is_ready()`, or for `timeout` seconds if that is not None."""
        wait = Wait(is_ready, inf if timeout is None else time.monotonic() + timeout)
        while not wait.is_over():
            with self._lock:
                self._waits.add(wait)
                if len(self._waits) == threading.active_count():
                    self._wake_next()
            wait.wakeup.acquire(timeout=min(POLL, max(0, wait.deadline - time.monotonic())))
            with self._lock:
                self._waits.discard(wait)

    def _wake_next(self):
        """Wake a thread that can go on. If none can, skip to the first deadline."""
        wait = next(filter(Wait.is_over, self._waits), None)
        if not wait:
            wait = min(self._waits, key=lambda other: other.deadline)
            self.children = [child for child in self.children if child.returncode is None]
            if self.children or wait.deadline == inf:
                return
            self.skipped += max(0, wait.deadline - time.monotonic())
        self._waits.remove(wait)
        if wait.wakeup.locked():
            wait.wakeup.release()


CLOCK = SkippingClock()


class ConditionLock:
    """The lock on which a `Condition` waits, and so an `Event`, a `Queue` and a `Future` too."""

    def __init__(self):
        self._lock = threading.Lock()
        self.release = self._lock.release

    def acquire(self, blocking=True, timeout=None):
        if blocking:
            CLOCK.wait(lambda: not self._lock.locked(), timeout)
        return self._lock.acquire(blocking=False)


def _shift_clock(name):
    read_seconds, read_nanoseconds = getattr(time, name), getattr(time, f"{name}_ns")
    setattr(time, name, lambda: read_seconds() + CLOCK.skipped)
    setattr(time, f"{name}_ns", lambda: read_nanoseconds() + round(CLOCK.skipped * 1e9))


def _wait_for_sockets(selector, timeout=None):
    CLOCK.wait(lambda: _select(selector, 0), timeout)
    return _select(selector, 0)


def _wait_for_thread(thread, timeout=None):
    CLOCK.wait(lambda: not thread.is_alive(), timeout)
    _join(thread, 0)


def _note_child(child, *arguments, **options):
    _start_child(child, *arguments, **options)
    CLOCK.children.append(child)


def install():
    for name in ("time", "monotonic", "perf_counter"):
        _shift_clock(name)
    time.sleep = lambda seconds: CLOCK.wait(lambda: False, seconds)
    threading._time = queue.time = time.monotonic
    threading._allocate_lock = ConditionLock
    threading.Thread.join = _wait_for_thread
    queue.SimpleQueue = queue._PySimpleQueue  # an idle thread of a pool waits on it
    selectors.DefaultSelector.select = _wait_for_sockets
    subprocess.Popen.__init__ = _note_child
