"""Judge a request after one of its effects was made to fail. After an error, a missing effect is often right."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import cast

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.faults import MAX_ATTEMPTS, Fault
from experimento.account.outcomes import Outcome
from experimento.causes import errors
from experimento.causes.effects import ONE_TRANSACTION, UNIQUE_KEY
from experimento.causes.findings import Finding
from experimento.causes.model import Advice, Fact
from experimento.causes.uncommitted import PUBLISH_ON_COMMIT
from experimento.proof.explanation import describe_differences, make_finding
from experimento.proof.points import CrashOutcome, CrashPoint, Deviation, EffectDifference, ErrorOutcome, NextEffect
from experimento.proof.recording import OwnedEffect, Recording
from experimento.proof.row_history import RequestRows

_LOSSES = {
    ErrorOutcome.SWALLOWED: errors.ERROR_SWALLOWED,
    ErrorOutcome.SKIPPED: errors.RETRY_SKIPS,
    ErrorOutcome.STUCK: errors.STUCK_AFTER_ERROR,
    ErrorOutcome.HALF_DONE: errors.ERROR_HALF_DONE,
}
_ROW_OUTCOMES = {
    ErrorOutcome.RECOVERED: CrashOutcome.ONCE,
    ErrorOutcome.REPEATED: CrashOutcome.EFFECT_TWICE,
    ErrorOutcome.UNDECIDED: CrashOutcome.UNKNOWN,
    **dict.fromkeys(_LOSSES, CrashOutcome.LOST),
}


@dataclass(frozen=True, slots=True)
class ErrorEvidence:
    """What the task or the view did after the error."""

    point: CrashPoint
    differences: Sequence[EffectDifference] = ()
    failure: str = ""  # empty if it reported success
    attempts: int = 1  # those that were made to fail
    has_passed: bool = False  # a later attempt at the failed line was let through
    was_retried: bool = False  # the task ran more than once
    skipped_wait: float = 0.0
    left: Sequence[OwnedEffect] = ()  # its usual effects that happened, and were not undone
    handling: Sequence[Effect] = ()  # its lasting effects that no request without an error has
    is_stuck: bool = False  # running it again did not finish the work

    def select(self, *deviations: Deviation) -> list[EffectDifference]:
        return [difference for difference in self.differences if difference.deviation in deviations]

    @property
    def own_missing(self) -> list[EffectDifference]:
        """The missing effects of its own code, without the next steps of a canvas."""
        return [effect for effect in self.select(Deviation.MISSING) if effect.task == self.point.task and effect.where]

    @property
    def has_record(self) -> bool:
        return any(effect.kind.is_store for effect in self.handling)

    @property
    def may_be_stuck(self) -> bool:
        has_state = any(owned.effect.kind.is_store for owned in self.left)
        return bool(self.failure and self.own_missing) and has_state and not self.select(Deviation.REPEATED)


def judge_error(evidence: ErrorEvidence) -> ErrorOutcome:
    """Return the first outcome that fits."""
    if evidence.select(Deviation.REPEATED):
        return ErrorOutcome.REPEATED
    if evidence.select(Deviation.UNSEEN):
        return ErrorOutcome.UNDECIDED
    if evidence.failure:
        return _judge_failure(evidence)
    if evidence.select(Deviation.MISSING):
        return _judge_false_success(evidence)
    if evidence.select(Deviation.ALTERED):
        return ErrorOutcome.UNDECIDED
    is_endless = evidence.attempts >= MAX_ATTEMPTS and evidence.has_passed
    return ErrorOutcome.ENDLESS if is_endless else ErrorOutcome.RECOVERED


def _judge_failure(evidence: ErrorEvidence) -> ErrorOutcome:
    if evidence.is_stuck:
        return ErrorOutcome.STUCK
    if evidence.point.is_permanent:
        return ErrorOutcome.GAVE_UP
    if not (evidence.left and evidence.own_missing):
        return ErrorOutcome.FAILED
    if evidence.has_record:
        return _judge_recorded_failure(evidence)
    # Another call may have undone the work, as a refund does.
    return ErrorOutcome.UNDECIDED if evidence.handling else ErrorOutcome.HALF_DONE


def _judge_false_success(evidence: ErrorEvidence) -> ErrorOutcome:
    if evidence.has_record:
        return _judge_recorded_failure(evidence)
    would_have_expired = any(0 < owned.effect.expiry <= evidence.skipped_wait for owned in evidence.left)
    if evidence.handling or would_have_expired:
        return ErrorOutcome.UNDECIDED
    is_skipped = evidence.was_retried and bool(evidence.left) and evidence.attempts == 1
    return ErrorOutcome.SKIPPED if is_skipped else ErrorOutcome.SWALLOWED


def _judge_recorded_failure(evidence: ErrorEvidence) -> ErrorOutcome:
    """A record of failure is wrong if a call took effect and no write says so, as with a charge that timed out."""
    ends_with_call = bool(evidence.left) and evidence.left[-1].effect.kind is EffectKind.HTTP
    lacks_write = any(effect.kind.is_store for effect in evidence.own_missing)
    is_half_done = ends_with_call and lacks_write and not evidence.point.is_permanent
    return ErrorOutcome.HALF_DONE if is_half_done else ErrorOutcome.RECORDED


def select_lasting(effects: Sequence[OwnedEffect]) -> list[OwnedEffect]:
    """Return the effects that nothing later undid or replaced, without caches and timestamps."""
    lasting_sites = set()
    for row in RequestRows(effects, unread=()).histories:
        if row.addition and row.removal:
            continue
        lasting_sites |= {row.added_by, row.removed_by}
        for column, writes in list(row.writes.items()):
            if writes and writes[-1].value and not row.is_restored(column):
                lasting_sites.add(writes[-1].site)
    last_actions = {effect.item: effect.action for _owner, effect in effects}
    written_items = {effect.item for _owner, effect in effects if effect.action is not Action.REMOVE}

    def is_lasting(owned: OwnedEffect) -> bool:
        effect = owned.effect
        if effect.changes is not None:
            return bool(effect.unread) or owned.site in lasting_sites
        return not (effect.item in written_items and last_actions[effect.item] is Action.REMOVE)

    return [owned for owned in effects if Recording([owned]).has_changes and is_lasting(owned)]


def choose_row_outcome(outcome: ErrorOutcome) -> CrashOutcome:
    return _ROW_OUTCOMES.get(outcome, CrashOutcome.NOTED)


def explain_error(outcome: ErrorOutcome, evidence: ErrorEvidence) -> Iterator[Finding]:
    """Yield the findings of a harmful outcome."""
    point = evidence.point
    failed = cast("NextEffect", point.effect)
    injected = Fact.of("error_injected", where=failed.where, kind=failed.kind.value, target=failed.target)
    for repeat in evidence.select(Deviation.REPEATED):
        is_own_retry = point.fault is Fault.ANSWER_LOST and repeat.where == failed.where
        remedy = _advise_on_retry(repeat.kind, is_own_retry=is_own_retry)
        case = errors.RETRY_REPEATS.blame(injected, *describe_differences([repeat]), remedy=remedy)
        yield make_finding(repeat.task, case, Outcome.EFFECT_TWICE)
    if cause := _LOSSES.get(outcome):
        is_split_view = outcome is ErrorOutcome.HALF_DONE and point.trial.hits_web
        remedy = _advise_on_view(failed, evidence) if is_split_view else cause.remedies[0]
        case = cause.blame(injected, *describe_differences(evidence.select(Deviation.MISSING)), remedy=remedy)
        yield make_finding(point.task, case, Outcome.LOST)


def _advise_on_retry(kind: EffectKind, *, is_own_retry: bool) -> Advice:
    if kind is EffectKind.HTTP:
        return errors.KEEP_KEY
    if kind is EffectKind.SQL:
        return UNIQUE_KEY
    return errors.NARROW_RETRY if is_own_retry else errors.TASK_PER_EFFECT


def _advise_on_view(failed: NextEffect, evidence: ErrorEvidence) -> Advice:
    if failed.follows_early_publication:
        return PUBLISH_ON_COMMIT
    return ONE_TRANSACTION if evidence.own_missing[0].kind is EffectKind.SQL else errors.DEFER_TO_OUTBOX
