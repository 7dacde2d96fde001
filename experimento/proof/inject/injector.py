"""What the errors of tasks and of the web server have in common: collect the evidence, and build the row."""

import time
from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property
from typing import cast

from celery_accounting.effects.record import Operation
from celery_accounting.faults import MAX_ATTEMPTS, Fault, FaultEvent, FaultEventKind
from comun.i18n.language import N_, _
from experimento.causes.findings import to_document
from experimento.causes.model import Fact
from experimento.journal.worker_records import read_beats
from experimento.processes.services import find_services
from experimento.proof.inject.crasher import CrashContext, Crasher, CrashRequest, NotInjectable
from experimento.proof.judge.crash_outcome import Crash
from experimento.proof.judge.error_policy import (
    ErrorEvidence,
    choose_row_outcome,
    explain_error,
    judge_error,
    select_shown_effects,
)
from experimento.proof.judge.handling import UsualWork, list_effects_after_error
from experimento.proof.model.points import CrashOutcome, CrashPoint, CrashRow, ErrorOutcome, ErrorResult, NextEffect
from experimento.proof.model.recording import WEB, Site, list_effects
from experimento.proof.observe.effects import EffectJudge, has_missing
from experimento.proof.observe.probe import CONFIRMATION, Probe
from experimento.proof.observe.sending import Missed

_OTHER_CLIENTS = N_(
    "hay otros clientes, y sus tareas no se distinguen de las de esta petición. Detenga ese tráfico y repita la prueba"
)


class ErrorInjector(Crasher):
    """The base of the faults that make one effect fail."""

    def __init__(self, context: CrashContext) -> None:
        super().__init__(context)
        self._judge = cast("EffectJudge", context.follower.judge)  # these faults are planned from its effects
        self._retried: set[CrashPoint] = set()

    def plan_follow_up(self, point: CrashPoint) -> CrashPoint | None:
        """If nothing tries a line again, failing it always would only repeat the same row."""
        return replace(point, is_permanent=True) if point in self._retried and not point.is_permanent else None

    def _check_injected(self, point: CrashPoint, log: list[FaultEvent]) -> None:
        """Raise NotInjectable or Missed unless the agent made the effect fail."""
        kinds = {event.kind for event in log}
        if FaultEventKind.INJECTED in kinds:
            return
        if FaultEventKind.UNSUPPORTED not in kinds:
            raise Missed(_("la petición no llegó a este efecto"))
        if point.fault is Fault.ANSWER_LOST:  # SQLite, for example, has no answer to lose
            raise NotInjectable(None)
        where = cast("NextEffect", point.effect).where
        raise NotInjectable(Fact.of("uninjectable", lines=f"`{where}`"))

    def _check_alone(self, point: CrashPoint, probe: Probe) -> None:
        """Raise Missed if only time links a request with its tasks, as behind a relay, and another client is active."""
        if self._is_linked_by_time(point) and self._judge.has_other_client(probe):
            raise Missed(_(_OTHER_CLIENTS))

    def _is_linked_by_time(self, point: CrashPoint) -> bool:
        request_id = self._system.tables.request.id
        lacks_id = point.trial.hits_web or (request_id and request_id.task) or self._judge.usual_request.siblings
        return self._judge.expects_relay and bool(lacks_id)

    @cached_property
    def _has_steady_traffic(self) -> bool:
        """Whether the request's tasks are published while the proof sends nothing."""
        with self._follower.make_probe() as idle:
            idle.follow(CONFIRMATION)
            return bool(self._judge.count_namesakes(idle))

    def _crash_with_retries(self, point: CrashPoint, crash_request: CrashRequest) -> CrashRow:
        if self._is_linked_by_time(point) and self._has_steady_traffic:
            return CrashRow(point, CrashOutcome.UNKNOWN, why=_(_OTHER_CLIENTS))
        return super()._crash_with_retries(point, crash_request)

    def _request_fault(self, task: str, point: CrashPoint) -> str:
        return self._control.request_fault(task, point, self._judge.list_polling_tasks())

    def _collect_evidence(self, point: CrashPoint, probe: Probe, log: list[FaultEvent], failure: str) -> ErrorEvidence:
        """Return what a request has done so far about its error."""
        failed = Site(WEB if point.trial.hits_web else point.task, cast("NextEffect", point.effect).site)
        attempts = {(event.process, event.number) for event in log if event.kind is FaultEventKind.INJECTED}
        probe.failed_runs = {record.run for record in probe.operations if (record.process, record.number) in attempts}
        crash = Crash(point, has_begun=True)
        recording, compare = self._judge.prepare_comparison(probe, crash, with_relayed=self._judge.expects_relay)
        after_error = list_effects_after_error(probe.operations, log)
        remains = UsualWork(self._judge.baselines, failed).find_remains(recording, after_error, compare)
        if any(event.kind is FaultEventKind.PASSED for event in log):
            self._retried.add(point)
        return ErrorEvidence.from_log(point, remains, log, failure)

    def _wait_for_relay(self, probe: Probe, evidence: ErrorEvidence) -> None:
        """Give a known relay or sweeper time to do what is missing, if there is anything for it to find."""
        is_view = evidence.point.trial.hits_web
        has_stored = bool(evidence.remains.left or evidence.remains.records)
        has_relay = self._judge.expects_relay if is_view else self._follower.has_relay and not evidence.own_missing
        may_be_relayed = has_stored and has_relay
        may_be_swept = self._judge.has_sweeper and (has_stored or not is_view)
        if evidence.missing and (may_be_relayed or may_be_swept):
            self._judge.wait_for_relay(probe, Crash(evidence.point, has_begun=True))
            self._judge.wait_for_tasks(probe)

    def _make_row(self, evidence: ErrorEvidence, probe: Probe, *, rerun_at: float = 0.0) -> CrashRow:
        self._context.judged[evidence.point] = list(probe.operations)
        outcome = judge_error(evidence)
        is_decided = outcome is not ErrorOutcome.UNDECIDED
        effects = select_shown_effects(evidence)
        left = self._judge.describe_effects(evidence.remains.left) if evidence.own_missing else []
        attempts = max(evidence.attempts, MAX_ATTEMPTS) if evidence.is_endless else evidence.attempts
        return CrashRow(
            evidence.point,
            choose_row_outcome(outcome),
            probe.id,
            is_counted=is_decided and all(effect.deviation.is_harm for effect in effects),
            why="" if is_decided else _explain_doubt(evidence),
            diagnoses=tuple(map(to_document, explain_error(evidence))),
            effects=tuple(effects),
            is_compared=True,
            error=ErrorResult(
                outcome,
                attempts,
                evidence.skipped_wait,
                evidence.failure,
                tuple(left),
                rerun_at,
                evidence.failed_handler,
            ),
        )


