"""The event loop on which a process runs all its probes, in a background thread."""

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

from comun.descriptors import raise_socket_limit
from comun.threads import DaemonThreads

MAX_PROBES = 2_048  # concurrent probes in one process
TICK = 0.05  # seconds between measurements of the loop's lag; a shorter lag is ignored


class ProbeLoop:
    """A running event loop with a limit on concurrent probes. Only `call` may be used from other threads."""

    def __init__(self, slots: int) -> None:
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(DaemonThreads())
        self._slots = asyncio.Semaphore(slots)
        self._slow_slots = asyncio.Semaphore(max(1, slots * 3 // 4))
        self._starting = asyncio.Lock()
        self._running = 0
        self._lag = 0.0  # total seconds
        self._next_tick: float | None = None  # monotonic seconds; None while no probe runs
        threading.Thread(target=self._loop.run_forever, name="probes", daemon=True).start()

    def call(self, action: Callable[[], object]) -> None:
        """Run `action` on the loop."""
        self._loop.call_soon_threadsafe(action)

    @asynccontextmanager
    async def slot(self, *, is_slow: bool) -> AsyncIterator[None]:
        """Wait until a probe may start. Slow targets cannot take the last quarter of the slots."""
        async with AsyncExitStack() as held:
            if is_slow:
                await held.enter_async_context(self._slow_slots)
            await held.enter_async_context(self._slots)
            # One start per iteration of the loop: in a burst, a response would otherwise wait for all other requests
            # to be built, and that time would count as the target's latency.
            async with self._starting:
                await asyncio.sleep(0)
            self._running += 1
            if self._next_tick is None:
                self._tick()
            try:
                yield
            finally:
                self._running -= 1

    def lag(self) -> float:
        """Return the total seconds for which the loop has been unable to serve running probes."""
        late = 0.0 if self._next_tick is None else time.monotonic() - self._next_tick
        return self._lag + (late if late > TICK else 0.0)

    def _tick(self) -> None:
        self._lag = self.lag()
        self._next_tick = None
        if self._running:
            self._next_tick = time.monotonic() + TICK
            self._loop.call_later(TICK, self._tick)


_loops: dict[int, ProbeLoop] = {}  # by PID, because a forked pool child does not inherit the thread
_creating = threading.Lock()


def get_probe_loop() -> ProbeLoop:
    """Return this process's loop, which starts at the first call."""
    with _creating:
        if os.getpid() not in _loops:
            # A connection attempt can hold two sockets, for IPv6 and IPv4.
            _loops[os.getpid()] = ProbeLoop(min(MAX_PROBES, raise_socket_limit() // 2))
        return _loops[os.getpid()]
