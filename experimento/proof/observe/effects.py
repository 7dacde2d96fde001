"""Collect a crashed request's effects, wait for those that may still come, and compare them with the baselines'."""

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from functools import cache
from typing import TypeVar

from celery_accounting.effects.record import Action, Effect, EffectKind, Operation
from celery_accounting.event import Event, Kind
from experimento.journal.deliveries import Deliveries, Delivery, DeliveryState, is_final, is_final_failure
from experimento.journal.worker_records import read_beats
from experimento.proof.compare.actors import Actors, Party
from experimento.proof.compare.comparison import Reference
from experimento.proof.compare.patterns import Patterns
from experimento.proof.compare.sharing import Act, Attribution, Share
from experimento.proof.gaps import GapFinder
from experimento.proof.judge.crash_outcome import NO_CRASH, Crash
from experimento.proof.judge.handling import Compare
from experimento.proof.model.points import Deviation, Doubt, EffectDifference, RequestEffect
from experimento.proof.model.recording import (
    WEB,
    OwnedEffect,
    Recording,
    is_cache,
    list_effects,
    list_publications,
    select_outside_tasks,
)
from experimento.proof.observe.baselines import Baseline, count_started, learn_web_habits
from experimento.proof.observe.probe import Probe
from experimento.system.reading import System

