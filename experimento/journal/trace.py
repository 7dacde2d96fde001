"""The journal events of one request."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from celery_accounting.event import CHORD_UNLOCK, Event, Kind
from experimento.journal.deliveries import is_final, is_final_failure
from experimento.journal.tail import JournalEntry


@dataclass(frozen=True, slots=True)
class Trace:
    """The events of one request, in the order in which they were read."""

    entries: Sequence[JournalEntry]

    @classmethod
    def of(cls, name: str, entries: Sequence[JournalEntry], *others: str) -> Trace:
        """Select the events of the request that has this id, or a task with this id; likewise for the `others`."""
        events = [entry.event for entry in entries if entry.event.task]
        names = {name, *others}
        requests = {*names, *(event.request for event in events if event.task in names)} - {""}
        tasks = {event.task for event in events if event.task in names or event.request in requests}
        while more := {event.task for event in events if event.parent in tasks and not event.request} - tasks:
            tasks |= more
        return cls([entry for entry in entries if entry.event.task in tasks])

    def events(self, *kinds: Kind) -> list[Event]:
        return [entry.event for entry in self.entries if entry.event.kind in kinds]

    @property
    def tasks(self) -> dict[str, str]:
        """The name of each task by id, in the order of their first events."""
        events = sorted((entry.event for entry in self.entries), key=lambda event: int(event.time))
        return {event.task: event.name for event in events if event.name != CHORD_UNLOCK}

    @property
    def hops(self) -> Counter[str]:
        """The number of tasks of each name."""
        return Counter(self.tasks.values())

    @property
    def folders(self) -> list[Path]:
        return list(dict.fromkeys(entry.folder for entry in self.entries))

    @property
    def queues(self) -> set[str]:
        return {event.detail for event in self.events(Kind.PUBLISHED, Kind.RECEIVED)}

    @property
    def receivers(self) -> set[tuple[str, str]]:
        """The host and the process of each worker that received a task."""
        return {(entry.host, entry.event.process) for entry in self.entries if entry.event.kind == Kind.RECEIVED}

    @property
    def failures(self) -> list[Event]:
        finished = {event.task for event in self.events(Kind.FINISHED)}
        return [
            entry.event for entry in self.entries if is_final_failure(entry.event) and entry.event.task not in finished
        ]

    @property
    def unfinished(self) -> list[str]:
        """The names of the tasks that have not ended."""
        ended = {entry.event.task for entry in self.entries if is_final(entry.event)}
        names = {entry.event.task: entry.event.name for entry in self.entries}
        return list(dict.fromkeys(name for task, name in names.items() if task not in ended))

    @property
    def work(self) -> float:
        """The seconds for which its finished tasks occupied a worker."""
        started = {event.task: int(event.time) for event in self.events(Kind.STARTED)}
        ends = (event for event in self.events(Kind.FINISHED) if event.task in started)
        return sum(max(0, int(event.time) - started[event.task]) for event in ends) / 1e6
