"""Find a request's siblings: the tasks that it publishes independently of the task that has its id.

Nothing in their messages links them. The proof sends one request at a time, so it recognises them by when they appear.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from celery_accounting.event import CHORD_UNLOCK, PROBE_ID_PREFIX, Event, Kind


@dataclass
class Siblings:
    """What a proof knows about the siblings of its requests."""

    excluded: set[str]  # names that belong to no request, or that do not end in time
    earlier: set[str]  # the ids of the tasks from before the current request
    expected: Counter[str] = field(default_factory=Counter)  # the names that every request publishes
    foreign: Collection[str] = ()  # the names that were also published between two requests
    may_lack_id: bool = True  # perhaps no task has the request's id, as when only the witnesses know it
    late: Counter[str] = field(default_factory=Counter)  # the names that a relay publishes, after the response
    awaits_relay: bool = False  # what a periodic task publishes may be the request's
    relays: set[str] = field(default_factory=set)  # the names of those periodic tasks

    def select(
        self, events: Sequence[Event], with_id: Collection[str], beats: Collection[str], *, answered: int, closed: int
    ) -> list[Event]:
        """Return the first event of each sibling. `events` are all those read since the request was sent.

        `with_id` has the tasks that carry the request's id, and `beats` the beat processes. The first `answered`
        events preceded the response. Among the first `closed` events, a task counts even if it is not expected.
        """
        has_journal = has_publisher_journal(events, with_id, beats, answered)
        positions = self._locate_candidates(events, with_id, beats, has_journal=has_journal)
        foreign_names = set(self.foreign)
        if has_journal:  # after the response, a name that the request has already published is another client's
            tasks = {*with_id, *positions}
            foreign_names.update(event.name for event in events[:answered] if event.task in tasks)

        siblings = []
        counts = Counter[str]()
        for position in positions.values():
            event = events[position]
            is_discovered = position < closed and event.name not in foreign_names
            is_expected = counts[event.name] < self.expected[event.name]
            if position < answered or is_discovered or is_expected:
                siblings.append(event)
                counts[event.name] += 1
        return siblings

    def _locate_candidates(
        self, events: Sequence[Event], with_id: Collection[str], beats: Collection[str], *, has_journal: bool
    ) -> dict[str, int]:
        """Return, by task id, the position of the first event of each task that could be a sibling."""
        publications = [event for event in events if event.kind in (Kind.PUBLISHED, Kind.UNSENT)]
        first_publishers = {event.task: event.process for event in reversed(publications)}
        periodic = self.list_periodic_tasks(events, beats) if self.awaits_relay else {}
        positions: dict[str, int] = {}
        for position, event in enumerate(events):
            if event.task in with_id or not self._may_belong(event):
                continue
            publisher = first_publishers.get(event.task)
            if publisher in beats:
                continue
            if publisher is None and has_journal:  # the request's publisher would have recorded it
                continue
            is_relayed = event.parent in periodic and event.task not in periodic
            if is_relayed or not event.parent:
                positions.setdefault(event.task, position)
        return positions

    def list_periodic_tasks(self, events: Sequence[Event], beats: Collection[str]) -> dict[str, str]:
        """Return the names, by id, of the tasks that run without any request."""
        periodic_names = {*self.excluded, *self.foreign, *self.relays}
        tasks = {}
        for event in events:
            is_from_beat = event.kind == Kind.PUBLISHED and event.process in beats
            if event.task and (is_from_beat or event.name in periodic_names):
                tasks[event.task] = event.name
        return tasks

    def learn(self, requests: Iterable[Sequence[Event]], *, has_journal: bool, has_id: bool) -> None:
        """From now on, expect the siblings that all these requests had."""
        counts = [Counter(event.name for event in siblings) for siblings in requests]
        common = counts[0]
        for other in counts[1:]:
            common &= other
        # Without the publisher's journal, other clients may inflate a count, so each name is expected once.
        self.expected = common if has_journal else Counter(set(common))
        self.may_lack_id = not has_id

    def _may_belong(self, event: Event) -> bool:
        """Return whether an event is about a new task of the application, with a name that is not excluded."""
        if not event.task or event.task.startswith(PROBE_ID_PREFIX) or event.name == CHORD_UNLOCK:
            return False
        return event.task not in self.earlier and event.name not in self.excluded


def has_publisher_journal(
    events: Sequence[Event], with_id: Collection[str], beats: Collection[str], answered: int
) -> bool:
    """Return whether the process that published a request's tasks keeps a journal. See `Siblings.select`."""
    if with_id:
        candidates = [event for event in events if event.task in with_id]
    else:
        candidates = [event for event in events[:answered] if event.process not in beats]
    return any(event.kind == Kind.PUBLISHED and not event.parent for event in candidates)
