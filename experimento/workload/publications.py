"""Give each request of a service that answers without an id the id of a task that it published.

A request takes the oldest unclaimed publication that appeared in the journals after it was sent. Concurrent requests
may exchange their ids, which changes no count. The order of reading decides, so no clocks are compared.
"""

import asyncio
import time
from bisect import bisect_left
from collections.abc import Iterable
from pathlib import Path

from celery_accounting.event import Kind
from experimento.journal.tail import JournalTail

GRACE = 2.0  # seconds to wait for a service that publishes after it has answered
_POLL = 0.02  # seconds


class Publications:
    """The requests that begin with one task, in the order in which the journals show them."""

    def __init__(self, folders: Iterable[Path], task: str) -> None:
        self._tail, self._task = JournalTail(folders), task
        self._seen = set[str]()
        self._unclaimed: list[tuple[int, str]] = []  # (position, request id), sorted

    def position(self) -> int:
        """Read the journals and return the position of the next publication."""
        for _folder, _host, event in self._tail.read(Kind.PUBLISHED):
            request = event.request or event.task
            if event.name == self._task and not event.parent and request not in self._seen:
                self._unclaimed.append((len(self._seen), request))
                self._seen.add(request)
        return len(self._seen)

    async def claim(self, since: int) -> str:
        """Return the id of a request that was sent at position `since`, or "" if nothing was published."""
        end = time.monotonic() + GRACE
        while True:
            self.position()
            if (index := bisect_left(self._unclaimed, (since, ""))) < len(self._unclaimed):
                return self._unclaimed.pop(index)[1]
            if time.monotonic() >= end:
                return ""
            await asyncio.sleep(_POLL)
