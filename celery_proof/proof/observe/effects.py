"""Wait for the effects that a request may still get, and learn whether other tasks or processes finish its work."""

import math
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from functools import cache

from celery_accounting.effects.record import Effect, Operation
from celery_accounting.event import Event, Kind
from celery_accounting.faults import ClockEvent
from celery_proof.processes.services import list_beat_processes
from celery_proof.proof.compare.actors import Party
from celery_proof.proof.compare.content import mentions_new_failure
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.compare.row_creators import was_forestalled
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.gaps import GapFinder
from celery_proof.proof.model.evidence import NO_CRASH, Crash, Observation
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import Deviation, EffectDifference, NextEffect, has_missing
from celery_proof.proof.model.recording import list_effects, list_publications, select_outside_tasks
from celery_proof.proof.observe.leftovers import Leftovers
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from experimento.journal.deliveries import Deliveries, Delivery, DeliveryState, is_final, is_final_failure
from experimento.journal.tasks import SECOND
from experimento.system.reading import System

_QUIET = 0.3  # seconds without an event after which no further task is expected


class EffectWatcher:
    """Follows the effects of each request, once the baselines are known."""

    def __init__(self, system: System, usual: UsualRequest, usual_probe: Probe) -> None:
        """`usual_probe` followed the last baseline."""
        app = system.tables.app
        self.usual = usual
        self.usual_probe = usual_probe
        self.gaps = GapFinder(usual)
        self._deadline = system.tables.require.deadline
        self._longest = app.longest if app else 0.0
        self._journals = system.journals
        self._is_periodic = bool(system.tables.put.every)
        self._later_tasks: set[str] = set()  # the ids of the tasks of the requests that were sent after a crash
        self._answered_rows: set[str] = set()  # the rows that the compared requests added, if they got a response
        self.leftovers = Leftovers(usual)
        # A request's tasks may do another request's work. What a periodic task leaves is done by its own next tick.
        self.may_share_work = usual.patterns.has_anonymous_task and not self._is_periodic
        self.has_sweeper = False  # something in the background was seen to do a request's work
        self.has_standby_relay = False  # something in the background publishes what a failed view did not

    def list_failures(self, probe: Probe) -> list[Event]:
        """Return the final failures of a request's tasks, even if it has had no response."""
        failures = [event for event in probe.new_events if is_final_failure(event)]
        tasks = self._select_request(probe, with_relayed=True).actors.tasks if failures else {}
        return [event for event in failures if event.task in tasks]

    @property
    def expects_relay(self) -> bool:
        """Whether a task of the request may be published by something other than its view or its other tasks."""
        is_always_relayed = bool(self.usual_probe.late_tasks) or not list_publications(self.usual.last.web_operations)
        return self.has_sweeper or self.has_standby_relay or is_always_relayed

    def observe(self, probe: Probe, *, with_relayed: bool) -> Observation:
        """Return what a probe has read, as evidence.

        `with_relayed` includes every new task that is named like one of the request's, since a relay may publish it.
        """
        return self._learn_from(probe, with_relayed=with_relayed).observation

    def list_taken_over(self, probe: Probe) -> set[str]:
        """Return the names of a request's tasks whose work other tasks did, or may have done."""
        # A request without a response has no id, so even its own tasks can only be presumed.
        return self._learn_from(probe, with_relayed=not probe.id).share.taken_over

    def list_differences(self, probe: Probe, crash: Crash, deviation: Deviation) -> list[EffectDifference]:
        differences = self._select_request(probe, with_relayed=False).compare(crash)
        return [difference for difference in differences if difference.deviation is deviation]

    def was_forestalled(self, probe: Probe, effect: NextEffect) -> bool:
        """Return whether a request ended as usual without a write, since another of its parts had added that row."""
        request = self._select_request(probe, with_relayed=False)
        is_forestalled = was_forestalled(effect.site, self.usual.reference.recordings, request.recording)
        return is_forestalled and not request.compare(NO_CRASH)

    def list_expiring_keys(self, probe: Probe) -> list[ClockEvent]:
        """Return the keys in Redis that a request has given an expiry so far."""
        actors = self._select_request(probe, with_relayed=False).actors
        keys = []
        for position, operation in enumerate(probe.operations):
            if operation.has_ended and actors.identify(position).party.is_request:
                set_at = operation.time / SECOND
                keys += [effect.describe_expiry(set_at, operation.task) for effect in operation.effects if effect.key]
        return keys

    def has_overlap(self, probe: Probe) -> bool:
        """Return whether the web server served another client during a request, so that their effects are mixed."""
        return self._select_request(probe, with_relayed=False).actors.has_overlap

    def has_other_client(self, probe: Probe) -> bool:
        """Return whether a probe has seen the view serve another client, or more tasks than its request explains."""
        actors = self._select_request(probe, with_relayed=False).actors
        parties = {actors.identify(position).party for position in range(len(probe.operations))}
        has_extra_tasks = not probe.was_crashed and self.count_namesakes(probe) - self.usual.runs
        return Party.CLIENT in parties or bool(has_extra_tasks)

    def count_namesakes(self, probe: Probe) -> Counter[str]:
        """Count the new tasks that are named like the request's, apart from the periodic ones."""
        periodic = self._list_periodic_tasks(probe)
        names = {event.task: event.name for event in probe.new_events if event.task not in periodic}
        return Counter(name for name in names.values() if name in self.usual.recorded_tasks)

    def note_later_request(self, probe: Probe) -> None:
        """Keep the tasks of a request from being taken for those of the crashed request before it."""
        self._later_tasks.update(probe.own_tasks)

    def wait_for_relay(self, probe: Probe, crash: Crash, seconds: float = math.inf) -> bool:
        """Return whether another process produces the missing effects within `seconds`, and by the deadline."""
        return self.wait_for_work(probe, lambda request: not has_missing(request.compare(crash)), seconds)

    def wait_for_work(
        self, probe: Probe, is_done: Callable[[ObservedRequest], bool], seconds: float = math.inf
    ) -> bool:
        """Return whether a request, with what others do for it, is done within `seconds` and by the deadline.

        The wait also ends if a sweeper hands the work back to the next tick.
        """

        def has_ended() -> bool:
            return is_done(self._learn_from(probe, with_relayed=True)) or self.awaits_tick(probe)

        return probe.wait(_reuse_until_news(probe, has_ended), min(seconds, self._deadline), is_relay=True)

    def awaits_tick(self, probe: Probe) -> bool:
        """Return whether a sweeper has made a periodic task's row due again, and nothing has taken it since."""
        return self._is_periodic and self._learn_from(probe, with_relayed=False).share.is_released_by_sweeper

    def wait_for_helpers(self, probe: Probe) -> None:
        """Give other tasks time to finish the work that they took from a request without a crash."""
        if self.may_share_work and has_missing(self._learn_from(probe, with_relayed=False).compare(NO_CRASH)):
            self.wait_for_relay(probe, NO_CRASH)

    def wait_for_tasks(self, probe: Probe, crash: Crash = NO_CRASH) -> bool:
        """Wait until the unlinked tasks that work for a request have ended, and return whether they have.

        The wait ends once none of them has run for as long as the deadline, and at the latest after `[app] longest`.
        """

        def list_awaited() -> set[str]:
            request = self._learn_from(probe, with_relayed=True)
            helpers = request.actors.list_tasks_of(request.share.helpers)
            return {*request.actors.tasks, *helpers} - set(probe.own_tasks)

        tasks = _UnlinkedTasks(probe, list_awaited, crash)
        probe.wait(
            lambda: tasks.have_ended() or tasks.idle_seconds > self._deadline, max(self._deadline, self._longest)
        )
        return tasks.have_ended()

    def wait_for_copies(self, probe: Probe) -> None:
        """Wait until each message of a request has ended. The journal lacks the copies that kombu sent again."""

        def have_all_ended() -> bool:
            actors = self._select_request(probe, with_relayed=False).actors
            operations = [
                record for index, record in enumerate(probe.operations) if actors.identify(index).party.is_request
            ]
            publications = list_publications(record for record in operations if record.run)
            ends = [event for event in probe.new_events if is_final(event) or event.kind == Kind.RETRIED]
            unended = Counter(effect.target for effect in publications)
            unended -= Counter(event.name for event in ends if event.task in actors.tasks)
            unended -= Counter(event.name for event in probe.postponed_events if event.kind == Kind.RECEIVED)
            return unended.keys().isdisjoint(self.usual.recorded_tasks)

        probe.wait(_reuse_until_news(probe, have_all_ended))

    def has_swept(self, probe: Probe) -> bool:
        """Return whether work in the background has advanced some row as usual, released it or marked it as failed."""
        patterns = self.usual.patterns
        usual_effects = [effect for _owner, effect in self.usual.last.recording.effects]

        def marks_failure(effect: Effect) -> bool:
            updated_tables = {row.table for row in effect.changes or () if row.before and row.after}
            return not updated_tables.isdisjoint(patterns.row_owners) and mentions_new_failure(effect, usual_effects)

        effects = self.list_background_effects(probe)
        if any(patterns.is_release(change) for effect in effects for change in effect.changes or ()):
            return True
        return any(patterns.is_progress(effect) or marks_failure(effect) for effect in effects)

    def list_background_effects(self, probe: Probe) -> list[Effect]:
        """Return the effects of periodic tasks, and of anything else but the request's view and tasks."""
        periodic = self._list_periodic_tasks(probe)
        return [
            effect
            for operation in probe.operations
            if operation.task in periodic or not (operation.name in self.usual.runs or operation.is_marked)
            for effect in operation.effects
            if effect.site not in self.usual.web_sites
        ]

    def has_relayed(self, probe: Probe) -> bool:
        """Return whether anything but the web server or a task has published one of the request's tasks."""
        events = [event for event in probe.new_events if event.name in self.usual.recorded_tasks]
        ids = {event.task for event in events}
        first_tasks = {event.task for event in events if event.kind == Kind.RECEIVED and event.parent not in ids}
        published_by_web = [
            effect
            for operation in select_outside_tasks(probe.operations)
            for effect in list_publications([operation])[:1]  # kombu's repeats have the same id
            if effect.target in self.usual.recorded_tasks and effect.site in self.usual.web_sites
        ]
        return len(first_tasks) > len(published_by_web)

    def _select_request(self, probe: Probe, *, with_relayed: bool) -> ObservedRequest:
        later_tasks = frozenset(event.task for event in probe.new_events) & self._later_tasks
        observation = replace(probe.observe(), later_tasks=later_tasks)
        if with_relayed and (self.expects_relay or not observation.is_marked):
            observation = replace(observation, includes_relayed=True, beats=list_beat_processes(self._journals))
        return ObservedRequest(self.usual, observation)

    def _list_periodic_tasks(self, probe: Probe) -> set[str]:
        beats = list_beat_processes(self._journals)
        return {event.task for event in probe.new_events if event.process in beats}

    def _learn_from(self, probe: Probe, *, with_relayed: bool) -> ObservedRequest:
        """Return a request's part of what a probe has read, and learn from it how the application shares work."""
        request = self._select_request(probe, with_relayed=with_relayed)
        if probe.id:
            self._answered_rows |= request.share.rows
        has_taken_leftovers = self._is_periodic and bool(request.earlier_rows)  # its next tick would have too
        self.may_share_work |= request.share.is_mixed and not has_taken_leftovers
        self.has_sweeper |= not request.share.swept_rows.isdisjoint(self._answered_rows)
        return request


