"""Find the operations of a baseline at which a fault is injected."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import NamedTuple

from celery_accounting.effects.record import OWN_VALUE, QUERIED, QUERY_PREFIX, Action, Effect, EffectKind, Operation
from celery_accounting.event import Kind
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.claims import Claims, name_stores
from celery_proof.proof.compare.publications import Publications
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import NextEffect
from celery_proof.proof.model.recording import (
    WEB,
    Owner,
    Site,
    is_cache,
    is_ignored,
    list_effects,
    list_publications,
    removes_file,
    select_outside_tasks,
)
from celery_proof.proof.model.steps import CrashStep
from experimento.journal.deliveries import Delivery
from experimento.journal.tasks import SECOND


class _CompletedOperation(NamedTuple):
    """The start and end records of an operation that changed something."""

    start: Operation
    end: Operation
    occurrence: int  # 1 for its site's first operation in the run, 2 for the second, and so on


class LateWrite(NamedTuple):
    """A view's write after it has published a task, to where that task or one of its descendants writes too."""

    effect: NextEffect
    task: str  # the name of the task that writes there


class GapFinder:
    """The places in one recorded request that every request has."""

    def __init__(self, usual: UsualRequest) -> None:
        self._usual = usual
        self._baseline = usual.last
        self._reference = usual.reference
        self._is_stable = cache(usual.reference.is_stable)

    def list_task_gaps(self, run: Delivery) -> list[NextEffect]:
        """Return the effects to crash a task before. Skip its first, and Celery's own publications for a canvas."""
        observation = self._baseline.observation
        has_canvas = any(event.kind == Kind.EXPECTS and event.task == run.task for event in observation.events)

        def is_gap(operation: Operation, earlier: Sequence[Operation]) -> bool:
            effect = operation.effects[0]
            is_published_by_celery = has_canvas and effect.kind is EffectKind.PUBLISH and not effect.is_by_application
            return bool(earlier) and not is_published_by_celery

        return self._list_gaps(run.name, _select_run_operations(observation, run), is_gap)

    def list_web_gaps(self) -> list[NextEffect]:
        """Return the effects before which the web server is to be crashed: those after a change or the response."""
        observation = self._baseline.observation

        def is_gap(operation: Operation, earlier: Sequence[Operation]) -> bool:
            if _is_exempt(operation):
                return False
            is_after_response = observation.operations.index(operation) >= observation.operations_before_response
            return is_after_response or not all(map(_is_exempt, earlier))

        return self._list_gaps(WEB, self._baseline.web_operations, is_gap)

    def list_holds(self, run: Delivery) -> list[NextEffect]:
        """Return where to hold a run for an overlap: before each effect, and before some queries.

        A write to a cache counts, since it may be the lock. If a loop's length varies, only its first turn does.
        """
        observation = self._baseline.observation
        records = _select_run_operations(replace(observation, reads=observation.queries), run)
        completed = list(_pair_starts_with_ends(records))
        sites = [operation.start.effects[0].site for operation in completed]
        places = list(_select_held_queries(records))
        for baseline in self._usual.baselines:  # a query that fills a cache does not come in every request
            queried_sites = {query.site for query in list_effects(baseline.observation.queries)}
            places = [place for place in places if place.start.effects[0].site in queried_sites]
        for index in _list_first_and_last_indexes(sites):
            site = Site(run.name, completed[index].end.effects[0].site)
            is_always_there = all(usual.select_site(site) for usual in self._reference.recordings)
            if is_always_there and (self._is_stable(*site) or index == sites.index(sites[index])):
                places.append(completed[index])
        holds = []
        for place in sorted(places, key=lambda place: place.start.time):
            earlier = [operation.end for operation in completed if operation.start.time < place.start.time]
            holds.append(self._describe_gap(place, earlier))
        return [hold for hold in holds if hold.where]

    def list_late_writes(self) -> list[LateWrite]:
        """Return where to hold the view while a task runs. In a loop, only the first such turn counts.

        Any baseline may show one: a conditional write changes nothing if, by chance, the other came first.
        """
        first_turns: dict[tuple[str, str], LateWrite] = {}
        for baseline in self._usual.baselines:
            for write in self._find_late_writes(baseline):
                first_turns.setdefault((write.effect.site, write.task), write)
        return list(first_turns.values())

    def _find_late_writes(self, baseline: Baseline) -> Iterator[LateWrite]:
        observation = baseline.observation
        publications = Publications(observation)
        task_records = [record for record in observation.operations if record.task in observation.own_tasks]
        web_records = baseline.web_operations
        ends = {(record.process, record.number): record for record in web_records if record.has_ended}
        earlier: list[Operation] = []
        for start, occurrence in _number_starts(web_records):
            end = ends.get((start.process, start.number), start)
            stores = name_stores(filter(_may_overwrite, (*start.effects, *end.effects)))
            published_names = {effect.target for effect in list_publications(earlier)}
            for record in task_records:
                if stores & name_stores(record.effects) and publications.name_root(record.task) in published_names:
                    hold = self._describe_gap(_CompletedOperation(start, end, occurrence), earlier)
                    yield LateWrite(hold, record.name)
            if end.effects:
                earlier.append(end)

    def list_error_targets(self, run: Delivery | None) -> list[NextEffect]:
        """Return the effects and reads to fail in a run, or else in the web server.

        In a loop, the last turn fails. So does the first, if the run has a batch of rows that the error may strand.
        """

        def is_target(operation: Operation, _earlier: Sequence[Operation]) -> bool:
            effect = operation.effects[0]
            is_retry = effect.kind is EffectKind.PUBLISH and effect.target == operation.name
            return bool(effect.where) and not (_is_exempt(operation) or is_retry or removes_file(effect))

        owner = run.name if run else WEB
        records = _select_run_operations(self._baseline.observation, run) if run else self._baseline.web_calls
        gaps = self._list_gaps(owner, records, is_target)
        last_gaps = {(gap.site, _name_command(gap)): gap for gap in gaps}
        writes = {(gap.site, gap.occurrence): gap for gap in last_gaps.values()}
        first_gaps = {gap.site: gap for gap in gaps if gap.occurrence == 1}
        read_counts = self._count_usual_reads(owner, records)
        targets = []
        connection = None
        for start, occurrence in _number_starts(records):
            effect = start.effects[0]
            is_message = effect.kind in (EffectKind.MAIL, EffectKind.HTTP)  # its loop may mark each row afterwards
            is_first_of_batch = occurrence == 1 and _has_batch(
                records if is_message else records[: records.index(start)]
            )
            write = writes.get((effect.site, occurrence))
            if not write and is_first_of_batch and effect.site in first_gaps:
                write = replace(first_gaps[effect.site], is_first_of_batch=True)
            if write:
                if effect.kind is EffectKind.MAIL:
                    write = replace(write, connection=connection)
                    connection = None  # later mails use it too, and can only be cut
                targets.append(write)
            elif effect.kind is EffectKind.MAIL and effect.site in read_counts:
                connection = (effect.site, occurrence)
            elif occurrence == read_counts[effect.site] or (is_first_of_batch and effect.site in read_counts):
                targets.append(self._describe_gap(_CompletedOperation(start, start, occurrence), earlier=()))
        return targets

    def _count_usual_reads(self, owner: Owner, records: Sequence[Operation]) -> Counter[str]:
        """Count the reads of each site, as far as every baseline has them and the experiment file ignores none."""

        def count_reads(calls: Sequence[Operation]) -> Counter[str]:
            reads = [effect for effect in list_effects(calls) if effect.is_read and effect.where]
            return Counter(read.site for read in reads if not is_ignored(read.kind, read.target, ignored))

        ignored = self._usual.ignored_effects
        counts = count_reads(records)
        for baseline in self._usual.baselines:
            counts &= count_reads(baseline.list_calls(owner))
        return counts

    def _list_gaps(
        self, owner: Owner, records: Sequence[Operation], is_gap: Callable[[Operation, Sequence[Operation]], bool]
    ) -> list[NextEffect]:
        """Return the effects to crash before. `is_gap` gets an operation and the operations completed before it.

        Only the sites that every request has equally often count. Of a site that repeats, as in a loop, only the first
        and the last occurrence count.
        """
        completed = [
            operation
            for operation in _pair_starts_with_ends(records)
            if self._is_stable(owner, operation.end.effects[0].site)
        ]
        sites = [operation.start.effects[0].site for operation in completed]
        gaps = []
        for index in _list_first_and_last_indexes(sites):
            earlier = [operation.end for operation in completed[:index]]
            if is_gap(completed[index].start, earlier):
                gap = self._describe_gap(completed[index], earlier)
                later = [operation.end for operation in completed[index:]]
                gaps.append(replace(gap, follows_lock=_follows_lock(earlier, later)))
        return gaps

    def _describe_gap(self, operation: _CompletedOperation, earlier: Sequence[Operation]) -> NextEffect:
        effect = operation.start.effects[0]
        records = (operation.start, operation.end)  # the end lacks a first statement that changed no row
        return NextEffect(
            effect.kind,
            effect.target,
            effect.where,
            effect.site,
            occurrence=operation.occurrence,
            number=len(earlier) + 1,
            follows_early_publication=any(commits_after_publication(record, earlier) for record in records),
            caller=self._reference.find_caller(effect),
            own_line=effect.own_line,
            is_read=effect.is_read,
            extra_faults=tuple(effect.extra_faults),
        )

    def has_recorded_up_to(self, observation: Observation, gap: NextEffect) -> bool:
        """Return whether a paused web request recorded every effect before a gap. A late agent misses early ones."""
        ends = [operation for operation in self._baseline.web_operations if operation.has_ended]
        usual_sites = [operation.effects[0].site for operation in ends if operation.effects]
        stable_sites = [site for site in usual_sites if self._is_stable(WEB, site)]
        recorded_sites = {effect.site for effect in list_effects(select_outside_tasks(observation.operations))}
        return recorded_sites.issuperset(stable_sites[: gap.number - 1])


