"""Record the effects of the proof's requests, find the gaps between them, and compare a crashed request."""

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from typing import NamedTuple, TypeVar

from celery_accounting.effects.record import Action, Effect, EffectKind, Operation
from celery_accounting.event import Event, Kind
from experimento.journal.deliveries import Deliveries, Delivery, DeliveryState, is_final_failure
from experimento.journal.worker_records import read_beats
from experimento.proof.actors import Actors, WebHabits
from experimento.proof.comparison import Reference
from experimento.proof.outcome import NO_CRASH, Crash
from experimento.proof.patterns import Patterns
from experimento.proof.points import Deviation, Doubt, EffectDifference, NextEffect, RequestEffect
from experimento.proof.probe import Probe
from experimento.proof.recording import WEB, OwnedEffect, Recording
from experimento.proof.sharing import Act, Attribution, Share
from experimento.system.reading import System

_QUIET = 0.3  # seconds without an event after which no further task is expected
_T = TypeVar("_T")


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
        effects = _list_effects(
            operation for operation in early if operation.has_ended and self._is_from_web(operation)
        )
        return [effect.site for effect in effects if effect.action is not Action.CACHE]

    @property
    def late_sites(self) -> set[str]:
        """The sites of the web server's effects after its response."""
        positions = self._locate_web_operations()
        late = [self.probe.operations[index] for index in positions if index >= self.probe.operations_before_response]
        return {effect.site for effect in _list_effects(late)}

    @property
    def web_sites(self) -> set[str]:
        return {effect.site for effect in _list_effects(self.web_operations)}

    @property
    def recording(self) -> Recording:
        tasks = self.probe.own_tasks
        web_positions = set(self._locate_web_operations())
        effects = []
        for position, operation in enumerate(self.probe.operations):
            owner = WEB if position in web_positions else tasks.get(operation.task)
            if operation.has_ended and owner is not None:
                effects += [OwnedEffect(owner, effect) for effect in operation.effects]
        return Recording(effects, _count_started(self.probe, tasks))

    def count_siblings(self) -> Counter[str]:
        """Count, by name, the tasks without the request's id that the web server has published, however late."""
        first_tasks = {event.task: event.name for event in self.probe.events if not event.parent}
        first_names = Counter(first_tasks.values())
        names_with_request_id = first_names - Counter(sibling.name for sibling in self.probe.siblings)
        publications = _list_publications(self.web_operations)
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


class _CompletedOperation(NamedTuple):
    """The start and end records of an operation that changed something."""

    start: Operation
    end: Operation
    occurrence: int  # 1 for its site's first operation in the run, 2 for the second, and so on