_QUIET = 0.3  # seconds without an event after which no further task is expected
_T = TypeVar("_T")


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
        self.gaps = GapFinder(self._baseline, self._reference)
        self._web_sites = {site for baseline in baselines for site in baseline.web_sites}
        self._usual_runs = _count_runs(self._baseline.probe, self._baseline.probe.own_tasks)
        self._journals = system.journals
        self._web_habits = learn_web_habits(baselines)
        self._patterns = Patterns(recordings)
        self._later_tasks: set[str] = set()  # the ids of the tasks of the requests that were sent after a crash
        self._answered_rows: set[str] = set()  # the rows that the compared requests added, if they got a response
        self.may_share_work = self._patterns.has_anonymous_task  # a request's tasks may do another request's work
        self.has_sweeper = False  # something in the background was seen to do a request's work
        self.has_standby_relay = False  # something in the background publishes what a failed view did not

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
        early = list_publications(operation for operation in probe.operations if operation.uncommitted)
        active_tasks = {operation.name for operation in probe.operations if operation.has_ended and operation.effects}
        idle_tasks = {site.owner for site in self._reference.effects} - active_tasks
        return next((effect.target for effect in early if effect.target in idle_tasks), "")

    def list_failures(self, probe: Probe) -> list[Event]:
        """Return the final failures of a request's tasks, even if it has had no response."""
        failures = [event for event in probe.new_events if is_final_failure(event)]
        tasks = self._identify_actors(probe, with_relayed=True).tasks if failures else {}
        return [event for event in failures if event.task in tasks]

    @property
    def baselines(self) -> Sequence[Recording]:
        return self._reference.recordings

    def list_polling_tasks(self) -> list[str]:
        """Return the names of the tasks that publish themselves again even without an error."""
        effects = [owned for recording in self.baselines for owned in recording.effects]
        return sorted(
            {owner for owner, effect in effects if (effect.kind, effect.target) == (EffectKind.PUBLISH, owner)}
        )

    @property
    def expects_relay(self) -> bool:
        """Whether a task of the request may be published by something other than its view or its other tasks."""
        usual = self._baseline.probe
        is_always_relayed = bool(usual.late_tasks) or not list_publications(self._baseline.web_operations)
        return self.has_sweeper or self.has_standby_relay or is_always_relayed

    @property
    def usual_request(self) -> Probe:
        return self._baseline.probe

    def list_hanging_calls(self) -> list[RequestEffect]:
        """Return the calls without a timeout, in tasks without a time limit."""
        probe = self._baseline.probe
        tasks = probe.own_tasks
        calls = []
        for operation in probe.operations:
            if operation.task in tasks and not operation.has_ended:
                calls += [OwnedEffect(operation.name, effect) for effect in operation.effects if effect.can_hang]
        return self.describe_effects(calls)

    def is_web_effect(self, effect: Effect) -> bool:
        """Return whether the web server has this effect equally often in every request."""
        return effect.site in self._web_sites and self._reference.is_stable(WEB, effect.site)

    def compare(self, probe: Probe, crash: Crash, *, with_relayed: bool = False) -> list[EffectDifference]:
        """Return how a request's effects differ from those of the request without a crash.

        `with_relayed` includes every new task that is named like one of the request's, since a relay may publish it.
        """
        recording, compare = self.prepare_comparison(probe, crash, with_relayed=with_relayed)
        return compare(recording)

    def prepare_comparison(self, probe: Probe, crash: Crash, *, with_relayed: bool) -> tuple[Recording, Compare]:
        """Return what a request has done, and a function that compares that, or a part of it, with the baselines."""
        actors = self._identify_actors(probe, with_relayed=with_relayed)
        share = self._find_share(probe, actors)
        disrupted = self._find_disrupted(probe, crash, actors.tasks) | share.taken_over

        def compare(recording: Recording) -> list[EffectDifference]:
            differences = self._reference.compare(recording, disrupted=disrupted)
            differences = [_explain_if_shared(difference, share) for difference in differences]
            return [replace(difference, task=self._name_owner(difference.task)) for difference in differences]

        return self._make_recording(probe, actors, share), compare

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

    def has_other_client(self, probe: Probe) -> bool:
        """Return whether a probe has seen the view serve another client, or more tasks than its request explains."""
        actors = self._identify_actors(probe, with_relayed=False)
        parties = {actors.identify(position).party for position in range(len(probe.operations))}
        has_extra_tasks = not probe.was_crashed and self.count_namesakes(probe) - self._usual_runs
        return Party.CLIENT in parties or bool(has_extra_tasks)

    def count_namesakes(self, probe: Probe) -> Counter[str]:
        """Count the new tasks that are named like the request's, apart from the periodic ones."""
        beats = self._list_beats()
        periodic = {event.task for event in probe.new_events if event.process in beats}
        names = {event.task: event.name for event in probe.new_events if event.task not in periodic}
        return Counter(name for name in names.values() if name in self._recorded_task_names)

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

    def wait_for_copies(self, probe: Probe) -> None:
        """Wait until each message of a request has ended. The journal lacks the copies that kombu sent again."""

        def have_all_ended() -> bool:
            actors = self._identify_actors(probe, with_relayed=False)
            operations = [
                record for index, record in enumerate(probe.operations) if actors.identify(index).party.is_request
            ]
            publications = list_publications(record for record in operations if record.run)
            ends = [event for event in probe.new_events if is_final(event) or event.kind == Kind.RETRIED]
            unended = Counter(effect.target for effect in publications)
            unended -= Counter(event.name for event in ends if event.task in actors.tasks)
            return unended.keys().isdisjoint(self._recorded_task_names)

        probe.wait(_reuse_until_news(probe, have_all_ended))

    def has_swept(self, probe: Probe) -> bool:
        """Return whether a periodic task or another process has done to some row what the request's tasks do."""
        beats = self._list_beats()
        periodic = {event.task for event in probe.new_events if event.process in beats}
        return any(
            effect.site not in self._web_sites and self._patterns.is_progress(effect)
            for operation in probe.operations
            if operation.task in periodic or not (operation.name in self._usual_runs or operation.is_marked)
            for effect in operation.effects
        )

    def has_relayed(self, probe: Probe) -> bool:
        """Return whether anything but the web server or a task has published one of the request's tasks."""
        events = [event for event in probe.new_events if event.name in self._recorded_task_names]
        ids = {event.task for event in events}
        first_tasks = {event.task for event in events if event.kind == Kind.RECEIVED and event.parent not in ids}
        published_by_web = [
            effect
            for operation in select_outside_tasks(probe.operations)
            for effect in list_publications([operation])[:1]  # kombu's repeats have the same id
            if effect.target in self._recorded_task_names and effect.site in self._web_sites
        ]
        return len(first_tasks) > len(published_by_web)

    def _identify_actors(self, probe: Probe, *, with_relayed: bool) -> Actors:
        actors = Actors(probe, self._web_habits, later_tasks=self._later_tasks)
        if with_relayed and (self.expects_relay or not actors.is_marked):
            actors.presume_namesakes(self._recorded_task_names, self._list_beats())
        return actors

    def _list_beats(self) -> set[str]:
        return {beat.process for beat in read_beats(self._journals)}

    def _find_share(self, probe: Probe, actors: Actors) -> Share:
        """Return a request's share of what a probe has read, and learn from it how the application shares work."""
        acts = [
            Act(
                actors.identify(position),
                effect,
                position >= probe.operations_before_crash,
                operation.run in probe.failed_runs,
            )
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
        task_counts = count_started(probe, actors.tasks) | replaced_runs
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


def suggests_relay(operations: Iterable[Operation]) -> bool:
    """Return whether a request wrote to something that is named like an outbox."""
    return any("outbox" in effect.target.lower() for effect in list_effects(operations))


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


def _list_interrupted(probe: Probe, actors: Actors) -> list[OwnedEffect]:
    """Return the first effect of each of the request's operations that began and never ended."""
    unended: dict[tuple[str, int], OwnedEffect] = {}
    for position, operation in enumerate(probe.operations):
        key = (operation.process, operation.number)
        actor = actors.identify(position)
        if operation.has_ended:
            unended.pop(key, None)
        elif actor.party.is_request and not is_cache(operation):
            unended[key] = OwnedEffect(actor.owner, operation.effects[0])
    return list(unended.values())


def _count_runs(probe: Probe, tasks: Collection[str]) -> Counter[str]:
    return Counter(event.name for event in probe.new_events if event.kind == Kind.STARTED and event.task in tasks)
