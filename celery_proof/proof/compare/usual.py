"""Describe what a request *usually* does, which is what it does without a fault.

The surveyor records a few such requests, the *baselines*, and keeps them in a `UsualRequest`. The proof plans its
faults from that, and compares each trial with its `reference`.

An *operation* is the record of the start or the end of some effects, such as a commit's writes. A *site* is the place
of an effect in the code. *Copies* are tasks that one request publishes with the same name and arguments.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.actors import WebProfile
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.bookkeeping import find_bookkeeping, find_payments
from celery_proof.proof.compare.claims import Claims
from celery_proof.proof.compare.copies import find_equal_calls, keep_one_publication
from celery_proof.proof.compare.patterns import Patterns
from celery_proof.proof.compare.publications import Publications
from celery_proof.proof.compare.reference import Reference
from celery_proof.proof.compare.variation import list_variants
from celery_proof.proof.compare.work import is_run_record, list_lasting_changes, precedes_lookups
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.points import RequestEffect, name_effect
from celery_proof.proof.model.recording import (
    WEB,
    OwnedEffect,
    Recording,
    list_effects,
    list_publications,
    list_row_changes,
)


@dataclass(frozen=True)
class UsualRequest:
    """The baselines of one proof, and what follows from them. Its fields are stored with the evidence."""

    baselines: Sequence[Baseline]
    recorded_tasks: frozenset[str]  # the names of the tasks whose workers record effects
    web: str = ""  # the name of the web server's `[[process]]`
    ignored_tasks: Sequence[str] = ()
    ignored_effects: Sequence[str] = ()
    postponed_tasks: frozenset[str] = frozenset()  # the names of those that are due after the deadline
    has_witness: bool = False
    needs_work: bool = False  # `[put]` has `in_worker`, `every` or `prepare`, so idle tasks end the proof
    may_lack_work: bool = False  # neither a witness of effects nor `prepare` shows that each request has work
    has_prepare: bool = False  # False in the evidence of earlier releases
    idle_tick: Baseline | None = None  # of a periodic task, without new work
    declared: Declarations = field(default_factory=Declarations)
    controls: Sequence[Observation] = ()  # requests without a fault after the last trial; see `variation`

    @cached_property
    def reference(self) -> Reference:
        """The baselines' effects, with which each trial is compared."""
        first, *others = self._recordings
        recordings = [first, *self._variants, *others]  # the first and the last serve as examples, so they are real
        return Reference(recordings, self.ignored_tasks, self.web, self.postponed_tasks, self.declared)

    @cached_property
    def _recordings(self) -> list[Recording]:
        return [self.drop_unrecorded_tasks(baseline.recording) for baseline in self.baselines]

    @cached_property
    def _variants(self) -> list[Recording]:
        if len(self.baselines) < 2:  # a single baseline would agree with its own copies on every id
            return []
        return list_variants(self._recordings[0], self.controls)

    @property
    def first_task(self) -> str:
        """The name of the request's first task, or "" if it has none."""
        return next(iter(self.last.observation.own_tasks.values()), "")

    @property
    def last(self) -> Baseline:
        return self.baselines[-1]

    @cached_property
    def equal_calls(self) -> dict[str, list[OwnedEffect]]:
        """The mails and calls that copies of a task repeat even without a fault, by that task's name."""
        calls: dict[str, list[OwnedEffect]] = {}
        for baseline in self.baselines:
            calls |= find_equal_calls(baseline.observation)
        return calls

    @cached_property
    def with_one_copy(self) -> UsualRequest:
        """The request as it would be if it published the tasks with `equal_calls` only once."""
        if not self.equal_calls:
            return self
        baselines = [
            replace(baseline, observation=keep_one_publication(baseline.observation, self.equal_calls))
            for baseline in self.baselines
        ]
        return replace(self, baselines=baselines)

    def list_equal_calls(self) -> list[RequestEffect]:
        """Return the `equal_calls` that add something each time, unlike a `PUT`."""
        calls = [call for task_calls in self.equal_calls.values() for call in task_calls]
        return self.describe_effects(call for call in calls if call.effect.action is Action.ADD)

    def list_copies_of_first(self, task: str) -> list[str]:
        """Return the ids of the first task with this name and of its copies, in the last baseline.

        Two `post_save` receivers may both publish `confirm(7)`. The list is empty unless every baseline has copies.
        """
        if not all(_list_copies_of_first(baseline, task) for baseline in self.baselines):
            return []
        return _list_copies_of_first(self.last, task)

    @cached_property
    def patterns(self) -> Patterns:
        """The traits of the usual work, by which a trial's effects are told from other requests'."""
        return Patterns(self._recordings, self._variants, is_prepared=self.needs_work)

    @cached_property
    def runs(self) -> Counter[str]:
        """How often each task runs, by name."""
        return self.last.observation.count_runs(self.last.observation.own_tasks)

    @cached_property
    def web_sites(self) -> set[str]:
        return {site for baseline in self.baselines for site in baseline.web_sites}

    @cached_property
    def web_profile(self) -> WebProfile:
        """How often a request has each site of the web server at most, and which sites always precede the response."""
        highest_counts = Counter[str]()
        for baseline in self.baselines:  # `|=` keeps the higher count
            highest_counts |= Counter(baseline.web_sites)  # including the sites that changed nothing
            highest_counts |= Counter(effect.site for owner, effect in baseline.recording.effects if owner == WEB)

        early_counts = [Counter(baseline.early_sites) for baseline in self.baselines]

        def is_always_early(site: str) -> bool:
            return all(counts[site] == highest_counts[site] for counts in early_counts)

        early_sites = [site for site in dict.fromkeys(self.last.early_sites) if is_always_early(site)]
        task_changes = list_row_changes(effect for owner, effect in self.last.recording.effects if owner != WEB)
        return WebProfile(highest_counts, early_sites, {row.table for row in task_changes if row.before is None})

    @cached_property
    def bookkeeping(self) -> list[str]:
        """The entries of `ignore_effects` for the effects that look like bookkeeping."""
        return find_bookkeeping(self.last.recording.effects, self.declared)

    @cached_property
    def payments(self) -> set[str]:
        """The names of the effects that count as payments, such as `http POST bank.test/charges`."""
        return find_payments(self.last.recording.effects, self.declared)

    def is_bookkeeping(self, kind: EffectKind, target: str) -> bool:
        return name_effect(kind, target) in self.bookkeeping

    @property
    def effect_count(self) -> int:
        """The number of effects of one request."""
        return self.last.recording.count_sites().total()

    @property
    def has_guessed_sql(self) -> bool:
        """Whether some of the request's SQL is known only from its statements, because the agent read no rows."""
        effects = [effect for _owner, effect in self.last.recording.effects if effect.kind is EffectKind.SQL]
        return any(effect.changes is None and effect.item for effect in effects)

    def collect_column_values(self) -> dict[tuple[str, str], Sequence[str]]:
        """Return the digests of the last value in each column of the rows that it writes, by table and column."""
        last_values: dict[tuple[str, str], Sequence[str]] = {}
        for row in list_row_changes(effect for _owner, effect in self.last.recording.effects):
            for values in (row.before, row.after):
                if values:  # an inserted row has no `before`, and a deleted row no `after`
                    last_values |= {(row.table, column): value for column, value in values.items()}
        return last_values

    def list_effects(self) -> list[RequestEffect]:
        """Return the distinct effects of one request in order, without its writes to a cache."""
        effects = self.last.recording.effects
        return self.describe_effects(owned for owned in effects if owned.effect.action is not Action.CACHE)

    def describe_effects(self, effects: Iterable[OwnedEffect]) -> list[RequestEffect]:
        """Return the distinct effects in order, as a report stores them."""
        described = []
        for owner, effect in effects:
            task = self.reference.name_owner(owner)
            caller = self.reference.find_caller(effect)
            described.append(
                RequestEffect(
                    task,
                    effect.kind,
                    effect.target,
                    effect.where,
                    effect.site,
                    caller,
                    own_line=effect.own_line,
                    is_removal=effect.action is Action.REMOVE,
                )
            )
        return list(dict.fromkeys(described))

    @property
    def has_early_publication(self) -> bool:
        """Whether a task may run before its data is committed, so that requests may fail without a crash."""
        return any(operation.uncommitted for operation in self.last.observation.operations)

    def find_idle_early_task(self, observation: Observation) -> str:
        """Return the name of a task that was published before its commit and had none of its effects, or "".

        `confirm` runs before its order is committed, finds no order, and returns without the usual mail.
        """
        active_tasks = set()
        for operation in observation.operations:
            is_by_signal_receiver = all(effect.is_in_receiver for effect in operation.effects)
            if operation.has_ended and not is_by_signal_receiver:
                active_tasks.add(operation.name)
        usually_active = {site.owner for site in self.reference.effects}
        idle_tasks = usually_active - active_tasks

        before_commit = [operation for operation in observation.operations if operation.uncommitted]
        for publication in list_publications(before_commit):
            if publication.target in idle_tasks:
                return publication.target
        return ""

    def list_polling_tasks(self) -> list[str]:
        """Return the names of the tasks that publish themselves again even without an error."""
        tasks = set()
        for recording in self.reference.recordings:
            for owner, effect in recording.effects:
                if effect.kind is EffectKind.PUBLISH and effect.target == owner:
                    tasks.add(effect.target)
        return sorted(tasks)

    def has_fixed_arguments(self, task: str) -> bool:
        """Return whether every request publishes a task with the same arguments, as with `send_queued_mail()`."""
        publications = [list_arguments(recording) for recording in self.reference.recordings]
        if len(publications) < 2:  # one request cannot show that
            return False
        in_every_request = set.intersection(*publications)
        return any(name == task for name, _arguments in in_every_request)

    @property
    def is_idle(self) -> bool:
        """Whether its tasks do no more than publish each other, apart from what signal receivers do."""
        if not self.recorded_tasks.issuperset(self.runs):  # an unrecorded task may do anything
            return False
        if not self.needs_work:
            return not self._list_work(with_locks=True)
        return all(self.is_bookkeeping(effect.kind, effect.target) for effect in self._list_work(with_locks=False))

    def list_reading_tasks(self) -> list[str]:
        """Return the names of the tasks that read something in every baseline, if no task does any work.

        `import_rows` adds an audit row, looks for its upload, and returns because an earlier request has deleted it.
        A sound report has the same effects.
        """
        return [] if self._list_evident_work() else self._list_readers()

    def list_set_aside_writes(self) -> list[str]:
        """Return the names of the lasting changes that only a guess keeps from counting as work: `sql audit`."""
        traces = filter(self._is_trace, self._list_lasting_changes())
        guessed = [trace for trace in traces if not self.declared.find_treatment(trace.kind, trace.target)]
        return _name_effects(guessed)

    def list_early_writes(self) -> list[str]:
        """Return the names of the request's only work, if all of it came before its tasks looked for any data."""
        requests = [baseline.observation for baseline in self.baselines]
        work = self._list_evident_work()
        is_all_early = all(precedes_lookups(effect, requests, self.declared) for effect in work)
        return _name_effects(work) if is_all_early and self._list_readers() else []

    def _list_readers(self) -> list[str]:
        if not self.recorded_tasks.issuperset(self.runs):  # an unrecorded task may do anything
            return []
        return sorted(set.intersection(*(baseline.reading_tasks for baseline in self.baselines)))

    def _list_evident_work(self) -> list[Effect]:
        return [change for change in self._list_lasting_changes() if not self._is_trace(change)]

    def _list_lasting_changes(self) -> list[Effect]:
        return list_lasting_changes(self._list_work(with_locks=False))

    def _is_trace(self, effect: Effect) -> bool:
        return self.is_bookkeeping(effect.kind, effect.target) or is_run_record(effect, self.declared)

    def _list_work(self, *, with_locks: bool) -> list[Effect]:
        """Return the effects and the HTTP reads of its tasks, apart from publishing each other."""
        calls = [call for task in self.runs for call in self.last.list_calls(task)]
        completed_calls = [call for call in calls if call.has_ended or call.is_read]  # a read has no end record
        work = [effect for effect in list_effects(completed_calls) if not effect.is_in_receiver]
        if not with_locks:  # a task takes its lock even if nothing is due
            locks = Claims(self.last.observation.list_tick_effects()).lock_operations
            work = [effect for effect in work if effect not in locks]
        return [effect for effect in work if not (effect.kind is EffectKind.PUBLISH and effect.target in self.runs)]

    @property
    def lacks_work(self) -> bool:
        """Whether there is nothing to prove, as when a tick finds no due order and no witness could show its work."""
        if self.has_witness:
            return False
        return self.needs_work and self.is_idle

    def is_web_effect(self, effect: Effect) -> bool:
        """Return whether the web server has this effect equally often in every request."""
        return effect.site in self.web_sites and self.reference.is_stable(WEB, effect.site)

    def drop_unrecorded_tasks(self, recording: Recording) -> Recording:
        """Return a recording whose counts of runs leave out the tasks whose workers record no effects."""
        counts = {name: count for name, count in recording.tasks.items() if name in self.recorded_tasks}
        return recording._replace(tasks=counts)


def _name_effects(effects: Iterable[Effect]) -> list[str]:
    return sorted({name_effect(effect.kind, effect.target) for effect in effects})


def list_arguments(recording: Recording) -> set[tuple[str, str]]:
    """Return the name of each task that a request published, paired with the digest of its arguments."""
    return {(effect.target, effect.item) for _owner, effect in recording.effects if effect.kind is EffectKind.PUBLISH}


def _list_copies_of_first(baseline: Baseline, task: str) -> list[str]:
    """Return the ids of a baseline's first task with this name and of its copies, or none if it has no copies."""
    publications = Publications(baseline.observation)
    for copies in publications.group_copies(task):
        first_id = publications.list_tasks(task)[0]
        if copies[0] == first_id:
            return copies
    return []