def measure_stretches(observation: Observation, run: Delivery) -> dict[CrashStep | tuple[str, int], float]:
    """Return the seconds of a run that each crash stands for, by its step or by its effect's site and occurrence.

    A crash during a slow call may come before or after its effect, so the call belongs to both its stretches.
    """
    if not (run.start and run.end):
        return {}
    completed = list(_pair_starts_with_ends(_select_run_operations(observation, run)))
    sites = [operation.start.effects[0].site for operation in completed]
    stretches: dict[CrashStep | tuple[str, int], float] = {}
    began = int(run.start.time)
    for index in _list_first_and_last_indexes(sites):
        operation = completed[index]
        place = (sites[index], operation.occurrence) if index else CrashStep.STARTED
        stretches[place] = (operation.end.time - began) / SECOND
        began = operation.start.time
    stretches[CrashStep.FINISHED if completed else CrashStep.STARTED] = (int(run.end.time) - began) / SECOND
    return stretches


def count_turns(records: Sequence[Operation], site: str) -> Counter[str]:
    """Count, by run, the operations at a site that changed something."""
    starts = [operation.start for operation in _pair_starts_with_ends(records)]
    return Counter(start.run for start in starts if start.effects[0].site == site)


def commits_after_publication(operation: Operation, earlier: Iterable[Operation]) -> bool:
    """Return whether an operation commits a write that was pending when one of the `earlier` published a task.

    Tables are compared, not sites: an ORM's change is made on one line, and its statement is sent from another.
    """
    pending_tables: set[str] = set()
    for other in earlier:
        pending_tables -= _list_tables(other)
        if other.uncommitted:
            pending_tables.add(other.uncommitted.target)
    return not pending_tables.isdisjoint(_list_tables(operation))


