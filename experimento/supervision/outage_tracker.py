"""Follow each outage that the supervisor sees, from its start to its end, and report it to the store."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from observatorio.watch.outages import OutageKind, ProcessOutage


class OutageTracker:
    """Keeps outages until the store has them. Times are epoch seconds."""

    def __init__(self, write: Callable[[Sequence[ProcessOutage]], Awaitable[bool]]) -> None:
        """`write` stores outages, and returns False if it should be retried."""
        self._write = write
        self._open: dict[tuple[str, OutageKind], ProcessOutage] = {}
        self._finished: list[ProcessOutage] = []
        self._lock = asyncio.Lock()

    def begin(self, process: str, kind: OutageKind, at: float, how: str = "") -> None:
        """Open an outage, unless it is open already: a crash loop is one outage."""
        self._open.setdefault((process, kind), ProcessOutage(kind, process, at, how=how, is_open=True))

    def end(self, process: str, kind: OutageKind, at: float) -> None:
        """Close an outage, if it is open."""
        if outage := self._open.pop((process, kind), None):
            self._finished.append(replace(outage, end=at, is_open=False))

    def add(self, outage: ProcessOutage) -> None:
        """Add an outage that is over."""
        self._finished.append(outage)

    def forget(self, process: str) -> None:
        """Stop waiting for a process that has left the suite."""
        self._open.pop((process, OutageKind.EXIT), None)

    async def report(self) -> None:
        """Store the finished outages, and how long the open ones have lasted."""
        async with self._lock:
            finished = list(self._finished)
            still_open = [replace(outage, end=time.time()) for outage in self._open.values()]
            if (finished or still_open) and await self._write([*finished, *still_open]):
                del self._finished[: len(finished)]
