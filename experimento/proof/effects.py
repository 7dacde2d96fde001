"""Record the effects of the proof's requests, find the gaps between them, and compare a crashed request."""

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from celery_accounting.effects.record import Action, Effect, EffectKind, Operation
from celery_accounting.event import Kind
from experimento.causes.model import Trial
from experimento.journal.deliveries import Deliveries, Delivery, DeliveryState
from experimento.proof.comparison import RELAY, WEB, OwnedEffect, Recording, Reference
from experimento.proof.outcome import Crash
from experimento.proof.points import Deviation, EffectDifference, NextEffect, RequestEffect
from experimento.proof.probe import Probe
from experimento.system.reading import System

_QUIET = 0.3  # seconds without an event after which the tasks that have ended are taken to be all


class Baseline(NamedTuple):
    """A request without a crash, followed while the agent recorded."""

    probe: Probe
    web_processes: Collection[str]  # those of the web server, as journals call them

    @property
    def web_operations(self) -> list[Operation]:
        return [one for one in self.probe.operations if not one.task and one.process in self.web_processes]

    def count_siblings(self) -> Counter[str]:
        """Return the names of the tasks without the request's id that the web server has published, however late."""
        ended = (effect for one in self.web_operations if one.has_ended for effect in one.effects)
        published = Counter(effect.target for effect in ended if effect.kind is EffectKind.PUBLISH)
        firsts = {event.task: event.name for event in self.probe.events if not event.parent}
        with_id = Counter(firsts.values()) - Counter(event.name for event in self.probe.siblings)
        return Counter({name: n for name, n in (published - with_id).items() if name in firsts.values()})

    @property
    def has_late_effects(self) -> bool:
        """Whether the web server had an effect after its response."""
        late = self.probe.operations[self.probe.answered_operations :]
        return any(not one.task and one.process in self.web_processes for one in late)

    @property
    def recording(self) -> Recording:
        sites = {effect.site for one in self.web_operations for effect in one.effects}
        return _record(self.probe, self.probe.own_tasks, sites, len(self.probe.operations))


