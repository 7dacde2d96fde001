"""Decide who made each operation that was observed: the request, another request, or work in the background."""

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Sequence
from enum import Enum, auto
from typing import NamedTuple

from celery_accounting.effects.record import EffectKind, Operation
from celery_accounting.event import CHORD_UNLOCK, Event, Kind
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.recording import RELAY, WEB, Owner, list_effects


class Party(Enum):
    """For whom some code was started."""

    OWN = auto()  # the request
    PRESUMED = auto()  # a task that a relay, or a web server that then died, seems to have published for the request
    NEXT = auto()  # a later request of the proof
    CLIENT = auto()  # another client's request
    BACKGROUND = auto()  # a periodic task, a relay, or a task of unknown origin

    @property
    def is_request(self) -> bool:
        return self in (Party.OWN, Party.PRESUMED)


class Actor(NamedTuple):
    """Who made an operation."""

    party: Party
    owner: Owner
    job: str  # one run of the request's tasks; for others, a task with its descendants, or else a process


class WebProfile(NamedTuple):
    """How often the web server has each site in a request without a crash."""

    counts: Counter[str]
    early_sites: Sequence[str]  # those that precede the response equally often in every request, in order
    task_tables: Collection[str] = ()  # those to which the request's tasks add rows


class Actors:
    """The actors of one observation's operations."""

    def __init__(self, observation: Observation, web: WebProfile) -> None:
        self._observation = observation
        self._web = web
        self._events = observation.events
        self._own_tasks = observation.own_tasks
        self._parents = {event.task: event.parent for event in self._events if event.parent not in ("", event.task)}
        self._roots: dict[str, str] = {}
        self._publications = locate_publications(self._events, observation.operations)
        self._web_parties: dict[int, Party] = {}  # by the operation's position
        self.has_overlap = False  # the web server served another client at the same time, so its effects are mixed
        self.tasks = dict(self._own_tasks)  # the names, by id, of the own and the presumed tasks
        if observation.is_marked:
            self._follow_marks()
        else:
            self._tell_clients_apart()
        self._add_unusual_inserts()

    def presume_namesakes(self, names: Collection[str]) -> None:
        """Count as the request's the new tasks with these names, if a relay may have published them for it.

        That is so if the request has no task of that name yet, or has one with the same arguments. What a beat
        process publishes is periodic, whatever its name.
        """
        own_names = set(self._own_tasks.values())
        own_arguments = {self._get_arguments(task) for task in self._own_tasks} - {None}
        periodic = {
            event.task for event in self._events if event.process in self._observation.beats and event.name in names
        }
        for event in self._events:
            if event.name not in names or self._find_root(event.task) in periodic:
                continue
            is_expected = event.name not in own_names or self._get_arguments(event.task) in own_arguments
            if is_expected and self._find_party(event.task) is Party.BACKGROUND:
                self.tasks[event.task] = event.name

    def identify(self, position: int) -> Actor:
        """Return who made the operation at a position."""
        operation = self._observation.operations[position]
        if party := self._web_parties.get(position):
            return Actor(party, WEB, party.name)
        if not operation.task:
            return Actor(Party.BACKGROUND, RELAY, operation.process)
        party = self._find_party(operation.task)
        if party.is_request:
            return Actor(party, self.tasks[operation.task], f"{operation.task} {operation.run}")
        return Actor(party, operation.name, self._find_root(operation.task))

    def list_tasks_of(self, jobs: Collection[str]) -> set[str]:
        """Return the ids of the tasks of some jobs that are not the request's."""
        return {event.task for event in self._events if self._find_root(event.task) in jobs}

    def _follow_marks(self) -> None:
        """Find the party of each web operation, and the request's tasks, from the marks of an injected error.

        A late effect may come from a thread that serves every request, and so has no mark.
        """
        observation = self._observation
        marked = list_effects(operation for operation in observation.operations if operation.is_marked)
        exclusive_sites = {*self._web.early_sites, *(effect.site for effect in marked)}
        for position, operation in enumerate(observation.operations):
            sites = {effect.site for effect in operation.effects}
            if operation.is_marked:
                self._web_parties[position] = Party.OWN
            elif not operation.task and not sites.isdisjoint(self._web.counts):
                self._web_parties[position] = Party.CLIENT if sites & exclusive_sites else Party.OWN
        for event in self._events:
            if self._find_root(event.task) in observation.marked_tasks and event.name not in (
                CHORD_UNLOCK,
                *observation.excluded_names,
            ):
                self.tasks[event.task] = event.name

    def _tell_clients_apart(self) -> None:
        """Find the party of each web operation. Another request has begun when the usual first effect comes again."""
        observation = self._observation
        was_killed = not observation.has_id
        counts = Counter[str]()
        has_other_request = False
        for position, operation in enumerate(observation.operations):
            sites = [effect.site for effect in operation.effects]
            if operation.task or not any(site in self._web.counts for site in sites):
                continue
            is_after_kill = was_killed and observation.follows_fault(position)
            is_early = not is_after_kill if was_killed else position < observation.operations_before_response
            is_surplus = is_after_kill or counts[sites[0]] >= self._web.counts[sites[0]]
            if is_surplus and sites[0] in self._web.early_sites[:1]:
                has_other_request = True
            is_extra_early_effect = is_surplus and is_early and sites[0] in self._web.early_sites
            is_publication = operation.effects[0].kind is EffectKind.PUBLISH
            if is_extra_early_effect and operation.has_ended and (has_other_request or is_publication):
                self.has_overlap = True
            self._web_parties[position] = Party.CLIENT if is_surplus and has_other_request else Party.OWN
            if operation.has_ended:
                counts.update(sites)

    def _add_unusual_inserts(self) -> None:
        """Find the party of a view's unusual insert, in a table to which its tasks usually add.

        A view's `get_or_create` leaves no record in a request whose task came first. Such an insert is the request's if
        it precedes the response, and otherwise that of the client whom its process has begun to serve.
        """
        observation = self._observation
        operations = observation.operations
        servers = {operations[position].process for position, party in self._web_parties.items() if party is Party.OWN}
        latest_parties: dict[str, Party] = {}  # by process
        for position, operation in enumerate(operations):
            tables = {effect.target for effect in operation.effects if effect.kind is EffectKind.SQL}
            if position in self._web_parties:
                latest_parties[operation.process] = self._web_parties[position]
            elif not (operation.task or tables.isdisjoint(self._web.task_tables)):
                is_early = position < observation.operations_before_response and not observation.is_marked
                if is_early and operation.process in servers:
                    self._web_parties[position] = Party.OWN
                elif latest_parties.get(operation.process) is Party.CLIENT:
                    self._web_parties[position] = Party.CLIENT

    def _find_party(self, task: str) -> Party:
        if task in self._own_tasks:
            return Party.OWN
        if task in self._observation.later_tasks:
            return Party.NEXT
        if task in self.tasks:
            return Party.PRESUMED
        publication = self._publications.get(self._find_root(task))
        is_from_client = publication is not None and self._web_parties.get(publication) is Party.CLIENT
        return Party.CLIENT if is_from_client else Party.BACKGROUND

    def _find_root(self, task: str) -> str:
        """Return a task's first known ancestor, or the task itself."""
        lineage = set()
        while task in self._parents and task not in self._roots and task not in lineage:
            lineage.add(task)
            task = self._parents[task]
        root = self._roots.get(task, task)
        self._roots.update(dict.fromkeys(lineage, root))
        return root

    def _get_arguments(self, task: str) -> tuple[str, str] | None:
        """Return a task's name and the digest of its arguments; None if its publication was not recorded."""
        if task not in self._publications:
            return None
        effect = self._observation.operations[self._publications[task]].effects[0]
        return effect.target, effect.item


def locate_publications(events: Sequence[Event], operations: Sequence[Operation]) -> dict[str, int]:
    """Return, by task id, the position of the operation that published it. A process records both in the same order."""
    positions = defaultdict[tuple[str, str], deque[int]](deque)
    for position, operation in enumerate(operations):
        for effect in operation.effects[:1]:  # the journal does not have kombu's repeats
            if operation.has_ended and effect.kind is EffectKind.PUBLISH:
                positions[operation.process, effect.target].append(position)
    publications: dict[str, int] = {}
    for event in events:
        if event.kind == Kind.PUBLISHED and (unmatched := positions[event.process, event.name]):
            publications.setdefault(event.task, unmatched.popleft())
    return publications
