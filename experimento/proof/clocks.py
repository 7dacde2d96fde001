"""Put the events of containers on this host's clock. Docker Desktop's virtual machine has a clock of its own."""

import socket
import time
from collections.abc import Callable, Sequence

from experimento.journal.tail import JournalEntry
from experimento.journal.tasks import SECOND

_DELAY = SECOND // 2  # after which an event has been seen, also in a new segment


class ClockAligner:
    """Moves an event of another host, if its time is impossible, to when it appeared in the journal."""

    def __init__(self, now: Callable[[], int] = lambda: time.time_ns() // 1000) -> None:
        self._now, self._hostname = now, socket.gethostname()
        self._floor = now()  # epoch microseconds; the events to come are later
        self._latest: dict[str, int] = {}  # the time given to each host's last event
        self.lead = 0.0  # seconds by which another clock was seen to be ahead

    def align(self, entries: Sequence[JournalEntry]) -> list[JournalEntry]:
        """Return the entries that have just been read. Those of one host keep their order in time."""
        now, aligned = self._now(), list(entries)
        foreign = ((int(one.event.time), index) for index, one in enumerate(entries) if one.host != self._hostname)
        for recorded, index in sorted(foreign):
            entry = entries[index]
            self.lead = max(self.lead, (recorded - now) / SECOND)
            self._latest[entry.host] = max(min(recorded, now), self._floor + 1, self._latest.get(entry.host, 0) + 1)
            aligned[index] = entry._replace(event=entry.event._replace(time=str(self._latest[entry.host])))
        self._floor = max(self._floor, now - _DELAY)
        return aligned

    def mark(self) -> int:
        """Return a time after the events that have been aligned, and before all others."""
        self._floor = max([self._now(), *self._latest.values()]) + 1
        return self._floor
