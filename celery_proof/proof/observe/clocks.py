"""Put the events of containers on this host's clock. Docker Desktop's virtual machine has a clock of its own."""

import socket
import time
from collections.abc import Callable, Sequence

from experimento.journal.tail import JournalEntry
from experimento.journal.tasks import SECOND

_MAX_READ_DELAY = SECOND // 2  # the time within which a new event is read, even from a new journal file


class ClockAligner:
    """Moves an event of another host, if its time is impossible, to when it appeared in the journal."""

    def __init__(self, now: Callable[[], int] = lambda: time.time_ns() // 1000) -> None:
        self._now = now
        self._hostname = socket.gethostname()
        self._floor = now()  # epoch microseconds; the events to come are later
        self._latest: dict[str, int] = {}  # the time given to each host's last event
        self.lead = 0.0  # seconds by which another clock was seen to be ahead

    def align(self, entries: Sequence[JournalEntry]) -> list[JournalEntry]:
        """Return newly read entries with their times corrected. The events of one host keep their order in time."""
        now = self._now()
        aligned = list(entries)
        foreign_indexes = [index for index, entry in enumerate(entries) if entry.host != self._hostname]
        foreign_indexes.sort(key=lambda index: int(entries[index].event.time))
        for index in foreign_indexes:
            aligned[index] = self._align_entry(entries[index], now)
        self._floor = max(self._floor, now - _MAX_READ_DELAY)
        return aligned

    def _align_entry(self, entry: JournalEntry, now: int) -> JournalEntry:
        """Move an event back from the future, or forward past the floor and its host's previous event."""
        recorded = int(entry.event.time)
        self.lead = max(self.lead, (recorded - now) / SECOND)
        earliest = max(self._floor, self._latest.get(entry.host, 0)) + 1
        corrected = max(min(recorded, now), earliest)
        self._latest[entry.host] = corrected
        return entry._replace(event=entry.event._replace(time=str(corrected)))

    def mark(self) -> int:
        """Return a time after the events that have been aligned, and before all others."""
        self._floor = max([self._now(), *self._latest.values()]) + 1
        return self._floor
