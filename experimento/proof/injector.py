"""What the errors of tasks and of the web server have in common: collect the evidence, and build the row."""

from dataclasses import replace
from typing import cast

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import Fault, FaultEvent, FaultEventKind
from comun.i18n.language import _
from experimento.causes.findings import to_document
from experimento.causes.model import Fact
from experimento.proof.crasher import CrashContext, Crasher, NotInjectable
from experimento.proof.effects import EffectJudge
from experimento.proof.error_outcome import (
    ErrorEvidence,
    choose_row_outcome,
    explain_error,
    judge_error,
    select_lasting,
)
from experimento.proof.outcome import Crash
from experimento.proof.points import CrashPoint, CrashRow, ErrorOutcome, ErrorResult, NextEffect
from experimento.proof.probe import Probe
from experimento.proof.recording import WEB
from experimento.proof.sending import Missed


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

    def _collect_evidence(self, point: CrashPoint, probe: Probe, log: list[FaultEvent], failure: str) -> ErrorEvidence:
        crash = Crash(point, has_begun=True)
        if self._follower.has_relay or self._judge.has_sweeper:
            self._judge.wait_for_relay(probe, crash)
            self._judge.wait_for_tasks(probe)
        owner = WEB if point.trial.hits_web else point.task
        recording = self._judge.build_recording(probe, with_relayed=True)
        lasting = select_lasting([owned for owned in recording.effects if owned.owner == owner])
        retry = (EffectKind.PUBLISH, point.task)
        work = [owned for owned in lasting if (owned.effect.kind, owned.effect.target) != retry]
        has_passed = any(event.kind is FaultEventKind.PASSED for event in log)
        if has_passed:
            self._retried.add(point)
        return ErrorEvidence(
            point,
            self._judge.compare(probe, crash, with_relayed=True),
            failure,
            attempts=sum(event.kind is FaultEventKind.INJECTED for event in log),
            has_passed=has_passed,
            was_retried=len(work) < len(lasting),
            skipped_wait=sum(event.seconds for event in log),
            left=[owned for owned in work if self._judge.is_usual(owned)],
            handling=[owned.effect for owned in work if not self._judge.is_usual(owned)],
        )

    def _make_row(self, evidence: ErrorEvidence, probe: Probe, *, rerun_at: float = 0.0) -> CrashRow:
        outcome = judge_error(evidence)
        is_decided = outcome is not ErrorOutcome.UNDECIDED
        left = self._judge.describe_effects(evidence.left) if evidence.own_missing else []
        return CrashRow(
            evidence.point,
            choose_row_outcome(outcome),
            probe.id,
            is_counted=is_decided,
            why="" if is_decided else _("los efectos no muestran si el código resolvió el error"),
            diagnoses=tuple(map(to_document, explain_error(outcome, evidence))),
            effects=tuple(effect for effect in evidence.differences if effect.deviation.is_harm or not is_decided),
            is_compared=True,
            error=ErrorResult(
                outcome, evidence.attempts, evidence.skipped_wait, evidence.failure, tuple(left), rerun_at
            ),
        )
