"""The result of a trial as `diagnosis.json` stores it, with its codes. Durations are in seconds."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, StrEnum, auto
from typing import Any

from celery_accounting.effects.record import EffectKind
from celery_proof.proof.model.points import CrashPoint, Doubt, EffectDifference, RequestEffect
from celery_proof.proof.model.severity import UNRATED, Rating
from experimento.causes.findings import Finding, from_documents


class CrashOutcome(StrEnum):
    """What became of a crashed request, the worst first."""

    LOST = "lost"
    FAILED = "failed"
    EFFECT_TWICE = "effect_twice"
    RAN_TWICE = "ran_twice"  # a task's body ran twice; harmless only if the agent or a witness counted one effect
    UNKNOWN = "unknown"
    HELD = "held"  # done once, after the visibility timeout
    NOTED = "noted"  # an injected error had an outcome that is worth knowing, and is no harm
    ONCE = "once"


class ErrorOutcome(StrEnum):
    """What an injected error led to. The first that fits decides."""

    RECOVERED = "recovered"  # the request has each effect once
    REPEATED = "repeated"  # a retry repeated an effect
    SWALLOWED = "swallowed"  # the task or the view reported success, and an effect never happened
    SKIPPED = "skipped"  # the same, but it was a retry that reported success, without trying that effect
    STUCK = "stuck"  # the task gave up and left a lock or a state, and running it again did not finish the work
    HALF_DONE = "half_done"  # a single error left some effects without the others, and nothing retried
    RECORDED = "recorded"  # the code caught the error and stored the failure
    FAILED = "failed"  # a single error made it fail visibly, with all its effects or none
    GAVE_UP = "gave_up"  # it retried a permanent error, and then failed visibly
    ENDLESS = "endless"  # it was still retrying when the fault reached its limit
    LOCKED = "locked"  # the work is done, and a lock or a lease was never released
    UNDECIDED = "undecided"


def choose_worst(outcomes: Iterable[CrashOutcome]) -> CrashOutcome:
    """Return the outcome that comes first in `CrashOutcome`."""
    return min(outcomes, key=list(CrashOutcome).index)


class LostRetry(Enum):
    """Why a retry that the code asked for never ran."""

    UNSENT = auto()
    EXPIRED = auto()


def find_lost_retry(failure: str, failed_handler: str, skipped_wait: float) -> LostRetry | None:
    """Tell it from how a task ended. Celery raises `Reject` if it cannot publish a retry."""
    if failed_handler and failure.partition(": ")[0] == "Reject":
        return LostRetry.UNSENT
    return LostRetry.EXPIRED if failure == "expired" and skipped_wait else None


@dataclass(frozen=True, slots=True)
class ErrorResult:
    """What an application did about an injected error."""

    outcome: ErrorOutcome
    attempts: int = 1  # how many were made to fail
    skipped_wait: float = 0.0  # the sum of the delays of the retries that were brought forward
    failure: str = ""  # the task's final exception, or the status of the view's error; empty after a success
    left: tuple[RequestEffect, ...] = ()  # what stays of unfinished work: a lock, a state, a charge
    rerun_at: float = 0.0  # when the proof ran the task again to see if it was stuck, in epoch seconds; 0 if never
    failed_handler: str = ""  # the `file:line` at which the code that handled the error raised another
    exception: str = ""  # the full name of the final exception's class
    time_limit: str = ""  # the last limit that expired: `soft` or `hard`
    callback_exception: str = ""  # what the failed handler raised, if that is not the final exception

    @property
    def exception_name(self) -> str:
        return self.failure.partition(": ")[0]

    @property
    def lost_retry(self) -> LostRetry | None:
        return find_lost_retry(self.failure, self.failed_handler, self.skipped_wait)


class SecondRun(StrEnum):
    """What the second run of an overlap did while the first was held."""

    ENDED = "ended"
    WAITED = "waited"  # for a lock, presumably
    RETRIED = "retried"
    REFUSED = "refused"  # the application did not publish it
    CUT_SHORT = "cut_short"  # the hold had to end before it could get as far as the first


@dataclass(frozen=True, slots=True)
class OverlapResult:
    """How two runs at once went."""

    second_run: SecondRun
    failure: str = ""  # the exception with which one of them ended
    repeats_in_sequence: bool = False
    brief_expiry: float = 0.0  # that of a lock in Redis, if it would be gone by the next tick
    racy_lock: str = ""  # the lines that turn a later run away, but let two simultaneous runs pass
    foreign_release: str = ""  # the line at which a run that was turned away deleted the other's lock


@dataclass(frozen=True, slots=True)
class ExpiredKey:
    """A key in Redis that would not have outlasted a wait that the proof skipped."""

    name: str
    expiry: float
    wait: float


@dataclass(frozen=True, slots=True)
class StaleLock:
    """A key in Redis that a run usually deletes, and that was still there after the next tick."""

    name: str
    expiry: float  # 0 if it never expires
    where: str


@dataclass(frozen=True, slots=True)
class NextTick:
    """The tick that followed a fault, as the retry of a periodic task."""

    task: str
    interval: float
    locks: tuple[StaleLock, ...] = ()  # if one has an expiry, a further tick came after it
    has_ended: bool = True
    follows_repeat: bool = False  # a retry or a redelivery had already repeated an effect


@dataclass(frozen=True, slots=True)
class ExcusedEffect:
    """An effect that a rule of `judge.excuses` set aside."""

    rule: str  # `Excuse.code`
    kind: EffectKind
    target: str
    where: str
    own_line: str = ""
    changed: tuple[str, ...] = ()  # as in `EffectDifference`


@dataclass(frozen=True, slots=True)
class CrashRow:
    """One crash and its outcome."""

    point: CrashPoint
    outcome: CrashOutcome
    request: str = ""
    held: float = 0.0  # how long production would have kept its message from the queue
    is_stranded: bool = False  # no running worker would return it even then
    is_counted: bool = False  # the agent or a witness counted the effects, and no doubt remains
    why: str = ""  # why the outcome is unknown, if it is
    seconds: float = 0.0
    diagnoses: tuple[Mapping[str, Any], ...] = ()
    others: Mapping[str, CrashOutcome] = field(default_factory=dict)  # the independent tasks that it also hit, by name
    effects: tuple[EffectDifference, ...] = ()
    is_compared: bool = False  # its effects were recorded, and compared with those of the request without a crash
    sent_at: float = 0.0  # when its request was sent, in epoch seconds
    accepted: tuple[Mapping[str, Any], ...] = ()  # the findings that `[[accept]]` covers, each with its `reason`
    are_doubts_accepted: bool = False  # all that left it undecided is among those, or under "Not examined"
    is_void: bool = False  # the web server died without answering, and nothing had happened
    breaks_later_requests: bool = False  # the requests that followed it went wrong without any crash
    uncrashed_requests: int = 0  # in the row of BASELINE: how many requests were followed without a crash
    leftovers: tuple[RequestEffect, ...] = ()  # the new files that are all that a request without a response left
    needed_later_request: bool = False  # its work stayed undone until the task of the next request did it
    error: ErrorResult | None = None  # set if the point's `fault` was injected
    excused: tuple[ExcusedEffect, ...] = ()
    expired_keys: tuple[ExpiredKey, ...] = ()  # the agent removed them
    kept_keys: tuple[ExpiredKey, ...] = ()  # it could not do so safely, and the result depends on that
    worst_case: CrashRow | None = None  # the row if its doubts are harm, which an `[[accept]]` table may cover
    doubt_rating: Rating = UNRATED  # of the worst that it may hide, if it is undecided
    needs_result: bool = False  # False in a stored row whose release left some doubts out of the verdict
    overlap: OverlapResult | None = None
    next_tick: NextTick | None = None
    shared_with: CrashPoint | None = None  # the point whose trial gave this result, if it had none of its own
    was_taken_over: bool = False  # another task did the crashed one's work, as the copy that a sweeper publishes does
    never_ended: bool = False  # one of its tasks was still unfinished when the proof stopped waiting
    is_looping: bool = False  # one of its tasks was still running again and again then

    @property
    def findings(self) -> list[Finding]:
        return from_documents(self.diagnoses)

    @property
    def stale_locks(self) -> tuple[StaleLock, ...]:
        return self.next_tick.locks if self.next_tick else ()

    @property
    def was_made(self) -> bool:
        """Whether its crash took place. A request that got no response has no id."""
        return bool(self.point.task and (self.request or self.is_compared or self.never_ended))

    @property
    def is_flawless(self) -> bool:
        """Whether its request did exactly its usual work, with no finding, delay or help from a later request."""
        has_remark = self.diagnoses or self.effects or self.held or self.needed_later_request
        return self.outcome is CrashOutcome.ONCE and not has_remark

    @property
    def lacks_work(self) -> bool:
        """Whether a noted error left work undone. That of a child process is unseen, so no effect is missing."""
        failed = self.point.effect
        return bool(self.effects) or (failed is not None and failed.kind is EffectKind.PROCESS)

    @property
    def is_handled_well(self) -> bool:
        """Whether its note only describes correct behaviour.

        A refused call is recorded as failed, or its client gets an error. A unique index stops one of two runs.
        """
        if self.outcome is not CrashOutcome.NOTED or self.point.lets_effect_happen:
            return False
        if not self.error:
            return self.overlap is not None
        is_client_told = self.point.trial.hits_web and self.error.outcome is ErrorOutcome.FAILED
        return is_client_told or self.error.outcome is ErrorOutcome.RECORDED

    @property
    def is_only_in_records(self) -> bool:
        """Whether Celery lost or failed the task although the request had exactly its usual effects."""
        is_gone = self.outcome in (CrashOutcome.LOST, CrashOutcome.FAILED)
        has_other_harm = bool(self.effects or self.others or self.breaks_later_requests or self.error)
        # A task without visible effects lacks none even if it never ran.
        has_work_begun = self.point.step.has_begun or self.was_taken_over
        return is_gone and self.is_compared and has_work_begun and not has_other_harm

    @property
    def is_unexamined(self) -> bool:
        """Whether it has no result, and goes under "Not examined" without making the proof inconclusive."""
        if self.outcome is not CrashOutcome.UNKNOWN:
            return False
        if self.point.may_stay_undecided:
            return not (self.diagnoses or self.accepted)
        return not self.needs_result and self._was_tolerated

    @property
    def _was_tolerated(self) -> bool:
        """Whether its doubt is one of those that a stored proof without `needs_result` passed with."""
        point = self.point
        if self.kept_keys or not (point.fault and point.effect):
            return False
        is_rare_place = point.effect.is_read or point.effect.is_first_of_batch or bool(point.refused_connection)
        is_redone = {effect.doubt for effect in self.effects} == {Doubt.REDONE}
        return is_rare_place or is_redone or point.fault in point.effect.extra_faults

    @property
    def is_undecided(self) -> bool:
        if self.are_doubts_accepted:
            return False
        if self.outcome is CrashOutcome.RAN_TWICE:
            return not self.is_counted
        return self.outcome is CrashOutcome.UNKNOWN and not self.is_unexamined


def merge_findings(findings: Sequence[Finding]) -> list[Finding]:
    """Add up the findings that differ only in their crash."""
    merged: dict[tuple[object, ...], Finding] = {}
    for finding in findings:
        key = (finding.diagnosis, finding.outcome, finding.remedy, finding.task)
        earlier_count = merged[key].count if key in merged else 0
        merged[key] = replace(finding, count=earlier_count + finding.count)
    return list(merged.values())
