"""Stand-ins for `time`, `threading` and `concurrent.futures` whose waits take no real time.

Each thread is a greenlet. One runs until it waits, and the clock jumps to the next wake-up. So a run is repeatable.
"""

import heapq
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from itertools import count
from types import SimpleNamespace
from typing import Any, Self

from greenlet import getcurrent, greenlet

from tests.support.made_run import START

_LONGEST = 86_400  # seconds; an experiment that takes longer hangs


@dataclass(order=True)
class _Wakeup:
    at: int
    order: int
    thread: greenlet = field(compare=False)
    is_cancelled: bool = field(default=False, compare=False)


class SimulatedTime:
    """A clock and its threads."""

    def __init__(self) -> None:
        self.now = START  # microseconds since the epoch
        self._wakeups: list[_Wakeup] = []
        self._order = count()
        self._main = getcurrent()

    @property
    def seconds(self) -> float:
        """The time since the clock's start."""
        return (self.now - START) / 1e6

    def sleep(self, seconds: float) -> None:
        self.schedule(getcurrent(), seconds)
        self.suspend()

    def spawn(self, function: Callable[..., object], *arguments: object) -> None:
        """Start a thread. An error that ends it is raised in the main one."""

        def run() -> None:
            function(*arguments)
            getcurrent().parent = self._advance()

        # A greenlet that ends switches to its parent, with its result as an argument.
        self.schedule(greenlet(lambda *_result: run(), self._main), 0)

    def schedule(self, thread: greenlet, seconds: float) -> _Wakeup:
        wakeup = _Wakeup(self.now + max(1, round(seconds * 1e6)), next(self._order), thread)
        heapq.heappush(self._wakeups, wakeup)
        return wakeup

    def suspend(self) -> None:
        """Run the other threads until this one is woken."""
        self._advance().switch()

    def make_time_module(self) -> SimpleNamespace:
        return SimpleNamespace(
            sleep=self.sleep,
            monotonic=lambda: self.seconds,
            time=lambda: self.now / 1e6,
            time_ns=lambda: self.now * 1_000,
            perf_counter_ns=lambda: self.now * 1_000,
        )

    def make_threading_module(self) -> SimpleNamespace:
        def make_thread(target: Callable[..., object], args: Iterable[object] = (), **_options: object) -> object:
            return SimpleNamespace(start=lambda: self.spawn(target, *args))

        return SimpleNamespace(Thread=make_thread, Event=lambda: SimulatedEvent(self))

    def _advance(self) -> greenlet:
        """Move the clock to the next wake-up, and return its thread."""
        while (wakeup := heapq.heappop(self._wakeups)).is_cancelled:
            pass
        self.now = wakeup.at
        assert self.seconds < _LONGEST, "the experiment hangs"
        return wakeup.thread


class SimulatedEvent:
    """A `threading.Event`."""

    def __init__(self, clock: SimulatedTime) -> None:
        self._clock = clock
        self._is_set = False
        self._timeouts: list[_Wakeup] = []

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        for timeout in self._timeouts:
            if not timeout.is_cancelled:
                timeout.is_cancelled = True
                self._clock.schedule(timeout.thread, 0)

    def wait(self, seconds: float = _LONGEST) -> bool:
        if not self._is_set:
            timeout = self._clock.schedule(getcurrent(), seconds)
            self._timeouts.append(timeout)
            self._clock.suspend()
            self._timeouts.remove(timeout)
        return self._is_set


class SimulatedFuture(Future):
    def __init__(self, clock: SimulatedTime) -> None:
        super().__init__()
        self.finished = SimulatedEvent(clock)

    def result(self, timeout: float | None = None) -> Any:
        self.finished.wait()
        return super().result(0)


class SimulatedPool:
    """A `ThreadPoolExecutor` with one thread."""

    def __init__(self, clock: SimulatedTime) -> None:
        self._clock = clock
        self._latest: SimulatedFuture | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        if self._latest:
            self._latest.finished.wait()

    def submit(self, function: Callable[..., object], *arguments: object) -> SimulatedFuture:
        previous = self._latest
        future = self._latest = SimulatedFuture(self._clock)

        def run() -> None:
            if previous:
                previous.finished.wait()
            try:
                future.set_result(function(*arguments))
            except Exception as exc:  # noqa: BLE001 - `result` raises it
                future.set_exception(exc)
            future.finished.set()

        self._clock.spawn(run)
        return future


def wait_for_futures(futures: Iterable[SimulatedFuture], seconds: float) -> None:
    """Stand in for `concurrent.futures.wait` with one future."""
    (future,) = futures
    future.finished.wait(seconds)