def find_swept_errors(context: CrashContext, observer: Probe, rows: Sequence[CrashRow]) -> list[CrashPoint] | None:
    """Return the errors whose work a process took up after they were judged; None if no such process appeared.

    All the errors share one wait, which is skipped if the application has neither beat nor a further service.
    """
    follower = context.follower
    judge = cast("EffectJudge", follower.judge)
    unfinished = [row for row in rows if row.error and has_missing(row.effects)]
    if judge.has_sweeper or not unfinished or rows[-1].breaks_later_requests:
        return None

    def has_acted() -> bool:
        return judge.has_swept(observer) or (not judge.expects_relay and judge.has_relayed(observer))

    services = {service.process.name for service in find_services(follower.system)}
    has_background = read_beats(follower.system.journals) or services - {follower.web}
    due_at = unfinished[-1].sent_at + unfinished[-1].seconds + follower.system.tables.require.deadline
    if not observer.wait(has_acted, due_at - time.time() if has_background else 0.0, is_relay=True):
        return None
    observer.follow(due_at - time.time(), is_relay=True)  # let it finish the other requests too
    swept = [
        row.point for row in rows if row.error and row.effects and _was_resumed(context.judged[row.point], observer)
    ]
    judge.has_standby_relay = True
    judge.has_sweeper = not all(point.trial.hits_web for point in swept)
    return swept


def _was_resumed(judged: Sequence[Operation], observer: Probe) -> bool:
    """Return whether the rows of some operations changed again later. Without rows, it may have been so."""
    judged_at = max((operation.time for operation in judged), default=0)
    later = [operation for operation in observer.operations if operation.time > judged_at]
    rows = _list_rows(judged)
    return not rows or not rows.isdisjoint(_list_rows(later))


def _list_rows(operations: Sequence[Operation]) -> set[str]:
    return {change.row for effect in list_effects(operations) for change in effect.changes or ()}


def make_unended_row(point: CrashPoint, probe: Probe) -> CrashRow:
    """Return the undecided row of an error after which a task did not end."""
    return CrashRow(point, CrashOutcome.UNKNOWN, probe.id, why=_("alguna de sus tareas no terminó"), is_compared=True)


def _explain_doubt(evidence: ErrorEvidence) -> str:
    if evidence.has_outrun_expiry:
        return _("el reintento adelantado encontró una clave de Redis que habría caducado durante su espera real")
    if calls := evidence.remains.calls:
        return _("no se sabe si {where} completa o deshace el trabajo", where=calls[0].where or calls[0].target)
    return _("los efectos no muestran si el código resolvió el error")