def _list_tables(operation: Operation) -> set[str]:
    return {effect.target for effect in operation.effects if effect.kind is EffectKind.SQL}


def _select_run_operations(observation: Observation, run: Delivery) -> list[Operation]:
    """Return the operations and the reads of one attempt of a task."""
    operations = [operation for operation in observation.calls if operation.task == run.task]
    # No earlier attempt is missing here, since each has at least published its retry.
    run_ids = list(dict.fromkeys(operation.run for operation in operations))
    attempt_ids = run_ids[run.attempt - 1 : run.attempt]
    return [operation for operation in operations if operation.run in attempt_ids]


def _select_held_queries(records: Sequence[Operation]) -> Iterator[_CompletedOperation]:
    """Yield the recorded queries. A plain read counts only if the run later overwrites a number in its table.

    A run checks a refund, reads the balance and saves it. It pays twice only if another run ends before that read.
    """
    overwritten_at = {}  # by the target of a query on that table
    for record in records:
        for row in (row for effect in record.effects for row in effect.changes or ()):
            if set(row.steps.values()) - {OWN_VALUE, QUERIED}:
                overwritten_at[QUERY_PREFIX + row.table.rpartition(".")[2].lower()] = record.time
    for query, occurrence in _number_starts([record for record in records if record.is_query]):
        target = query.effects[0].target
        if not target.startswith(QUERY_PREFIX) or query.time < overwritten_at.get(target, 0):
            yield _CompletedOperation(query, query, occurrence)


