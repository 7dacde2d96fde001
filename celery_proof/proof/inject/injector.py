"""What the errors of tasks and of the web server have in common: check the injection, and collect the evidence."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import cast

from celery_accounting.effects.record import Operation
from celery_accounting.faults import SUCCESSORS, Fault, FaultEvent, FaultEventKind
from celery_proof.processes.services import find_services
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.inject.crasher import CrashContext, Crasher, CrashRequest, NotInjectable
from celery_proof.proof.model.evidence import Crash, Evidence
from celery_proof.proof.model.points import CrashPoint, Doubt, NextEffect, has_missing
from celery_proof.proof.model.recording import list_effects
from celery_proof.proof.model.row import CrashRow
from celery_proof.proof.observe.effects import EffectWatcher
from celery_proof.proof.observe.follower import Follower
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from celery_proof.proof.observe.sending import Missed
from comun.i18n.language import N_, _
from experimento.causes.model import Fact
from experimento.journal.worker_records import read_beats

_OTHER_CLIENTS = N_(
    "hay otros clientes, y sus tareas no se distinguen de las de esta petición. Detenga ese tráfico y repita la prueba"
)


class ErrorInjector(Crasher):
    """The base of the faults that make one effect fail."""

    def __init__(self, context: CrashContext) -> None:
        super().__init__(context)
        self._watcher = cast("EffectWatcher", context.follower.watcher)  # these faults are planned from its effects

    def plan_follow_up(self, evidence: Evidence) -> CrashPoint | None:
        """If nothing tries a line again, failing it always would only repeat the same row."""
        if evidence.point.is_permanent or not evidence.count_in_log(FaultEventKind.PASSED):
            return None
        return replace(evidence.point, is_permanent=True)

    def _check_injected(self, point: CrashPoint, log: list[FaultEvent]) -> None:
        """Raise NotInjectable or Missed unless the agent made the effect fail."""
        kinds = {event.kind for event in log}
        if FaultEventKind.INJECTED in kinds:
            return
        if FaultEventKind.UNSUPPORTED not in kinds:
            raise Missed(_("la petición no llegó a este efecto"))
        if point.fault is Fault.ANSWER_LOST:  # SQLite, for example, has no answer to lose
            raise NotInjectable(None)
        line = f"`{cast('NextEffect', point.effect).where}`"
        old_client = next(event.detail for event in log if event.kind is FaultEventKind.UNSUPPORTED)
        if old_client:
            line = _("{line} (usa {client}, y hace falta la versión 4 o posterior)", line=line, client=old_client)
        raise NotInjectable(Fact.of("uninjectable", lines=line))

    def _check_alone(self, point: CrashPoint, probe: Probe) -> None:
        """Raise Missed if only time links a request with its tasks, as behind a relay, and another client is active."""
        if self._is_linked_by_time(point) and self._watcher.has_other_client(probe):
            raise Missed(_(_OTHER_CLIENTS))

    def _is_linked_by_time(self, point: CrashPoint) -> bool:
        request_id = self._system.tables.request.id
        lacks_id = point.trial.hits_web or (request_id and request_id.task) or self._watcher.usual_probe.siblings
        return self._watcher.expects_relay and bool(lacks_id)

    @cached_property
    def _has_steady_traffic(self) -> bool:
        """Whether the request's tasks are published while the proof sends nothing."""
        with self._follower.make_probe() as idle:
            idle.follow(CONFIRMATION)
            return bool(self._watcher.count_namesakes(idle))

    def _crash_with_retries(self, point: CrashPoint, crash_request: CrashRequest) -> Evidence:
        if self._is_linked_by_time(point) and self._has_steady_traffic:
            return Evidence(Crash(point), why=_(_OTHER_CLIENTS))
        return super()._crash_with_retries(point, crash_request)

    def _request_fault(self, task: str, point: CrashPoint) -> str:
        # The agents need the usual delay of each scheduled task, so that none passes for a retry.
        self._control.request(SUCCESSORS, **self._follower.postponed.usual_delays)
        return self._control.request_fault(task, point, self._watcher.usual.list_polling_tasks())

    def _collect_evidence(self, point: CrashPoint, probe: Probe, log: list[FaultEvent], failure: str) -> Evidence:
        """Return what a request has done so far about its error."""
        attempts = {(event.process, event.number) for event in log if event.kind is FaultEventKind.INJECTED}
        calls = (*probe.operations, *probe.reads)
        probe.failed_runs = {record.run for record in calls if (record.process, record.number) in attempts}
        observation = self._watcher.observe(probe, with_relayed=self._watcher.expects_relay)
        return Evidence(Crash(point, has_begun=True), probe.id, observation=observation, fault_log=log, failure=failure)

    def _wait_for_relay(self, probe: Probe, evidence: Evidence) -> None:
        """Give a known relay or sweeper time to do what is missing, if there is anything for it to find."""
        analysis = self._follower.analyze(evidence)
        is_view = evidence.point.trial.hits_web
        has_stored = bool(analysis.handling.left or analysis.handling.records)
        has_relay = self._watcher.expects_relay if is_view else self._follower.has_relay and not analysis.own_missing
        may_be_relayed = has_stored and has_relay
        may_be_swept = self._watcher.has_sweeper and (has_stored or not is_view)

        def is_done(request: ObservedRequest) -> bool:
            """The line that usually saves `sent` has saved `failed`. That write is still missing."""
            return not self._follower.analyze(replace(evidence, observation=request.observation)).missing

        if analysis.missing and (may_be_relayed or may_be_swept):
            self._watcher.wait_for_work(probe, is_done)
            self._watcher.wait_for_tasks(probe)


