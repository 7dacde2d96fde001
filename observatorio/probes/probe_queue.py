"""Run one target's probes on the event loop, with bounded concurrency and a timeout (decision 0034)."""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from queue import SimpleQueue
from typing import NamedTuple

from comun.causes import Cause, Code
from comun.checks import Reading
from comun.config.targets import Target
from comun.http.conditions import check_latency
from observatorio.probes.base import Probe
from observatorio.probes.event_loop import ProbeLoop, get_probe_loop
from observatorio.probes.failures import Failure, classify_timeout

STALL = 1.0  # seconds of event loop lag from which a timeout may be this process's fault
Done = Callable[[Failure | None], object]  # called on the event loop with a check's result
Measured = Callable[[Failure | None, Reading], object]  # the same, with what the probe measured


class _WaitingCheck(NamedTuple):
    id: str
    since: float  # monotonic seconds
    done: Measured


class ProbeQueue:
    """The checks of one target that wait for a probe. Waiting counts toward neither the timeout nor the latency."""

    def __init__(
        self,
        target: Target,
        probe: Probe,
        *,
        at_once: int,
        share_after: float = math.inf,
        observe: Done = lambda failure: None,
    ) -> None:
        """Up to `at_once` probes run concurrently, and `observe` is called with the result of each.

        Once the oldest check has waited `share_after` seconds, the next probe answers all waiting checks.
        """
        self._target = target
        self._probe = probe
        self._at_once = 1 if probe.is_serial else at_once
        self._share_after = share_after
        self._observe = observe
        self._waiting: deque[_WaitingCheck] = deque()
        self._workers: set[asyncio.Task[None]] = set()
        self._running = 0  # workers that have not returned; a finished task leaves `_workers` later
        self._timed_out = False  # the latest probe took the whole timeout

    def submit(self, check_id: str, done: Done) -> None:
        """Queue a check, from any thread. `done` must not block."""
        self.submit_measured(check_id, lambda failure, _reading: done(failure))

    def submit_measured(self, check_id: str, done: Measured) -> None:
        """Queue a check as `submit` does, and pass the probe's reading too."""
        loop = get_probe_loop()
        loop.call(partial(self._enqueue, loop, _WaitingCheck(check_id, time.monotonic(), done)))

    def run_all(self, ids: Sequence[str], answered: Callable[[], object] = bool) -> list[Failure | None]:
        """Wait for the result of each check, and return them in order. `answered` is called after each."""
        finished = SimpleQueue[tuple[int, Failure | None]]()
        for index, check_id in enumerate(ids):
            self.submit(check_id, partial(lambda index, failure: finished.put((index, failure)), index))
        results: list[Failure | None] = [None] * len(ids)
        for _ in ids:
            index, results[index] = finished.get()
            answered()
        return results

    def close(self) -> None:
        """Close the probe; see `Probe.close`."""
        self._probe.close()

    def _enqueue(self, loop: ProbeLoop, check: _WaitingCheck) -> None:
        self._waiting.append(check)
        if self._running < self._at_once:
            worker = asyncio.create_task(self._drain(loop, is_extra=self._running > 0))
            self._running += 1
            self._workers.add(worker)  # the loop keeps only a weak reference
            worker.add_done_callback(self._workers.discard)

    async def _drain(self, loop: ProbeLoop, is_extra: bool) -> None:
        try:
            while self._waiting:
                async with loop.slot(is_slow=is_extra or self._timed_out):
                    if checks := self._take_checks():
                        failure, seconds = await self._probe_with_retry(loop, checks[0].id)
                        reading = self._probe.make_reading(seconds)
                        self._observe(failure)
                        for check in checks:
                            check.done(failure, reading)
        finally:
            self._running -= 1

    def _take_checks(self) -> list[_WaitingCheck]:
        is_overloaded = self._waiting and time.monotonic() - self._waiting[0].since > self._share_after
        count = len(self._waiting) if is_overloaded else min(1, len(self._waiting))
        return [self._waiting.popleft() for _ in range(count)]

    async def _probe_with_retry(self, loop: ProbeLoop, check_id: str) -> tuple[Failure | None, float]:
        """Probe the target, once more if a delay of this process may explain a late answer. Also return the seconds."""
        for _attempt in range(2):
            started = time.perf_counter()
            failure, lag = await self._probe_once(loop, check_id)
            if not lag:
                break
        seconds = max(0.0, time.perf_counter() - started - self._probe.untimed)
        if lag >= STALL:
            failure = Failure(Cause(Code.CLIENT, f"event loop lag {lag:.1f} s"))
        elif failure and self._target.secrets:
            failure = failure._replace(cause=Cause(failure.cause.code, self._target.redact(failure.cause.detail)))
        return failure, seconds

    async def _probe_once(self, loop: ProbeLoop, check_id: str) -> tuple[Failure | None, float]:
        """Return the result of one probe, and the seconds of event loop lag if they may explain its failure."""
        timeout = self._target.timeout
        conditions = self._target.conditions
        started = time.perf_counter()
        earlier_lag = loop.lag()
        try:
            async with asyncio.timeout(timeout + self._probe.grace):
                failure = await self._probe.run(check_id)
        except TimeoutError as exc:
            self._timed_out = True
            lag = loop.lag() - earlier_lag
            is_stalled = lag >= max(STALL, timeout / 2)
            return Failure(classify_timeout(exc, self._probe.host, timeout)), lag if is_stalled else 0.0
        except Exception as exc:  # noqa: BLE001 every check gets an answer
            return Failure(Cause(Code.CLIENT, type(exc).__name__), exc), 0.0
        elapsed = time.perf_counter() - started
        lag = loop.lag() - earlier_lag
        self._timed_out = elapsed >= timeout
        latency = elapsed - self._probe.untimed
        if failure is None and (cause := check_latency(conditions, latency)):
            return Failure(cause), 0.0 if check_latency(conditions, latency - lag) else lag
        return failure, 0.0
