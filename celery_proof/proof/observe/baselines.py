"""Judge the requests without a fault, and choose those with which all the others are compared."""

import time
from collections import Counter
from dataclasses import replace
from typing import NamedTuple

from celery_accounting.event import Kind
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.row_creators import differs_only_in_creators
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import NO_CRASH, Evidence
from celery_proof.proof.model.points import BASELINE
from celery_proof.proof.model.recording import list_publications
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.observe.postponed import PostponedTasks
from celery_proof.proof.observe.probe import Probe
from celery_proof.proof.observe.request_state import wait_for_state
from celery_proof.proof.observe.sending import Missed, Refused
from comun.config.durations import spoken
from comun.i18n.language import _
from comun.text import clean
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


def judge_baseline(probe: Probe, postponed: PostponedTasks) -> CrashRow:
    """Wait for the end of a request that was sent without a fault, and return its row."""
    began = time.monotonic() - probe.seconds  # leaves out the wait for further siblings
    try:
        row = replace(_wait_for_outcome(probe, postponed), request=probe.id)
    except Refused as exc:  # only such a row lacks an id, which makes the proof suspect a rate limit
        row = make_unknown_row(exc, probe)
    return replace(row, seconds=time.monotonic() - began, sent_at=probe.sent_at)


def _wait_for_outcome(probe: Probe, postponed: PostponedTasks) -> CrashRow:
    """Return the row of a request without a fault. Raises Refused if it has no task and its page shows a refusal."""
    state = wait_for_state(probe)
    if probe.is_looping:
        return _make_looping_row(probe)
    if probe.is_overdue:
        return make_unknown_row(probe.explain_limit(), probe)

    # A reminder that is due tomorrow may be the request's only task. The view's own effects can still be tried.
    has_no_outcome = state.effects == 0 and not probe.trace.failures
    is_only_view = probe.has_only_postponed_tasks and not postponed.can_wait_for(probe.postponed_tasks)
    if is_only_view and not has_no_outcome:
        return CrashRow(BASELINE, CrashOutcome.ONCE)

    has_no_task = not probe.events
    lacks_result = has_no_task or has_no_outcome
    if lacks_result and probe.postponed_tasks:
        why = _("su resultado puede depender de una tarea programada para después de [require] deadline")
        return make_unknown_row(why, probe)

    row = judge_trial(Evidence(NO_CRASH, probe.id, state), usual=None)
    if has_no_task and probe.reply:
        probe.reply.check_words()  # a form's error may come with the status of a success
    if has_no_task and row.outcome is CrashOutcome.ONCE:  # such as an answer from a cache
        return make_unknown_row(_("la petición no publicó ninguna tarea nueva"), probe)
    return row


def _make_looping_row(probe: Probe) -> CrashRow:
    """Return the undecided row of a request whose task comes back without end, as when it waits for a lock."""
    most_frequent_task, _count = probe.trace.hops.most_common(1)[0]
    values = {"task": clean(most_frequent_task, 200), "time": spoken(round(probe.seconds))}
    why = _("«{task}» seguía atascada tras {time}, publicándose una y otra vez", **values)
    if probe.trace.events(Kind.REJECTED):
        why = _("«{task}» seguía atascada tras {time}: su mensaje vuelve a la cola una y otra vez", **values)
    return make_unknown_row(why, probe)


def make_unknown_row(why: Missed | str, probe: Probe) -> CrashRow:
    return CrashRow(BASELINE, CrashOutcome.UNKNOWN, why=str(why), sent_at=probe.sent_at)