class EffectJudge:
    """The effects of the request without a crash, and the comparison of other requests with them."""

    def __init__(self, system: System, baselines: Sequence[Baseline], *, web: str, followed: Collection[str]) -> None:
        """`web` names the web server's `[[process]]`, and `followed` the tasks whose workers record."""
        app = system.tables.app
        self._baseline = baselines[-1]
        self._web = web
        self._recorded_task_names = followed
        self._deadline = system.tables.require.deadline
        self._longest = app.longest if app else 0.0
        ignored_tasks = app.ignore if app else ()
        recordings = [self._drop_unrecorded_tasks(baseline.recording) for baseline in baselines]
        self._reference = Reference(recordings, ignored_tasks)
        self._is_stable = cache(self._reference.is_stable)
        self._web_sites = {site for baseline in baselines for site in baseline.web_sites}
        self._usual_runs = _count_runs(self._baseline.probe, self._baseline.probe.own_tasks)
        self._journals = system.journals
        self._web_habits = _learn_web_habits(baselines)
        self._patterns = Patterns(recordings)
        self._later_tasks: set[str] = set()  # the ids of the tasks of the requests that were sent after a crash
        self._answered_rows: set[str] = set()  # the rows that the compared requests added, if they got a response
        self.may_share_work = self._patterns.has_anonymous_task  # a request's tasks may do another request's work
        self.has_sweeper = False  # something in the background was seen to do a request's work

    @property
    def effect_count(self) -> int:
        """The number of effects of one request."""
        return self._baseline.recording.count_sites().total()

    @property
    def has_guessed_sql(self) -> bool:
        """Whether an agent that is too old to read rows recorded some of the request's SQL."""
        effects = [effect for _owner, effect in self._baseline.recording.effects if effect.kind is EffectKind.SQL]
        return any(effect.changes is None and effect.item for effect in effects)

    def list_effects(self) -> list[RequestEffect]:
        """Return the distinct effects of one request in order, without its writes to a cache."""
        effects = self._baseline.recording.effects
        return self.describe_effects(owned for owned in effects if owned.effect.action is not Action.CACHE)

    def describe_effects(self, effects: Iterable[OwnedEffect]) -> list[RequestEffect]:
        """Return the distinct effects in order, as a report stores them."""
        described = []
        for owner, effect in effects:
            task = self._name_owner(owner)
            caller = self._reference.find_caller(effect)
            described.append(
                RequestEffect(
                    task, effect.kind, effect.target, effect.where, effect.site, caller, own_line=effect.own_line
                )
            )
        return list(dict.fromkeys(described))

    @property
    def has_early_publication(self) -> bool:
        """Whether a task may run before its data is committed, so that requests may fail without a crash."""
        return any(operation.uncommitted for operation in self._baseline.probe.operations)

    def find_idle_early_task(self, probe: Probe) -> str:
        """Return the name of a task that was published before its commit and had none of its effects, or ""."""
        early = _list_publications(operation for operation in probe.operations if operation.uncommitted)
        active_tasks = {operation.name for operation in probe.operations if operation.has_ended and operation.effects}
        idle_tasks = {site.owner for site in self._reference.effects} - active_tasks
        return next((effect.target for effect in early if effect.target in idle_tasks), "")

    def list_failures(self, probe: Probe) -> list[Event]:
        """Return the final failures of a request's tasks, even if it has had no response."""
        failures = [event for event in probe.new_events if is_final_failure(event)]
        tasks = self._identify_actors(probe, with_relayed=True).tasks if failures else {}
        return [event for event in failures if event.task in tasks]

    def is_web_effect(self, effect: Effect) -> bool:
        """Return whether the web server has this effect equally often in every request."""
        return effect.site in self._web_sites and self._is_stable(WEB, effect.site)

    def list_task_gaps(self, run: Delivery) -> list[NextEffect]:
        """Return the effects to crash a task before. Skip its first, and Celery's own publications for a canvas."""
        probe = self._baseline.probe
        has_canvas = any(event.kind == Kind.EXPECTS and event.task == run.task for event in probe.events)

        def is_gap(operation: Operation, earlier: Sequence[Operation]) -> bool:
            effect = operation.effects[0]
            is_published_by_celery = has_canvas and effect.kind is EffectKind.PUBLISH and not effect.is_by_application
            return bool(earlier) and not is_published_by_celery

        return self._list_gaps(run.name, _select_run_operations(probe, run), is_gap)

    def list_web_gaps(self) -> list[NextEffect]:
        """Return the effects before which the web server is to be crashed: those after a change or the response."""
        probe = self._baseline.probe

        def is_gap(operation: Operation, earlier: Sequence[Operation]) -> bool:
            if _is_cache(operation):
                return False
            is_after_response = probe.operations.index(operation) >= probe.operations_before_response
            return is_after_response or not all(map(_is_cache, earlier))

        return self._list_gaps(WEB, self._baseline.web_operations, is_gap)

    def _list_gaps(
        self, owner: str, records: Sequence[Operation], is_gap: Callable[[Operation, Sequence[Operation]], bool]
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
                gaps.append(self._describe_gap(completed[index], earlier))
        return gaps

    def _describe_gap(self, operation: _CompletedOperation, earlier: Sequence[Operation]) -> NextEffect:
        effect = operation.start.effects[0]
        records = (operation.start, operation.end)  # the end lacks a first statement that changed no row
        return NextEffect(
            effect.kind,
            effect.target,
            effect.where,
            effect.site,
            follows_lock=bool(earlier) and all(map(_sets_key, earlier)),
            occurrence=operation.occurrence,
            number=len(earlier) + 1,
            follows_early_publication=any(commits_after_publication(record, earlier) for record in records),
            caller=self._reference.find_caller(effect),
            own_line=effect.own_line,
        )

    def has_recorded_up_to(self, probe: Probe, gap: NextEffect) -> bool:
        """Return whether a paused web request recorded every effect before a gap. A late agent misses early ones."""
        ends = [operation for operation in self._baseline.web_operations if operation.has_ended]
        usual_sites = [operation.effects[0].site for operation in ends if operation.effects]
        stable_sites = [site for site in usual_sites if self._is_stable(WEB, site)]
        recorded_sites = {effect.site for effect in _list_effects(_select_outside_tasks(probe))}
        return recorded_sites.issuperset(stable_sites[: gap.number - 1])

    def compare(self, probe: Probe, crash: Crash, *, with_relayed: bool = False) -> list[EffectDifference]:
        """Return how a request's effects differ from those of the request without a crash.

        `with_relayed` includes every new task that is named like one of the request's, since a relay may publish it.
        """
        actors = self._identify_actors(probe, with_relayed=with_relayed)
        share = self._find_share(probe, actors)
        recording = self._make_recording(probe, actors, share)
        disrupted = self._find_disrupted(probe, crash, actors.tasks) | share.taken_over
        differences = self._reference.compare(recording, disrupted=disrupted)
        differences = [_explain_if_shared(difference, share) for difference in differences]
        return [replace(difference, task=self._name_owner(difference.task)) for difference in differences]

    def _find_disrupted(self, probe: Probe, crash: Crash, tasks: Collection[str]) -> set[str]:
        """Return the owners of effects whose code ran more often than usual, or was interrupted."""
        runs = _count_runs(probe, tasks)
        if crash.task and crash.point.step.is_in_pool and not crash.has_begun:
            runs[crash.point.task] -= 1  # the journal has its start, but its body never began
        disrupted = set(runs - self._usual_runs)
        if crash.point.trial.hits_web:
            disrupted.add(WEB)
        elif crash.has_begun and not crash.has_returned:
            disrupted.add(crash.point.task)
        return disrupted

    def has_repeated_run(self, probe: Probe) -> bool:
        """Return whether a task, perhaps published by a relay, ran more often than without a crash."""
        runs = _count_runs(probe, self._identify_actors(probe, with_relayed=True).tasks)
        return bool(runs - self._usual_runs)

    def build_recording(self, probe: Probe, *, with_relayed: bool) -> Recording:
        """Return what a request has done so far."""
        actors = self._identify_actors(probe, with_relayed=with_relayed)
        return self._make_recording(probe, actors, self._find_share(probe, actors))

    def list_taken_over(self, probe: Probe) -> set[str]:
        """Return the names of a request's tasks whose work other tasks did, or may have done."""
        # A request without a response has no id, so even its own tasks can only be presumed.
        actors = self._identify_actors(probe, with_relayed=not probe.id)
        return self._find_share(probe, actors).taken_over

    def is_crowded(self, probe: Probe) -> bool:
        """Return whether the web server served another client during a request, so that their effects are mixed."""
        return self._identify_actors(probe, with_relayed=False).is_crowded

    def note_later_request(self, probe: Probe) -> None:
        """Keep the tasks of a request from being taken for those of the crashed request before it."""
        self._later_tasks.update(probe.own_tasks)

    def wait_for_relay(self, probe: Probe, crash: Crash) -> None:
        """Wait until another process has produced the missing effects, or until the deadline."""

        def has_all_effects() -> bool:
            return not has_missing(self.compare(probe, crash, with_relayed=True))

        probe.wait(_reuse_until_news(probe, has_all_effects), self._deadline, is_relay=True)

    def wait_for_helpers(self, probe: Probe) -> None:
        """Give other tasks time to finish the work that they took from a request without a crash."""
        if self.may_share_work and has_missing(self.compare(probe, NO_CRASH)):
            self.wait_for_relay(probe, NO_CRASH)

    def wait_for_tasks(self, probe: Probe) -> bool:
        """Wait until the unlinked tasks that work for a request have ended, and return whether they have.

        The wait ends at the deadline. While one of them is running, it is renewed up to `[app] longest`.
        """
        began = time.monotonic()

        def list_awaited() -> set[str]:
            actors = self._identify_actors(probe, with_relayed=True)
            helpers = actors.list_tasks_of(self._find_share(probe, actors).helpers)
            return {*actors.tasks, *helpers} - set(probe.own_tasks)

        tasks = _UnlinkedTasks(probe, list_awaited)
        while not probe.wait(tasks.have_ended, self._deadline):
            is_running = any(delivery.state is DeliveryState.RUNNING for delivery in tasks.list_open())
            if not is_running or time.monotonic() - began > self._longest:
                return False
        return True

    def has_swept(self, probe: Probe) -> bool:
        """Return whether a periodic task or another process has done to some row what the request's tasks do."""
        beats = self._list_beats()
        periodic = {event.task for event in probe.new_events if event.process in beats}
        return any(
            effect.site not in self._web_sites and self._patterns.is_progress(effect)
            for operation in probe.operations
            if operation.task in periodic or operation.name not in self._usual_runs
            for effect in operation.effects
        )

    def has_relayed(self, probe: Probe) -> bool:
        """Return whether anything but the web server or a task has published one of the request's tasks."""
        events = [event for event in probe.new_events if event.name in self._recorded_task_names]
        ids = {event.task for event in events}
        first_tasks = {event.task for event in events if event.kind == Kind.RECEIVED and event.parent not in ids}
        published_by_web = [
            effect
            for effect in _list_publications(_select_outside_tasks(probe))
            if effect.target in self._recorded_task_names and effect.site in self._web_sites
        ]
        return len(first_tasks) > len(published_by_web)

    def _identify_actors(self, probe: Probe, *, with_relayed: bool) -> Actors:
        actors = Actors(probe, self._web_habits, later_tasks=self._later_tasks)
        if with_relayed:
            actors.presume_namesakes(self._recorded_task_names, self._list_beats())
        return actors

    def _list_beats(self) -> set[str]:
        return {beat.process for beat in read_beats(self._journals)}

    def _find_share(self, probe: Probe, actors: Actors) -> Share:
        """Return a request's share of what a probe has read, and learn from it how the application shares work."""
        acts = [
            Act(actors.identify(position), effect, position >= probe.operations_before_crash)
            for position, operation in enumerate(probe.operations)
            if operation.has_ended
            for effect in operation.effects
        ]
        share = Attribution(self._patterns, acts, is_crowded=actors.is_crowded).find_share(self._reference.effects)
        if probe.id:
            self._answered_rows |= share.rows
        self.may_share_work |= share.is_mixed
        self.has_sweeper |= not share.swept_rows.isdisjoint(self._answered_rows)
        return share

    def _make_recording(self, probe: Probe, actors: Actors, share: Share) -> Recording:
        replaced_runs = Counter({name: self._usual_runs[name] for name in share.taken_over})
        task_counts = _count_started(probe, actors.tasks) | replaced_runs
        interrupted = [*_list_interrupted(probe, actors), *share.doubts]
        return self._drop_unrecorded_tasks(Recording(share.effects, task_counts, interrupted))

    def _drop_unrecorded_tasks(self, recording: Recording) -> Recording:
        """Remove from a recording's counts the tasks whose workers record no effects."""
        counts = {name: count for name, count in recording.tasks.items() if name in self._recorded_task_names}
        return recording._replace(tasks=counts)

    def _name_owner(self, owner: str) -> str:
        return self._web if owner == WEB else owner


class _UnlinkedTasks:
    """Watches the new tasks that work for a request, although its probe has not linked them to it.

    The probe waits for its own tasks, since it knows which of them a crash has ended.
    """

    def __init__(self, probe: Probe, list_ids: Callable[[], Collection[str]]) -> None:
        self._probe = probe
        self._list_ids = _reuse_until_news(probe, list_ids)
        self._event_count: int | None = None
        self._changed_at = 0.0

    def have_ended(self) -> bool:
        return not self.list_open() and time.monotonic() - self._changed_at > _QUIET

    def list_open(self) -> list[Delivery]:
        """Return each task's latest delivery if it has not ended. Also note the time if there are new events."""
        ids = self._list_ids()
        events = [event for event in self._probe.new_events if event.task in ids]
        if len(events) != self._event_count:
            self._event_count = len(events)
            self._changed_at = time.monotonic()
        events.sort(key=lambda event: int(event.time))
        latest = {delivery.task: delivery for delivery in Deliveries(events)}
        return [delivery for delivery in latest.values() if delivery.end is None]


def has_missing(differences: Iterable[EffectDifference]) -> bool:
    """Return whether some effect is missing."""
    return any(difference.deviation is Deviation.MISSING for difference in differences)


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


def suggests_relay(operations: Iterable[Operation]) -> bool:
    """Return whether a request wrote to something that is named like an outbox."""
    return any("outbox" in effect.target.lower() for effect in _list_effects(operations))


def _explain_if_shared(difference: EffectDifference, share: Share) -> EffectDifference:
    """Add the reason to an effect that is in doubt because it may have been another request's."""
    doubtful = {(owner, effect.target, effect.where) for owner, effect in share.doubts}
    if difference.deviation is Deviation.UNSEEN and (difference.task, difference.target, difference.where) in doubtful:
        return replace(difference, doubt=Doubt.SHARED)
    return difference


def _reuse_until_news(probe: Probe, compute: Callable[[], _T]) -> Callable[[], _T]:
    """Return a function that calls `compute` again only if the probe has read something since. Most polls have not."""
    compute_once = cache(lambda _records: compute())
    return lambda: compute_once(len(probe.operations) + len(probe.new_events))


def _learn_web_habits(baselines: Sequence[Baseline]) -> WebHabits:
    counts = Counter[str]()
    for baseline in baselines:
        counts |= Counter(baseline.web_sites)  # including the sites that changed nothing
        counts |= Counter(effect.site for owner, effect in baseline.recording.effects if owner == WEB)
    early_counts = [Counter(baseline.early_sites) for baseline in baselines]
    early_sites = [site for site in early_counts[-1] if all(early[site] == counts[site] for early in early_counts)]
    return WebHabits(counts, early_sites)


def _list_interrupted(probe: Probe, actors: Actors) -> list[OwnedEffect]:
    """Return the first effect of each of the request's operations that began and never ended."""
    unended: dict[tuple[str, int], OwnedEffect] = {}
    for position, operation in enumerate(probe.operations):
        key = (operation.process, operation.number)
        actor = actors.identify(position)
        if operation.has_ended:
            unended.pop(key, None)
        elif actor.party.is_request and not _is_cache(operation):
            unended[key] = OwnedEffect(actor.owner, operation.effects[0])
    return list(unended.values())


def _count_started(probe: Probe, tasks: Mapping[str, str]) -> Counter[str]:
    """Count, by name, those of the tasks that have started."""
    started = {event.task for event in probe.new_events if event.kind == Kind.STARTED}
    return Counter(name for task, name in tasks.items() if task in started)


def _select_run_operations(probe: Probe, run: Delivery) -> list[Operation]:
    """Return the operations of one attempt of a task."""
    operations = [operation for operation in probe.operations if operation.task == run.task]
    # No earlier attempt is missing here, since each has at least published its retry.
    run_ids = list(dict.fromkeys(operation.run for operation in operations))
    attempt_ids = run_ids[run.attempt - 1 : run.attempt]
    return [operation for operation in operations if operation.run in attempt_ids]


def _pair_starts_with_ends(records: Sequence[Operation]) -> Iterator[_CompletedOperation]:
    """Pair the start of each operation with its end. One that changed nothing is counted, but not yielded."""
    starts = [record for record in records if record.effects and not record.has_ended]
    ends = {(record.process, record.number): record for record in records if record.effects and record.has_ended}
    occurrences = Counter[str]()
    for start in starts:
        site = start.effects[0].site
        occurrences[site] += 1
        if end := ends.get((start.process, start.number)):
            yield _CompletedOperation(start, end, occurrences[site])


def _list_first_and_last_indexes(sites: Sequence[str]) -> list[int]:
    """Return where each site occurs first and last: `a a a b` gives 0, 2 and 3."""
    last_indexes = {site: index for index, site in enumerate(sites)}
    first_indexes = [sites.index(site) for site in last_indexes]
    return sorted({*first_indexes, *last_indexes.values()})


def _select_outside_tasks(probe: Probe) -> list[Operation]:
    return [operation for operation in probe.operations if not operation.task]


def _list_effects(operations: Iterable[Operation]) -> list[Effect]:
    return [effect for operation in operations for effect in operation.effects]


def _list_publications(operations: Iterable[Operation]) -> list[Effect]:
    """Return the publications of tasks that these operations completed."""
    effects = _list_effects(operation for operation in operations if operation.has_ended)
    return [effect for effect in effects if effect.kind is EffectKind.PUBLISH]


def _count_runs(probe: Probe, tasks: Collection[str]) -> Counter[str]:
    return Counter(event.name for event in probe.new_events if event.kind == Kind.STARTED and event.task in tasks)


def _sets_key(operation: Operation) -> bool:
    return all(effect.kind is EffectKind.REDIS and "SET" in effect.target.split()[0] for effect in operation.effects)


def _is_cache(operation: Operation) -> bool:
    """Return whether an operation has no effect other than writes to a cache."""
    return all(effect.action is Action.CACHE for effect in operation.effects)
