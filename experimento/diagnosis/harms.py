"""Pair each finding of a diagnosis with its crash, and with the effects that it concerns."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import Fault
from experimento.account.outcomes import Outcome
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import RETRIED, Finding
from experimento.causes.trials import Trial
from experimento.diagnosis.model import DiagnosisReport
from experimento.proof.model.points import (
    CrashPoint,
    CrashRow,
    Deviation,
    EffectDifference,
    ErrorResult,
    NextEffect,
    RequestEffect,
)
from experimento.proof.model.steps import CrashStep
from experimento.proof.under_load import Proof

LOST = Outcome.LOST.value
FAILED = Outcome.FAILED.value
TWICE = Outcome.EFFECT_TWICE.value
LATE = Outcome.UNDER_WAY.value
INCOMPLETE = Outcome.INCOMPLETE.value
_DROPPED = (  # Celery gave up the task with its process. It records that as a failure if the worker survives
    Diagnosis.EARLY_ACK,
    Diagnosis.KILLED_CHILD,
    Diagnosis.POOL_SIGNALLED,
    Diagnosis.COLD_SHUTDOWN,
)
_IN_CODE = (
    Diagnosis.NOT_IDEMPOTENT,
    Diagnosis.HALF_DONE,
    Diagnosis.SPLIT_REQUEST,
    Diagnosis.PUBLISHED_TWICE,
    Diagnosis.RETRIED_TWICE,
    Diagnosis.TASK_ERROR,
    Diagnosis.STEP_UNSENT,
    Diagnosis.NOT_PUBLISHED,
    Diagnosis.NO_EFFECT,
    Diagnosis.RETRY_REPEATS,
    Diagnosis.ERROR_SWALLOWED,
    Diagnosis.RETRY_SKIPS,
    Diagnosis.STUCK_AFTER_ERROR,
    Diagnosis.ERROR_HALF_DONE,
)


@dataclass(frozen=True, slots=True)
class Harm:
    """One finding of one crash, of one injected error, or of one fault under load."""

    finding: Finding
    task: str  # for a repeat, the task that has the effect; for a loss, the crashed task or an independent one
    trial: Trial
    row: CrashRow | None = None  # None under load
    effects: tuple[EffectDifference, ...] = ()  # those that are missing, repeated or doubtful
    gap: NextEffect | RequestEffect | None = None  # the effect that a crash came just before, or the one that failed

    @property
    def is_error(self) -> bool:
        return self.trial.spec.is_error

    @property
    def error(self) -> ErrorResult | None:
        return self.row.error if self.row else None

    @property
    def left(self) -> tuple[RequestEffect, ...]:
        """What stays of the work that an error left unfinished."""
        return self.error.left if self.error and self.is_loss else ()

    @property
    def failed_handler(self) -> str:
        """The line at which a loss's error handler raised another error, or ""."""
        return self.error.failed_handler if self.error and self.is_loss else ""

    @property
    def is_repeat(self) -> bool:
        return self.finding.outcome == TWICE

    @property
    def is_published_twice(self) -> bool:
        """Whether a later task repeated an effect because a publication's answer was lost."""
        if not (self.is_repeat and self.row and self.gap):
            return False
        point = self.row.point
        return self.gap.kind is EffectKind.PUBLISH and point.fault is Fault.ANSWER_LOST and self.task != point.task

    @property
    def is_loss(self) -> bool:
        """Whether work stayed undone, whether or not Celery recorded a failure."""
        return self.finding.outcome in (LOST, FAILED)

    @property
    def is_dropped(self) -> bool:
        return self.is_loss and self.finding.diagnosis in _DROPPED

    @property
    def is_in_code(self) -> bool:
        """Whether its remedy is a change of the application's code, rather than of a setting."""
        return self.finding.diagnosis in _IN_CODE

    @property
    def is_crash_outcome(self) -> bool:
        """Whether a fault lost or repeated work of the request that it hit."""
        if not self.trial.is_fault or self.finding.diagnosis is Diagnosis.BREAKS_LATER_REQUESTS:
            return False
        return self.is_loss or self.is_repeat


def list_harms(report: DiagnosisReport) -> Iterator[Harm]:
    """Yield the harms that are not accepted, in the order of the request."""
    for row in report.crashes:
        yield from list_row_harms(row, report.request_effects)
    for proof in report.proofs:
        yield from list_load_harms(proof)


def list_accepted_harms(report: DiagnosisReport) -> Iterator[Harm]:
    for row in report.crashes:
        yield from list_row_harms(replace(row, diagnoses=row.accepted), report.request_effects)


def list_load_harms(proof: Proof) -> list[Harm]:
    return [Harm(finding, finding.task, proof.trial) for finding in proof.findings if finding.outcome != RETRIED]


def list_row_harms(row: CrashRow, request_effects: Sequence[RequestEffect]) -> list[Harm]:
    gap = _find_gap(row.point, request_effects)
    findings = [finding for finding in row.findings if finding.outcome != RETRIED]
    harms = [Harm(finding, _choose_task(finding, row), row.point.trial, row, gap=gap) for finding in findings]
    losing_tasks = {harm.task for harm in harms if harm.is_loss and harm.is_crash_outcome}
    return [replace(harm, effects=tuple(_select_effects(harm, row, losing_tasks))) for harm in harms]


def _choose_task(finding: Finding, row: CrashRow) -> str:
    is_own_loss = finding.outcome == LOST and finding.task not in row.others
    return row.point.task if is_own_loss and row.point.task else finding.task


def _find_gap(point: CrashPoint, request_effects: Sequence[RequestEffect]) -> NextEffect | RequestEffect | None:
    """Return the effect that a crash came just before. The step PUBLISHED follows a task's first publication."""
    if point.step is not CrashStep.PUBLISHED:
        return point.effect
    effects = (effect for effect in request_effects if effect.task == point.task)
    for effect in effects:
        if effect.kind is EffectKind.PUBLISH:
            return next(effects, None)
    return None


def _select_effects(harm: Harm, row: CrashRow, losing_tasks: set[str]) -> list[EffectDifference]:
    """Return the effects of a row that one of its harms accounts for."""
    cause = harm.finding.diagnosis
    if harm.is_repeat:
        return _select_repeats(harm, row)
    if cause is Diagnosis.OTHER_CONTENT:
        return [effect for effect in row.effects if effect.deviation is Deviation.ALTERED]
    if harm.finding.outcome == INCOMPLETE:
        return [effect for effect in row.effects if effect.deviation in (Deviation.UNSEEN, Deviation.UNEXPECTED)]
    if not harm.is_loss or cause is Diagnosis.BREAKS_LATER_REQUESTS:
        return []

    def find_loser(effect: EffectDifference) -> str:
        return next((task for task in (effect.task, row.point.task) if task in losing_tasks), harm.task)

    missing = [effect for effect in row.effects if effect.deviation is Deviation.MISSING]
    return [effect for effect in missing if find_loser(effect) == harm.task]


def _select_repeats(harm: Harm, row: CrashRow) -> list[EffectDifference]:
    """Return a task's repeated effects. After an error, each has its own finding, with its own remedy."""
    repeats = [effect for effect in row.effects if effect.deviation is Deviation.REPEATED and effect.task == harm.task]
    if not harm.is_error:
        return repeats
    facts = [fact.values for fact in harm.finding.evidence if fact.code == "effect_repeated"]
    named = {(fact.get("kind"), fact.get("target")) for fact in facts}
    return [effect for effect in repeats if (effect.kind.value, effect.target) in named] or repeats
