"""Find the tasks that a request publishes independently of the one that has its id.

Nothing in their messages links them. The proof sends one request at a time, so they are told by when they appear.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from celery_accounting.event import CHORD_UNLOCK, PROBE_ID_PREFIX, Event, Kind


@dataclass
class Siblings:
    """What a proof knows about the other first tasks of its requests."""

    excluded: set[str]  # names that belong to no request, or that do not end in time
    earlier: set[str]  # the ids of the tasks from before the current request
    expected: Counter[str] = field(default_factory=Counter)  # the names that every request publishes
    foreign: Collection[str] = ()  # the names that were also published between two requests
    may_lack_id: bool = True  # no task may have the request's id, as when only the witnesses know it
    late: Counter[str] = field(default_factory=Counter)  # the names that a relay publishes, after the response
    awaits_relay: bool = False  # what a periodic task publishes may be the request's
    relays: set[str] = field(default_factory=set)  # the names of those periodic tasks

    def select(
        self, events: Sequence[Event], own: Collection[str], beats: Collection[str], *, answered: int, closed: int
    ) -> list[Event]:
        """Return the first event of each sibling among the `events` since a request was sent, as they were read.

        `own` has the ids of the tasks that carry the request's id, and `beats` the beat processes. The first
        `answered` events preceded the response. Until `closed`, a task is taken even if it is not expected.
        """
        publications = {event.task: event for event in reversed(events) if event.kind in (Kind.PUBLISHED, Kind.UNSENT)}
        has_journal = has_publisher_journal(events, own, beats, answered)
        firsts: dict[str, tuple[int, Event]] = {}
        periodic = self.list_periodic_tasks(events, beats) if self.awaits_relay else {}
        for position, event in enumerate(events):
            publication = publications.get(event.task)
            is_foreign = publication.process in beats if publication else has_journal
            is_first = not event.parent or (event.parent in periodic and event.task not in periodic)
            if is_first and self._may_belong(event) and event.task not in own and not is_foreign:
                firsts.setdefault(event.task, (position, event))
        siblings, counts = [], Counter[str]()
        # After the response, a name that the request has already published is that of another client's request.
        taken = {event.name for event in events[:answered] if event.task in own or event.task in firsts}
        for position, event in firsts.values():
            is_new = position < closed and event.name not in self.foreign and not (has_journal and event.name in taken)
            if position < answered or is_new or counts[event.name] < self.expected[event.name]:
                siblings.append(event)
                counts[event.name] += 1
        return siblings

    def list_periodic_tasks(self, events: Sequence[Event], beats: Collection[str]) -> dict[str, str]:
        """Return the names, by id, of the tasks that run without any request."""
        names = {*self.excluded, *self.foreign, *self.relays}
        return {
            event.task: event.name
            for event in events
            if event.task and (event.name in names or (event.kind == Kind.PUBLISHED and event.process in beats))
        }

    def learn(self, requests: Iterable[Sequence[Event]], *, has_journal: bool, has_id: bool) -> None:
        """Expect the siblings that all these requests had. Without a journal, other clients may inflate a count."""
        first, *others = (Counter(event.name for event in siblings) for siblings in requests)
        for counts in others:
            first &= counts
        self.expected = first if has_journal else Counter(set(first))
        self.may_lack_id = not has_id

    def _may_belong(self, event: Event) -> bool:
        is_task = bool(event.task) and not event.task.startswith(PROBE_ID_PREFIX) and event.name != CHORD_UNLOCK
        return is_task and event.task not in self.earlier and event.name not in self.excluded


def has_publisher_journal(events: Sequence[Event], own: Collection[str], beats: Collection[str], answered: int) -> bool:
    """Return whether the process that published a request's tasks keeps a journal. Arguments are as in `select`."""
    firsts = (event for event in events[: None if own else answered] if event.kind == Kind.PUBLISHED)
    return any(not one.parent and (one.task in own if own else one.process not in beats) for one in firsts)