class EffectJudge:
    """The effects of the request without a crash, and the comparison of other requests with them."""

    def __init__(self, system: System, baselines: Sequence[Baseline], *, web: str, followed: Collection[str]) -> None:
        """`web` names the web server's `[[process]]`, and `followed` the tasks whose workers record."""
        self._baseline, self._web, self.followed = baselines[-1], web, followed
        app, self._deadline = system.tables.app, system.tables.require.deadline
        self._longest, ignored = (app.longest, app.ignore) if app else (0.0, ())
        self._reference = Reference([self._keep_followed(one.recording) for one in baselines], ignored)
        self._web_sites = {effect.site for one in baselines for each in one.web_operations for effect in each.effects}
        self._runs = _count_runs(self._baseline.probe, self._baseline.probe.own_tasks)

    @property
    def effect_count(self) -> int:
        """The number of effects of one request."""
        return self._baseline.recording.count_sites().total()

    def list_effects(self) -> list[RequestEffect]:
        """Return the effects of one request in order, without its writes to a cache."""
        effects = (
            RequestEffect(
                self._web if owner == WEB else owner,
                *(effect.kind, effect.target, effect.where, effect.site, self._reference.find_caller(effect)),
            )
            for owner, effect in self._baseline.recording.effects
            if effect.action is not Action.CACHE
        )
        return list(dict.fromkeys(effects))

    @property
    def has_early_publication(self) -> bool:
        """Whether a task may run before its data is committed, so that requests may fail without a crash."""
        return any(one.uncommitted for one in self._baseline.probe.operations)

    def is_web_effect(self, effect: Effect) -> bool:
        """Return whether the web server has this effect equally often in every request."""
        return effect.site in self._web_sites and self._reference.is_stable(WEB, effect.site)

    def list_task_gaps(self, run: Delivery) -> list[NextEffect]:
        """Return the effects before which one run of the request without a crash is to be crashed."""
        operations = [one for one in self._baseline.probe.operations if one.task == run.task]
        runs = list(dict.fromkeys(one.run for one in operations))  # an attempt that retries has its publication
        own = [one for one in operations if runs.index(one.run) == run.attempt - 1]
        events = self._baseline.probe.events
        has_canvas = any(event.kind == Kind.EXPECTS and event.task == run.task for event in events)

        def is_in_body(operation: Operation, earlier: Sequence[Operation]) -> bool:
            """Return whether an operation follows another in the task's body. Celery's canvas publications do not."""
            effect = operation.effects[0]
            return bool(earlier) and not (has_canvas and effect.kind is EffectKind.PUBLISH and not effect.stack)

        return self._list_gaps(run.name, own, is_in_body)

    def list_web_gaps(self) -> list[NextEffect]:
        """Return the effects before which the web server is to be crashed."""
        probe = self._baseline.probe

        def has_begun(operation: Operation, earlier: Sequence[Operation]) -> bool:
            is_after_response = probe.operations.index(operation) >= probe.answered_operations
            return not _is_cache(operation) and (is_after_response or not all(map(_is_cache, earlier)))

        return self._list_gaps(WEB, self._baseline.web_operations, has_begun)

    def _list_gaps(
        self, owner: str, lines: Sequence[Operation], is_gap: Callable[[Operation, Sequence[Operation]], bool]
    ) -> list[NextEffect]:
        """Return the effects to crash before. Of a call site that repeats, as in a loop, keep the first and last."""
        ends = {(one.process, one.number): one for one in lines if one.has_ended and one.effects}
        occurrences, by_site, done = Counter[str](), dict[str, list[NextEffect | None]](), list[Operation]()
        for start in (one for one in lines if not one.has_ended and one.effects):
            effect = start.effects[0]
            occurrences[effect.site] += 1
            end = ends.get((start.process, start.number))
            if end is None or not self._reference.is_stable(owner, end.effects[0].site):
                continue
            is_late = any(one.uncommitted and one.uncommitted.site == effect.site for one in done)
            caller = self._reference.find_caller(effect)
            numbers = (occurrences[effect.site], len(done) + 1)
            gap = NextEffect(effect.kind, effect.target, effect.where, effect.site, *numbers, is_late, caller)
            by_site.setdefault(effect.site, []).append(gap if is_gap(start, done) else None)
            done.append(end)
        gaps = {gap for own in by_site.values() for gap in (own[0], own[-1]) if gap}
        return sorted(gaps, key=lambda gap: gap.number)

    def has_recorded_up_to(self, probe: Probe, gap: NextEffect) -> bool:
        """Return whether a paused web request recorded every effect before a gap. A late agent misses early ones."""
        expected = [one for one in self._baseline.web_operations if one.has_ended and one.effects]
        sites = [one.effects[0].site for one in expected if self._reference.is_stable(WEB, one.effects[0].site)]
        seen = {effect.site for one in probe.operations if not one.task for effect in one.effects}
        return seen.issuperset(sites[: gap.number - 1])

    def compare(self, probe: Probe, crash: Crash, *, adopts: bool = False) -> list[EffectDifference]:
        """Return how a request's effects differ from those of the request without a crash.

        With `adopts`, any new task named like one of the request's tasks counts too, since a relay may publish it.
        """
        tasks = self._select_tasks(probe, adopts=adopts)
        unbegun = [crash.point.task] if crash.task and crash.point.step.is_in_pool and not crash.has_begun else []
        exposed = set(_count_runs(probe, tasks) - self._runs - Counter(unbegun))
        if crash.point.trial is Trial.WEB_KILL:
            exposed.add(WEB)
        elif crash.has_begun and not crash.has_returned:
            exposed.add(crash.point.task)
        differences = self._reference.compare(self.record(probe, adopts=adopts), exposed=exposed)
        return [replace(one, task=self._web) if one.task == WEB else one for one in differences]

    def has_repeated_run(self, probe: Probe) -> bool:
        """Return whether a task, perhaps published by a relay, ran more often than without a crash."""
        return bool(_count_runs(probe, self._select_tasks(probe, adopts=True)) - self._runs)

    def record(self, probe: Probe, *, adopts: bool) -> Recording:
        """Return what a request has done so far."""
        tasks = self._select_tasks(probe, adopts=adopts)
        return self._keep_followed(_record(probe, tasks, self._web_sites, probe.crashed_operations))

    def wait_for_relay(self, probe: Probe, crash: Crash) -> None:
        """Wait until another process has produced the missing effects, or until the deadline."""
        probe.wait(lambda: not has_missing(self.compare(probe, crash, adopts=True)), self._deadline, is_relay=True)

    def wait_for_tasks(self, probe: Probe) -> bool:
        """Wait until the new tasks with the request's names have ended, and return whether they have.

        The probe's own tasks are left out: it has waited for them, and knows which of them a crash has ended.
        """
        began, count, changed_at = time.monotonic(), -1, 0.0

        def list_open() -> list[Delivery]:
            nonlocal count, changed_at
            own = probe.own_tasks
            events = [one for one in probe.new_events if one.name in self.followed and one.task not in own]
            if len(events) != count:
                count, changed_at = len(events), time.monotonic()
            latest = {one.task: one for one in Deliveries(sorted(events, key=lambda event: int(event.time)))}
            return [delivery for delivery in latest.values() if delivery.end is None]

        while not probe.wait(lambda: not list_open() and time.monotonic() - changed_at > _QUIET, self._deadline):
            is_running = any(delivery.state is DeliveryState.RUNNING for delivery in list_open())
            if not is_running or time.monotonic() - began > self._longest:
                return False
        return True

    def has_relayed(self, probe: Probe) -> bool:
        """Return whether anything but the web server or a task has published one of the request's tasks."""
        events = [event for event in probe.new_events if event.name in self.followed]
        ids = {event.task for event in events}
        firsts = {event.task for event in events if event.kind == Kind.RECEIVED and event.parent not in ids}
        own = [
            effect
            for one in probe.operations
            for effect in (one.effects if one.has_ended and not one.task else ())
            if effect.kind is EffectKind.PUBLISH and effect.target in self.followed and effect.site in self._web_sites
        ]
        return len(firsts) > len(own)

    def _select_tasks(self, probe: Probe, *, adopts: bool) -> dict[str, str]:
        adopted = {event.task: event.name for event in probe.new_events if adopts and event.name in self.followed}
        return adopted | probe.own_tasks

    def _keep_followed(self, recording: Recording) -> Recording:
        return recording._replace(tasks={name: n for name, n in recording.tasks.items() if name in self.followed})