class _UnlinkedTasks:
    """Watches the new tasks that work for a request, although its probe has not linked them to it.

    A sweeper's copy of the crashed task may die with the same worker. It never ends, so it is not waited for.
    """

    def __init__(self, probe: Probe, list_ids: Callable[[], Collection[str]], crash: Crash) -> None:
        self._probe = probe
        self._crash = crash
        self._list_ids = _reuse_until_news(probe, list_ids)
        self._event_count: int | None = None
        self._changed_at = 0.0
        self._running_at = time.monotonic()

    @property
    def idle_seconds(self) -> float:
        """The seconds since one of them was last seen running, or else since the watch began."""
        return time.monotonic() - self._running_at

    def have_ended(self) -> bool:
        quiet = CONFIRMATION if self._probe.has_open_run(self._list_ids(), self._crash) else _QUIET
        return not self._list_open() and time.monotonic() - self._changed_at > quiet

    def _list_open(self) -> list[Delivery]:
        """Return each task's latest delivery if it has not ended. Also note the time of any activity."""
        ids = self._list_ids()
        events = [event for event in self._probe.new_events if event.task in ids]
        if len(events) != self._event_count:
            self._event_count = len(events)
            self._changed_at = time.monotonic()
        events.sort(key=lambda event: int(event.time))
        latest = {delivery.task: delivery for delivery in Deliveries(events)}
        unended = [delivery for delivery in latest.values() if delivery.end is None]
        open_deliveries = self._probe.drop_interrupted(unended, self._crash)
        if any(delivery.state is DeliveryState.RUNNING for delivery in open_deliveries):
            self._running_at = time.monotonic()
        return open_deliveries


def suggests_relay(operations: Iterable[Operation]) -> bool:
    """Return whether a request wrote to something that is named like an outbox."""
    return any(Guess.OUTBOX.fits(effect.target) for effect in list_effects(operations))


def _reuse_until_news[T](probe: Probe, compute: Callable[[], T]) -> Callable[[], T]:
    """Return a function that calls `compute` again only if the probe has read something since. Most polls have not."""
    compute_once = cache(lambda _records: compute())
    return lambda: compute_once(len(probe.operations) + len(probe.new_events))