def find_swept_errors(
    follower: Follower, observer: Probe, rows: Sequence[CrashRow], trials: Mapping[CrashPoint, Evidence]
) -> list[CrashPoint] | None:
    """Return the errors whose work a process took up after they were judged; None if no such process appeared.

    All the errors share one wait, which is skipped if the application has neither beat nor a further service.
    """
    watcher = cast("EffectWatcher", follower.watcher)
    unfinished = [row for row in rows if row.error and _is_unfinished(row)]
    if watcher.has_sweeper or not unfinished or rows[-1].breaks_later_requests:
        return None

    def has_acted() -> bool:
        return watcher.has_swept(observer) or (not watcher.expects_relay and watcher.has_relayed(observer))

    has_background = has_background_process(follower)
    due_at = unfinished[-1].sent_at + unfinished[-1].seconds + follower.system.tables.require.deadline
    if not observer.wait(has_acted, due_at - time.time() if has_background else 0.0, is_relay=True):
        return None
    observer.follow(due_at - time.time(), is_relay=True)  # let it finish the other requests too
    swept = [row.point for row in rows if row.error and row.effects and _was_resumed(trials[row.point], observer)]
    watcher.has_standby_relay = True
    watcher.has_sweeper = not all(point.trial.hits_web for point in swept)
    return swept


def has_background_process(follower: Follower) -> bool:
    """Return whether the application has beat, or a service other than its web server.

    A beat without the agent leaves no record. So a task that is scheduled within the deadline counts too.
    """
    system = follower.system
    own_tasks = follower.usual.runs if follower.usual else ()
    schedule = [entry for worker in follower.list_workers() for entry in worker.intervals.items()]
    intervals = [interval for task, interval in schedule if interval and task not in own_tasks]
    if any(interval <= system.tables.require.deadline for interval in intervals):
        return True
    services = {service.process.name for service in find_services(system)}
    return bool(read_beats(system.journals) or services - {follower.web})


def _is_unfinished(row: CrashRow) -> bool:
    """Work that waits behind a `claimed_at` is undecided, and that is just what a sweeper looks for."""
    return has_missing(row.effects) or any(effect.doubt is Doubt.LEASE for effect in row.effects)


def _was_resumed(evidence: Evidence, observer: Probe) -> bool:
    """Return whether a trial's rows changed again later. Without rows, it may have been so."""
    observation = evidence.rerun or evidence.observation
    judged = observation.operations if observation else ()
    judged_at = max((operation.time for operation in judged), default=0)
    later = [operation for operation in observer.operations if operation.time > judged_at]
    rows = _list_rows(judged)
    return not rows or not rows.isdisjoint(_list_rows(later))


def _list_rows(operations: Sequence[Operation]) -> set[str]:
    return {change.row for effect in list_effects(operations) for change in effect.changes or ()}