def has_missing(differences: Iterable[EffectDifference]) -> bool:
    return any(one.deviation is Deviation.MISSING for one in differences)


def suggests_relay(operations: Iterable[Operation]) -> bool:
    """Return whether a request wrote to something that is named like an outbox."""
    return any("outbox" in effect.target.lower() for one in operations for effect in one.effects)


def _record(probe: Probe, tasks: dict[str, str], web_sites: Collection[str], crashed: int) -> Recording:
    """Select a request's effects. `tasks` has its tasks' names by id. From line `crashed` on, a relay may work."""
    effects, begun = [], dict[tuple[str, int], OwnedEffect]()
    for index, operation in enumerate(probe.operations):
        is_web = not operation.task and any(effect.site in web_sites for effect in operation.effects)
        owner = tasks.get(operation.task) or (WEB if is_web else RELAY if index >= crashed else None)
        key = (operation.process, operation.number)
        if operation.has_ended:
            begun.pop(key, None)
            effects += [OwnedEffect(owner, effect) for effect in operation.effects if owner is not None]
        elif owner not in (None, RELAY) and operation.effects and not _is_cache(operation):
            begun[key] = OwnedEffect(str(owner), operation.effects[0])
    started = {event.task for event in probe.new_events if event.kind == Kind.STARTED}
    return Recording(effects, Counter(name for task, name in tasks.items() if task in started), list(begun.values()))


def _count_runs(probe: Probe, tasks: Collection[str]) -> Counter[str]:
    return Counter(event.name for event in probe.new_events if event.kind == Kind.STARTED and event.task in tasks)


def _is_cache(operation: Operation) -> bool:
    return all(effect.action is Action.CACHE for effect in operation.effects)