def _has_batch(records: Sequence[Operation]) -> bool:
    """Return whether some operations changed or deleted several rows of one table."""
    rows = Counter[str]()
    for effect in list_effects(record for record in records if record.has_ended):
        if effect.kind is EffectKind.SQL and effect.action is not Action.ADD:
            rows[effect.target] += effect.rows
    return max(rows.values(), default=0) > 1


def _number_starts(records: Sequence[Operation]) -> Iterator[tuple[Operation, int]]:
    """Yield each start record with its position among those of its site, from 1."""
    occurrences = Counter[str]()
    for record in records:
        if record.effects and not record.has_ended:
            site = record.effects[0].site
            occurrences[site] += 1
            yield record, occurrences[site]


def _pair_starts_with_ends(records: Sequence[Operation]) -> Iterator[_CompletedOperation]:
    """Pair the start of each operation with its end. One that changed nothing is counted, but not yielded."""
    ends = {(record.process, record.number): record for record in records if record.effects and record.has_ended}
    for start, occurrence in _number_starts(records):
        if end := ends.get((start.process, start.number)):
            yield _CompletedOperation(start, end, occurrence)


def _may_overwrite(effect: Effect) -> bool:
    """An append or an `INCR` keeps what is there, and a lock file holds no result. An `INSERT` may be an upsert."""
    if effect.kind is EffectKind.FILE and Guess.LOCK_FILE.fits(effect.target):
        return False
    return effect.kind is EffectKind.SQL or effect.action is not Action.ADD


def _is_exempt(operation: Operation) -> bool:
    """A cache needs no trial. A best-effort write does, since its `except` block may skip other work."""
    return is_cache(operation) and not any(effect.is_best_effort for effect in operation.effects)


def _list_first_and_last_indexes(sites: Sequence[str]) -> list[int]:
    """Return where each site occurs first and last: `a a a b` gives 0, 2 and 3."""
    last_indexes = {site: index for index, site in enumerate(sites)}
    first_indexes = [sites.index(site) for site in last_indexes]
    return sorted({*first_indexes, *last_indexes.values()})


def _follows_lock(earlier: Sequence[Operation], later: Sequence[Operation]) -> bool:
    """Return whether a run has only set keys so far, or began with one that never expires and that it deletes later."""
    own = [operation for operation in earlier if not operation.effects[0].is_in_receiver]
    if not (own and _sets_key(own[0])):
        return False
    key = own[0].effects[0]
    is_released = Claims([key, *list_effects(later)]).is_temporary(key)
    return all(map(_sets_key, own)) or (is_released and not key.expiry)


def _sets_key(operation: Operation) -> bool:
    return all(effect.kind is EffectKind.REDIS and "SET" in effect.target.split()[0] for effect in operation.effects)


def _name_command(effect: NextEffect) -> str:
    """Return a Redis command's name, or "". `with lock:` takes and releases the lock on one line."""
    return effect.target.partition(" ")[0] if effect.kind is EffectKind.REDIS else ""
