"""Describe what a request *usually* does, which is what it does without a fault.

The follower records a few such requests, the *baselines*, and keeps them in a `UsualRequest`. The proof plans its
faults from that, and compares each trial with its `reference`. It also shows flaws that need no fault, such as a call
without a timeout.

An *operation* is the record of the start or the end of some effects, such as a commit's writes. A *site* is the place
of an effect in the code. *Copies* are tasks that one request publishes with the same name and arguments.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from celery_accounting.effects.record import Action, Effect, EffectKind, Operation
from celery_proof.proof.compare.actors import WebProfile
from celery_proof.proof.compare.bookkeeping import find_bookkeeping, find_payments
from celery_proof.proof.compare.claims import Claims
from celery_proof.proof.compare.comparison import Reference
from celery_proof.proof.compare.copies import find_equal_calls, keep_one_publication
from celery_proof.proof.compare.patterns import Patterns
from celery_proof.proof.compare.publications import Publications
from celery_proof.proof.compare.variation import list_variants
from celery_proof.proof.compare.work import is_run_record, list_lasting_changes, precedes_lookups
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.points import RequestEffect, name_effect, name_host
from celery_proof.proof.model.recording import (
    WEB,
    OwnedEffect,
    Owner,
    Recording,
    has_idempotency_key,
    is_ignored,
    list_effects,
    list_publications,
    list_row_changes,
)


@dataclass(frozen=True, slots=True)
class Baseline:
    """A request without a crash, followed while the agent recorded."""

    observation: Observation
    web_processes: frozenset[str]  # the web server's process ids
    foreign_sites: frozenset[str] = frozenset()  # those that the web server also has while the proof sends nothing

    @property
    def web_operations(self) -> list[Operation]:
        return [self.observation.operations[position] for position in self._locate_web_operations()]

    @property
    def web_calls(self) -> list[Operation]:
        """The web server's operations, with the reads of its views."""
        reads = [read for read in self.observation.reads if self._is_from_web(read)]
        return replace(self.observation, operations=self.web_operations, reads=reads).calls

    def list_calls(self, owner: Owner) -> list[Operation]:
        """Return the operations and the reads of the web server, or of the request's tasks with one name."""
        if owner is WEB:
            return self.web_calls
        return [call for call in self.observation.calls if self.observation.own_tasks.get(call.task) == owner]

    @property
    def reading_tasks(self) -> set[str]:
        """The names of the request's tasks that read a file, a table, a key or a URL.

        A write that changed nothing is a read too: `SET NX` may find its key because the work is already done.
        """
        observation = self.observation
        callers = {read.task for read in observation.reads if not read.effects[0].is_in_receiver}
        ends = [operation for operation in observation.operations if operation.has_ended]
        vain_writers = {end.task for end in ends if not end.effects}
        readers = callers | vain_writers | observation.reading_tasks
        return {name for task, name in observation.own_tasks.items() if task in readers}

    @property
    def early_sites(self) -> list[str]:
        """The sites of the web server's effects before its response, in order and without writes to a cache."""
        early = self.observation.operations[: self.observation.operations_before_response]
        effects = list_effects(operation for operation in early if operation.has_ended and self._is_from_web(operation))
        return [effect.site for effect in effects if effect.action is not Action.CACHE]

    @property
    def late_sites(self) -> set[str]:
        """The sites of the web server's effects after its response."""
        response_position = self.observation.operations_before_response
        late_positions = [position for position in self._locate_web_operations() if position >= response_position]
        late_operations = [self.observation.operations[position] for position in late_positions]
        return {effect.site for effect in list_effects(late_operations)}

    @property
    def web_sites(self) -> set[str]:
        return {effect.site for effect in list_effects(self.web_operations)}

    @property
    def recording(self) -> Recording:
        """The completed effects of the request's view and tasks, in the form in which they are compared."""
        tasks = self.observation.own_tasks
        web_positions = set(self._locate_web_operations())
        effects = []
        for position, operation in enumerate(self.observation.operations):
            owner = WEB if position in web_positions else tasks.get(operation.task)
            if operation.has_ended and owner is not None:
                effects += [OwnedEffect(owner, effect) for effect in operation.effects]
        return Recording(effects, self.observation.count_started(tasks))

    def _locate_web_operations(self) -> Iterator[int]:
        """Yield the positions of the web server's operations that belong to this request.

        A view begins by inserting an order. If that insert comes again after the response, another client's request
        has begun. From then on, an operation is ours only if it has a site that our request has not had yet.
        """
        first_site = next(iter(self.early_sites), None)
        own_sites: set[str] = set()
        has_other_request = False
        for position, operation in enumerate(self.observation.operations):
            if not self._is_from_web(operation):
                continue
            sites = {effect.site for effect in operation.effects}
            is_after_response = position >= self.observation.operations_before_response
            if is_after_response and first_site in sites:
                has_other_request = True
            if has_other_request and sites.issubset(own_sites):
                continue
            if operation.has_ended:
                own_sites |= sites
            yield position

    def _is_from_web(self, operation: Operation) -> bool:
        """Return whether the web server made an operation, outside any task and at none of the `foreign_sites`."""
        if operation.task or operation.process not in self.web_processes:
            return False
        return not any(effect.site in self.foreign_sites for effect in operation.effects)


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

    def list_hanging_calls(self) -> list[RequestEffect]:
        """Return the calls without a timeout, in tasks without a soft time limit."""
        observation = self.last.observation
        tasks = observation.own_tasks
        calls = []
        for operation in observation.calls:
            is_start_record = not operation.has_ended
            if is_start_record and operation.task in tasks:
                calls += [OwnedEffect(operation.name, effect) for effect in operation.effects if effect.can_hang]
        return self.describe_effects(calls)

    def list_failing_calls(self) -> list[RequestEffect]:
        """Return the mails and calls that never succeed even without a fault, as when their mock is not running."""
        effects = [effect for recording in self.reference.recordings for _owner, effect in recording.effects]
        done = {name_effect(effect.kind, effect.target) for effect in effects if effect.action is not Action.UNSURE}
        failing = {}
        owners: list[Owner] = [WEB, *sorted(self.recorded_tasks)]
        for owner in owners:
            for call in list_effects(self.last.list_calls(owner)):
                name = name_effect(call.kind, call.target)
                if name in done or not _is_mail_or_http_write(call):
                    continue
                if not _may_have_nothing_to_delete(call, effects):
                    failing[name] = OwnedEffect(owner, call)
        calls = self.describe_effects(failing.values())
        return [call for call in calls if not is_ignored(call.kind, call.target, self.ignored_effects)]

    def has_fixed_arguments(self, task: str) -> bool:
        """Return whether every request publishes a task with the same arguments, as with `send_queued_mail()`."""
        publications = [_list_arguments(recording) for recording in self.reference.recordings]
        if len(publications) < 2:  # one request cannot show that
            return False
        in_every_request = set.intersection(*publications)
        return any(name == task for name, _arguments in in_every_request)

    def list_calls_with_fixed_key(self) -> list[RequestEffect]:
        """Return the calls that have one idempotency key for different work. A service would do only the first."""
        effects = self.reference.recordings[-1].effects
        contents_by_key = defaultdict(set)
        for owned in effects:
            contents_by_key[owned.site, owned.effect.item].add(tuple(owned.effect.content))  # `item` is a call's key
        upload_targets = {effect.target for _owner, effect in effects if effect.is_new}

        calls = []
        for owned in effects:
            effect = owned.effect
            if not has_idempotency_key(effect):
                continue
            is_upload = effect.target.startswith("PUT ") or effect.target in upload_targets
            if is_upload:  # its key is only its address
                continue
            # A loop may give the order's key to the call for each recipient.
            is_reused_within_request = len(contents_by_key[owned.site, effect.item]) > 1
            if is_reused_within_request or self._is_key_reused_across_requests(owned):
                calls.append(owned)
        return self.describe_effects(calls)

    def _is_key_reused_across_requests(self, call: OwnedEffect) -> bool:
        """Return whether a call of the last baseline has an idempotency key that the first one used for other work.

        Equal calls may rightly share a key, as when each order creates the same customer. Two orders' payments may not.
        """
        first = self.reference.recordings[0]
        last = self.reference.recordings[-1]
        effect = call.effect
        calls_with_same_key = [other for other in first.select_site(call.site) if other.item == effect.item]
        if not calls_with_same_key:
            return False
        if any(other.content != effect.content for other in calls_with_same_key):
            return True
        is_payment = name_effect(effect.kind, effect.target) in self.payments
        have_tasks_other_arguments = _list_arguments(first) != _list_arguments(last)
        return is_payment and have_tasks_other_arguments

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


def _list_arguments(recording: Recording) -> set[tuple[str, str]]:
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


def _is_mail_or_http_write(call: Effect) -> bool:
    if call.kind is EffectKind.HTTP:
        return call.action in (Action.ADD, Action.SET, Action.REMOVE)
    return call.kind is EffectKind.MAIL


def _may_have_nothing_to_delete(call: Effect, effects: Sequence[Effect]) -> bool:
    """Return whether a `DELETE` that had no effect went to a service that accepted the request's other calls.

    A task deletes a search entry, gets a 404, and creates the entry. The agent does not record that status.
    """
    if call.action is not Action.REMOVE:
        return False
    calls = [effect for effect in effects if effect.kind is EffectKind.HTTP]
    actions_at_host = {other.action for other in calls if name_host(other.target) == name_host(call.target)}
    return bool(actions_at_host) and Action.UNSURE not in actions_at_host
