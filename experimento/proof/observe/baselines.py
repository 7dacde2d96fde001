"""Choose the recorded requests without a crash with which all the others are compared."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from celery_accounting.effects.record import Action, Operation
from celery_accounting.event import Kind
from experimento.proof.compare.actors import WebHabits
from experimento.proof.model.recording import WEB, OwnedEffect, Recording, list_effects, list_publications
from experimento.proof.observe.probe import Probe
from experimento.proof.observe.siblings import Siblings

_MAX_CROWDED = 3  # if more baselines look like two overlapping requests, that is how the request is


class Baseline(NamedTuple):
    """A request without a crash, followed while the agent recorded."""

    probe: Probe
    web_processes: Collection[str]  # the web server's process ids
    foreign_sites: Collection[str] = ()  # the sites that the web server also has while the proof sends nothing

    @property
    def web_operations(self) -> list[Operation]:
        return [self.probe.operations[position] for position in self._locate_web_operations()]

    @property
    def early_sites(self) -> list[str]:
        """The sites of the web server's effects before its response, in order and without writes to a cache."""
        early = self.probe.operations[: self.probe.operations_before_response]
        effects = list_effects(operation for operation in early if operation.has_ended and self._is_from_web(operation))
        return [effect.site for effect in effects if effect.action is not Action.CACHE]

    @property
    def late_sites(self) -> set[str]:
        """The sites of the web server's effects after its response."""
        positions = self._locate_web_operations()
        late = [self.probe.operations[index] for index in positions if index >= self.probe.operations_before_response]
        return {effect.site for effect in list_effects(late)}

    @property
    def web_sites(self) -> set[str]:
        return {effect.site for effect in list_effects(self.web_operations)}

    @property
    def recording(self) -> Recording:
        tasks = self.probe.own_tasks
        web_positions = set(self._locate_web_operations())
        effects = []
        for position, operation in enumerate(self.probe.operations):
            owner = WEB if position in web_positions else tasks.get(operation.task)
            if operation.has_ended and owner is not None:
                effects += [OwnedEffect(owner, effect) for effect in operation.effects]
        return Recording(effects, count_started(self.probe, tasks))

    def count_siblings(self) -> Counter[str]:
        """Count, by name, the tasks without the request's id that the web server has published, however late."""
        first_tasks = {event.task: event.name for event in self.probe.events if not event.parent}
        first_names = Counter(first_tasks.values())
        names_with_request_id = first_names - Counter(sibling.name for sibling in self.probe.siblings)
        publications = list_publications(self.web_operations)
        published = Counter(effect.target for effect in publications if effect.target in first_names)
        return published - names_with_request_id

    def _locate_web_operations(self) -> Iterator[int]:
        """Yield the positions of the request's web operations.

        Once its first effect comes again after the response, the sites that it has had are another client's.
        """
        first_sites = self.early_sites[:1]
        own_sites: set[str] = set()
        has_other_request = False
        for position, operation in enumerate(self.probe.operations):
            if not self._is_from_web(operation):
                continue
            sites = {effect.site for effect in operation.effects}
            if position >= self.probe.operations_before_response and not sites.isdisjoint(first_sites):
                has_other_request = True
            if has_other_request and sites <= own_sites:
                continue
            if operation.has_ended:
                own_sites |= sites
            yield position

    def _is_from_web(self, operation: Operation) -> bool:
        if operation.task or operation.process not in self.web_processes:
            return False
        return not any(effect.site in self.foreign_sites for effect in operation.effects)


class BaselineSearch:
    """Collects recorded requests until two in a row have the same effects."""

    def __init__(self, siblings: Siblings) -> None:
        self._siblings = siblings
        self._recorded: list[Baseline] = []
        self._usable: list[Baseline] = []
        self._crowded = 0  # how many requests were skipped because of another client
        self._warm_processes: set[str] | None = None  # the web processes that have served a request; None at first

    def add(self, baseline: Baseline) -> None:
        """Add a request. Skip each process's first request: it fills caches, and the agent may load midway."""
        if self._crowded < _MAX_CROWDED and self._is_crowded(baseline):
            self._crowded += 1
            return
        self._recorded.append(baseline)
        if self._learn_missed_siblings():
            self._usable = []  # they lack those siblings
        elif self._warm_processes is None:
            self._warm_processes = set(baseline.web_processes)
        elif self._warm_processes.issuperset(baseline.web_processes):
            self._usable.append(baseline)
        else:
            self._warm_processes.update(baseline.web_processes)

    @property
    def has_matching_pair(self) -> bool:
        if len(self._usable) < 2:
            return False
        previous, last = self._usable[-2:]
        return previous.recording.count_sites() == last.recording.count_sites()

    def choose_baselines(self) -> list[Baseline]:
        """Return the matching pair, or else all the usable requests, or else the last request."""
        if self.has_matching_pair:
            return self._usable[-2:]
        return self._usable or self._recorded[-1:]

    def _is_crowded(self, baseline: Baseline) -> bool:
        """Return whether another client's request seems to overlap this one: it begins twice, and has extra tasks."""
        sites = baseline.early_sites
        begins_twice = bool(sites) and sites.count(sites[0]) > 1
        return begins_twice and bool(baseline.count_siblings() - self._siblings.expected)

    def _learn_missed_siblings(self) -> bool:
        """Expect the siblings that the web server published in both last requests, and return whether any is new.

        Without recorded effects, a second call of one task just after the response is taken for another client's.
        """
        if len(self._recorded) < 2:
            return False
        previous, last = self._recorded[-2:]
        published = previous.count_siblings() & last.count_siblings()
        if published <= self._siblings.expected:
            return False
        self._siblings.expected |= published
        return True


def learn_web_habits(baselines: Sequence[Baseline]) -> WebHabits:
    counts = Counter[str]()
    for baseline in baselines:
        counts |= Counter(baseline.web_sites)  # including the sites that changed nothing
        counts |= Counter(effect.site for owner, effect in baseline.recording.effects if owner == WEB)
    early_counts = [Counter(baseline.early_sites) for baseline in baselines]
    early_sites = [site for site in early_counts[-1] if all(early[site] == counts[site] for early in early_counts)]
    return WebHabits(counts, early_sites)


def count_started(probe: Probe, tasks: Mapping[str, str]) -> Counter[str]:
    """Count, by name, those of the tasks that have started."""
    started = {event.task for event in probe.new_events if event.kind == Kind.STARTED}
    return Counter(name for task, name in tasks.items() if task in started)
