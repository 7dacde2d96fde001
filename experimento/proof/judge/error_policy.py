"""Judge a request after one of its effects was made to fail. After an error, a missing effect is often right."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Self, cast

from celery_accounting.effects.record import Effect, EffectKind
from celery_accounting.faults import MAX_ATTEMPTS, MAX_HURRIED, Fault, FaultEvent, FaultEventKind
from experimento.account.outcomes import Outcome
from experimento.causes import errors
from experimento.causes.effects import ONE_TRANSACTION, UNIQUE_KEY
from experimento.causes.findings import Finding
from experimento.causes.model import Advice, Fact
from experimento.causes.uncommitted import PUBLISH_ON_COMMIT
from experimento.proof.judge.crash_policy import describe_differences, make_finding
from experimento.proof.judge.handling import Remains, may_undo
from experimento.proof.model.points import (
    CrashOutcome,
    CrashPoint,
    Deviation,
    EffectDifference,
    ErrorOutcome,
    NextEffect,
)
from experimento.proof.model.recording import Recording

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
    remains: Remains
    failure: str = ""  # empty if it reported success
    attempts: int = 1  # those that were made to fail
    was_retried: bool = False  # the failed line or its task ran again
    skipped_wait: float = 0.0
    is_endless: bool = False  # it was still retrying when the proof stopped failing it, or stopped hurrying it
    is_stuck: bool = False  # running it again did not finish the work
    failed_handler: str = ""  # its `file:line`

    @classmethod
    def from_log(cls, point: CrashPoint, remains: Remains, log: Sequence[FaultEvent], failure: str) -> Self:
        counts = Counter(event.kind for event in log)
        has_outlasted_fault = counts[FaultEventKind.INJECTED] >= MAX_ATTEMPTS and counts[FaultEventKind.PASSED] > 0
        return cls(
            point,
            remains,
            failure,
            attempts=counts[FaultEventKind.INJECTED],
            was_retried=remains.has_started_over
            or bool(counts[FaultEventKind.PASSED] or counts[FaultEventKind.HURRIED]),
            skipped_wait=sum(event.seconds for event in log),
            is_endless=not failure and (has_outlasted_fault or counts[FaultEventKind.HURRIED] >= MAX_HURRIED),
            failed_handler=next((event.detail for event in log if event.kind is FaultEventKind.HANDLER_FAILED), ""),
        )

    def select(self, *deviations: Deviation) -> list[EffectDifference]:
        return [difference for difference in self.remains.differences if difference.deviation in deviations]

    @property
    def missing(self) -> list[EffectDifference]:
        return self.select(Deviation.MISSING)

    @property
    def own_missing(self) -> list[EffectDifference]:
        """The missing effects of its own code, without the next steps of a canvas."""
        return [effect for effect in self.missing if effect.task == self.point.task and effect.where]

    @property
    def expiring_locks(self) -> list[Effect]:
        return [effect for _owner, effect in self.remains.locks if effect.expiry]

    @property
    def has_outrun_expiry(self) -> bool:
        """Whether a hurried retry may have met a key that would have expired during its real delay."""
        expiries = [effect.expiry for _owner, effect in self.remains.left if effect.expiry]
        has_failed_again = self.attempts > 1  # so the key did not keep the retry from its work
        is_outrun = any(expiry <= self.skipped_wait for expiry in expiries)
        return is_outrun and not has_failed_again and bool(self.missing or self.expiring_locks)

    @property
    def may_be_stuck(self) -> bool:
        """Whether it gave up and left something that may turn another run away. `failed` does so on purpose."""
        if not self.own_missing or not (self.failure or self.remains.records):
            return False
        if (self.failure or self.remains.has_claim) and not self.remains.is_marked_failed:
            return any(effect.kind.is_store for _owner, effect in self.remains.left)
        return bool(self.remains.locks)


def judge_error(evidence: ErrorEvidence) -> ErrorOutcome:
    """Return the first outcome that fits."""
    return ErrorOutcome.REPEATED if evidence.select(Deviation.REPEATED) else _judge_completion(evidence)


def _judge_completion(evidence: ErrorEvidence) -> ErrorOutcome:
    """Judge whether the work got done, whatever was repeated on the way."""
    if evidence.has_outrun_expiry:
        return ErrorOutcome.UNDECIDED
    outcome = _judge_seen_effects(evidence)
    if outcome in _LOSSES:
        return outcome
    is_altered = outcome is ErrorOutcome.RECOVERED and evidence.select(Deviation.ALTERED, Deviation.UNEXPECTED)
    return ErrorOutcome.UNDECIDED if is_altered or evidence.select(Deviation.UNSEEN) else outcome


def _judge_seen_effects(evidence: ErrorEvidence) -> ErrorOutcome:
    if evidence.is_stuck:
        return ErrorOutcome.STUCK
    if evidence.is_endless:
        waits_for_itself = len(evidence.remains.locks) > len(evidence.expiring_locks)
        return ErrorOutcome.STUCK if waits_for_itself and evidence.own_missing else ErrorOutcome.ENDLESS
    if not evidence.missing and any(lock.effect.kind is EffectKind.REDIS for lock in evidence.remains.locks):
        return ErrorOutcome.LOCKED
    if evidence.failure:
        return ErrorOutcome.GAVE_UP if evidence.point.is_permanent else _judge_failure(evidence)
    return _judge_false_success(evidence) if evidence.missing else ErrorOutcome.RECOVERED


def _judge_failure(evidence: ErrorEvidence) -> ErrorOutcome:
    """Judge a visible failure after a single error."""
    remains = evidence.remains
    lasting = [owned for owned in remains.left if owned.effect not in evidence.expiring_locks]
    work = [owned for owned in lasting if not _is_covered_by_record(owned.effect, remains)]
    has_only_leftovers = Recording(work).list_stray_files() is not None
    if has_only_leftovers or not evidence.own_missing:
        return ErrorOutcome.RECORDED if remains.records else ErrorOutcome.FAILED
    return _judge_half_done(evidence)


def _judge_false_success(evidence: ErrorEvidence) -> ErrorOutcome:
    remains = evidence.remains
    is_skipped = evidence.was_retried and bool(remains.left) and evidence.attempts == 1
    if is_skipped and not remains.is_marked_failed:
        return ErrorOutcome.SKIPPED
    if remains.records:
        return _judge_recorded_failure(evidence)
    # A handler's call may be an alert, or another way to do the work.
    return ErrorOutcome.UNDECIDED if remains.calls else ErrorOutcome.SWALLOWED


def _judge_recorded_failure(evidence: ErrorEvidence) -> ErrorOutcome:
    """A record of failure is wrong if a call took effect and no write says so, as with a charge that timed out."""
    ends_with_call = bool(evidence.remains.left) and evidence.remains.left[-1].effect.kind is EffectKind.HTTP
    lacks_write = any(effect.kind.is_store for effect in evidence.own_missing)
    is_half_done = ends_with_call and lacks_write and not evidence.point.is_permanent
    return _judge_half_done(evidence) if is_half_done else ErrorOutcome.RECORDED


def _judge_half_done(evidence: ErrorEvidence) -> ErrorOutcome:
    handling = [*evidence.remains.calls, *evidence.remains.records]
    may_be_undone = any(may_undo(call, effect) for call in handling for _owner, effect in evidence.remains.left)
    has_unseen_handler = any(not call.kind.is_seen for call in handling)
    return ErrorOutcome.UNDECIDED if may_be_undone or has_unseen_handler else ErrorOutcome.HALF_DONE


def _is_covered_by_record(effect: Effect, remains: Remains) -> bool:
    """Return whether a write went only to rows that now say that the work failed."""
    failed_rows = {change.row for record in remains.records for change in record.changes or ()}
    rows = {change.row for change in effect.changes or ()}
    return bool(rows) and rows <= failed_rows


def select_shown_effects(evidence: ErrorEvidence) -> list[EffectDifference]:
    """Return the differences that explain an outcome. Doubts stay beside a repeat, which may be accepted."""
    completion = _judge_completion(evidence)
    if completion is ErrorOutcome.UNDECIDED:
        return list(evidence.remains.differences)
    repeats = evidence.select(Deviation.REPEATED)
    if repeats and completion not in _LOSSES:
        return repeats
    return [*repeats, *evidence.missing]


def choose_row_outcome(outcome: ErrorOutcome) -> CrashOutcome:
    return _ROW_OUTCOMES.get(outcome, CrashOutcome.NOTED)


def explain_error(evidence: ErrorEvidence) -> Iterator[Finding]:
    """Yield a finding for each repeat, and one for the work that stayed undone."""
    point = evidence.point
    failed = cast("NextEffect", point.effect)
    injected = Fact.of("error_injected", where=failed.where, kind=failed.kind.value, target=failed.target)
    for repeat in evidence.select(Deviation.REPEATED):
        remedy = _advise_on_repeat(repeat, point)
        case = errors.RETRY_REPEATS.blame(injected, *describe_differences([repeat]), remedy=remedy)
        yield make_finding(repeat.task, case, Outcome.EFFECT_TWICE)
    outcome = _judge_completion(evidence)
    if cause := _LOSSES.get(outcome):
        remedy = _advise_on_loss(outcome, evidence)
        case = cause.blame(injected, *describe_differences(evidence.missing), remedy=remedy)
        yield make_finding(point.task, case, Outcome.LOST)


def _advise_on_repeat(repeat: EffectDifference, point: CrashPoint) -> Advice:
    if repeat.kind is EffectKind.HTTP:
        return errors.KEEP_ADDRESS if repeat.target.startswith("PUT ") else errors.KEEP_KEY
    if repeat.task != point.task:
        return errors.SKIP_SECOND_MESSAGE
    if repeat.kind is EffectKind.SQL:
        return UNIQUE_KEY
    is_own_retry = point.fault is Fault.ANSWER_LOST and repeat.where == cast("NextEffect", point.effect).where
    return errors.NARROW_RETRY if is_own_retry else errors.TASK_PER_EFFECT


def _advise_on_loss(outcome: ErrorOutcome, evidence: ErrorEvidence) -> Advice:
    failed = cast("NextEffect", evidence.point.effect)
    locks = evidence.remains.locks
    if outcome is ErrorOutcome.SWALLOWED:
        return errors.SURFACE_ERROR
    if evidence.failed_handler:
        return errors.FIX_HANDLER
    if outcome is ErrorOutcome.HALF_DONE:
        return _advise_on_half_done(failed, evidence)
    if any(lock.effect.site == failed.site for lock in locks):
        return errors.NAME_OWNER
    return errors.RELEASE_ON_FAILURE if outcome is ErrorOutcome.STUCK and locks else errors.MARK_LAST


def _advise_on_half_done(failed: NextEffect, evidence: ErrorEvidence) -> Advice:
    if failed.follows_early_publication:
        return PUBLISH_ON_COMMIT
    if not evidence.point.trial.hits_web:
        has_sent_nothing = all(effect.kind.is_store for _owner, effect in evidence.remains.left)
        return errors.RELEASE_ON_FAILURE if evidence.remains.locks and has_sent_nothing else errors.RETRY_SAFELY
    kinds = {evidence.own_missing[0].kind, evidence.remains.left[-1].effect.kind}
    return ONE_TRANSACTION if kinds == {EffectKind.SQL} else errors.DEFER_TO_OUTBOX
