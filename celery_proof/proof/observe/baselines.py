"""Choose the recorded requests without a crash with which all the others are compared."""

from collections import Counter
from typing import NamedTuple

from celery_proof.proof.compare.row_creators import differs_only_in_creators
from celery_proof.proof.compare.usual import Baseline
from celery_proof.proof.model.recording import list_publications
from celery_proof.proof.observe.probe import Probe
from experimento.journal.siblings import Siblings

_MAX_OVERLAPS = 3  # if more baselines look like two overlapping requests, that is how the request is


class RecordedRequest(NamedTuple):
    """A baseline, and the probe that followed it."""

    probe: Probe
    baseline: Baseline


class BaselineSearch:
    """Collects recorded requests until two in a row have the same effects."""

    def __init__(self, siblings: Siblings) -> None:
        self._siblings = siblings
        self._recorded: list[RecordedRequest] = []
        self._usable: list[RecordedRequest] = []
        self._overlaps = 0  # how many requests were skipped because of another client
        self._warm_processes: set[str] | None = None  # the web processes that have served a request; None at first

    def add(self, request: RecordedRequest) -> None:
        """Add a request. Skip each process's first request: it fills caches, and the agent may load midway."""
        if self._overlaps < _MAX_OVERLAPS and self._has_overlap(request):
            self._overlaps += 1
            return
        self._recorded.append(request)
        if self._learn_missed_siblings():
            self._usable = []  # they lack those siblings
        elif self._warm_processes is None:
            self._warm_processes = set(request.baseline.web_processes)
        elif self._warm_processes.issuperset(request.baseline.web_processes):
            self._usable.append(request)
        else:
            self._warm_processes.update(request.baseline.web_processes)

    @property
    def has_matching_pair(self) -> bool:
        if len(self._usable) < 2:
            return False
        previous, last = self._usable[-2:]
        return previous.baseline.recording.count_sites() == last.baseline.recording.count_sites()

    def choose_baselines(self) -> list[RecordedRequest]:
        """Return a matching pair, or else all the usable requests, or else the last request."""
        if self.has_matching_pair:
            return self._usable[-2:]
        return self._find_pair_among_turns() or self._usable or self._recorded[-1:]

    def _find_pair_among_turns(self) -> list[RecordedRequest]:
        """Return the last request and an equal one, if a view and its task only take turns at adding some rows."""
        recordings = [request.baseline.recording for request in self._usable]
        sites = [recording.count_sites() for recording in recordings]
        pair = [index for index, counts in enumerate(sites) if counts == sites[-1]][-2:]
        usual = [recordings[index] for index in pair]
        if len(pair) == 2 and all(differs_only_in_creators(usual, recording) for recording in recordings):
            return [self._usable[index] for index in pair]
        return []

    def _has_overlap(self, request: RecordedRequest) -> bool:
        """Return whether another client's request seems to overlap this one: it begins twice, and has extra tasks."""
        sites = request.baseline.early_sites
        begins_twice = bool(sites) and sites.count(sites[0]) > 1
        return begins_twice and bool(_count_siblings(request) - self._siblings.expected)

    def _learn_missed_siblings(self) -> bool:
        """Expect the siblings that the web server published in both last requests, and return whether any is new.

        Without recorded effects, a second call of one task just after the response is taken for another client's.
        """
        if len(self._recorded) < 2:
            return False
        previous, last = self._recorded[-2:]
        published = _count_siblings(previous) & _count_siblings(last)
        if published <= self._siblings.expected:
            return False
        self._siblings.expected |= published
        return True


def _count_siblings(request: RecordedRequest) -> Counter[str]:
    """Count, by name, the tasks without the request's id that the web server has published, however late."""
    first_tasks = {event.task: event.name for event in request.probe.events if not event.parent}
    first_names = Counter(first_tasks.values())
    names_with_request_id = first_names - Counter(sibling.name for sibling in request.probe.siblings)
    publications = list_publications(request.baseline.web_operations)
    published = Counter(effect.target for effect in publications if effect.target in first_names)
    return published - names_with_request_id
