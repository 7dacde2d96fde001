"""The one result of a trial: its harms. Every stored outcome code derives from the table `HarmKind`."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any, Self

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import Fault
from celery_proof.proof.model.mechanism import MECHANISMS, Mechanism
from celery_proof.proof.model.points import CrashPoint, Deviation, EffectDifference, NextEffect, RequestEffect
from celery_proof.proof.model.row import CrashOutcome, CrashRow, ErrorOutcome, ErrorResult
from celery_proof.proof.model.severity import UNRATED, Damage, Occasion, Rating, Severity
from experimento.account.outcomes import Outcome
from experimento.causes.catalogue import DIAGNOSES, Diagnosis, Remedy
from experimento.causes.findings import Finding, from_documents, to_document
from experimento.causes.model import Case, Fact
from experimento.causes.trials import Trial

_MAX_FACTS = 5  # the most effects that one finding names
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
    Diagnosis.ERROR_UNRETRIED,
    Diagnosis.RACE,
    Diagnosis.LATE_WRITE,
)


class HarmKind(Enum):
    """What a fault did to a request, the worst first.

    The columns are the stored codes: of a row, of an injected error, and of a finding. A kind without the last is
    only a note.
    """

    LOST = CrashOutcome.LOST, None, Outcome.LOST
    FAILED = CrashOutcome.FAILED, None, Outcome.FAILED
    REPEATED = CrashOutcome.EFFECT_TWICE, ErrorOutcome.REPEATED, Outcome.EFFECT_TWICE
    SWALLOWED = CrashOutcome.LOST, ErrorOutcome.SWALLOWED, Outcome.LOST
    SKIPPED = CrashOutcome.LOST, ErrorOutcome.SKIPPED, Outcome.LOST
    STUCK = CrashOutcome.LOST, ErrorOutcome.STUCK, Outcome.LOST
    HALF_DONE = CrashOutcome.LOST, ErrorOutcome.HALF_DONE, Outcome.LOST
    UNRETRIED = CrashOutcome.LOST, ErrorOutcome.FAILED, Outcome.LOST
    RAN_TWICE = CrashOutcome.RAN_TWICE, None, Outcome.STARTED_TWICE
    UNDECIDED = CrashOutcome.UNKNOWN, ErrorOutcome.UNDECIDED, Outcome.INCOMPLETE
    DELAYED = CrashOutcome.HELD, ErrorOutcome.LOCKED, Outcome.UNDER_WAY
    RECORDED = CrashOutcome.NOTED, ErrorOutcome.RECORDED, None
    FAILED_VISIBLY = CrashOutcome.NOTED, ErrorOutcome.FAILED, None
    GAVE_UP = CrashOutcome.NOTED, ErrorOutcome.GAVE_UP, None
    ENDLESS = CrashOutcome.NOTED, ErrorOutcome.ENDLESS, None
    LOCKED = CrashOutcome.NOTED, ErrorOutcome.LOCKED, None
    NONE = CrashOutcome.ONCE, ErrorOutcome.RECOVERED, None

    def __init__(self, row: CrashOutcome, error: ErrorOutcome | None, finding: Outcome | None) -> None:
        self.row_outcome = row
        self.error_outcome = error
        self.finding_outcome = finding.value if finding else ""

    @classmethod
    def of(cls, finding: Finding) -> HarmKind:
        """Return the kind of a finding that was stored, or that an account made."""
        kinds = [kind for kind, cause in LOSSES_AFTER_ERROR.items() if cause is finding.diagnosis]
        kinds += [kind for kind in cls if kind.finding_outcome == finding.outcome]
        return kinds[0]


LOSSES_AFTER_ERROR = {
    HarmKind.SWALLOWED: Diagnosis.ERROR_SWALLOWED,
    HarmKind.SKIPPED: Diagnosis.RETRY_SKIPS,
    HarmKind.STUCK: Diagnosis.STUCK_AFTER_ERROR,
    HarmKind.HALF_DONE: Diagnosis.ERROR_HALF_DONE,
    HarmKind.UNRETRIED: Diagnosis.ERROR_UNRETRIED,
}


@dataclass(frozen=True, slots=True)
class Harm:
    """One thing that a crash, an injected error or a fault under load did to a request."""

    kind: HarmKind
    trigger: CrashPoint
    finding: Finding  # its cause and its remedy, with the facts that show them
    task: str  # for a repeat, the task that has the effect; for a loss, the crashed task or an independent one
    effects: tuple[EffectDifference, ...] = ()  # those that are missing, repeated or doubtful
    rating: Rating = UNRATED
    mechanism: Mechanism | None = None  # None if the cause says it all, as a setting does
    # A report adds these two when it reads the harm. A fault under load has neither.
    row: CrashRow | None = None
    gap: NextEffect | RequestEffect | None = None  # the effect that a crash came just before, or the one that failed

    @classmethod
    def blame(
        cls,
        kind: HarmKind,
        trigger: CrashPoint,
        case: Case,
        effects: Sequence[EffectDifference] = (),
        mechanism: Mechanism | None = None,
    ) -> Self:
        """Return a harm with the cause and the facts of a `case`. Without a `mechanism`, it has that case's remedy."""
        task = effects[0].task if kind is HarmKind.REPEATED and effects else trigger.task
        cause = DIAGNOSES[case.cause.code]
        finding = Finding(cause, kind.finding_outcome, 1, Remedy(case.remedy.code), task, evidence=case.evidence)
        harm = cls(kind, trigger, finding, task, tuple(effects))
        return harm.with_mechanism(mechanism) if mechanism else harm

    @classmethod
    def from_finding(cls, finding: Finding, trigger: CrashPoint, other_tasks: Collection[str] = ()) -> Self:
        """Return the harm that an account found. A loss is the crashed task's, unless it is one of `other_tasks`."""
        kind = HarmKind.of(finding)
        is_own_loss = kind is HarmKind.LOST and finding.task not in other_tasks
        task = trigger.task if is_own_loss and trigger.task else finding.task
        is_early = finding.diagnosis is Diagnosis.PUBLISHED_BEFORE_COMMIT
        return cls(kind, trigger, finding, task, mechanism=Mechanism.EARLY_PUBLICATION if is_early else None)

    @classmethod
    def from_document(cls, document: Mapping[str, Any], row: CrashRow) -> Self:
        (finding,) = from_documents([document])
        effects = tuple(row.effects[position] for position in document["effects"])
        rating = Rating(Occasion(document["takes"]), Damage(document["leaves"])) if "takes" in document else UNRATED
        mechanism = MECHANISMS.get(str(document.get("mechanism", finding.remedy.value)))
        return cls(HarmKind.of(finding), row.point, finding, str(document["harmed_task"]), effects, rating, mechanism)

    def to_document(self, row_effects: Sequence[EffectDifference]) -> dict[str, Any]:
        """Return the harm as a row stores it. It names its effects by their positions among the row's."""
        own_effects = set(self.effects)
        positions = [position for position, effect in enumerate(row_effects) if effect in own_effects]
        return {
            **to_document(self.finding),
            "harmed_task": self.task,
            "mechanism": self.mechanism.code if self.mechanism else None,
            "effects": positions,
            "severity": self.severity.value,
            "takes": self.rating.occasion.value,
            "leaves": self.rating.damage.value,
        }

    def with_mechanism(self, mechanism: Mechanism) -> Self:
        finding = replace(self.finding, remedy=Remedy(mechanism.advice.code))
        return replace(self, finding=finding, mechanism=mechanism)

    @property
    def severity(self) -> Severity:
        return self.rating.severity

    @property
    def cause(self) -> Diagnosis:
        return self.finding.diagnosis

    @property
    def remedy(self) -> Remedy:
        return self.finding.remedy

    @property
    def trial(self) -> Trial:
        return self.trigger.trial

    @property
    def is_error(self) -> bool:
        return self.trial.spec.is_error

    @property
    def is_overlap(self) -> bool:
        return self.trial.spec.is_overlap

    @property
    def racy_lock(self) -> str:
        """As in `OverlapResult`."""
        return self.row.overlap.racy_lock if self.row and self.row.overlap else ""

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
        if not (self.error and self.is_loss):
            return ""
        is_to_blame = self.error.failure or self.mechanism is Mechanism.FAILED_HANDLER
        return self.error.failed_handler if is_to_blame else ""

    @property
    def is_repeat(self) -> bool:
        return self.kind is HarmKind.REPEATED

    @property
    def has_expired_mark(self) -> bool:
        """Whether an effect was repeated because its mark had expired."""
        return self.mechanism is Mechanism.EXPIRED_MARK

    @property
    def restarts_batch(self) -> bool:
        """Whether a loop sent again the items that it had finished."""
        return self.mechanism is Mechanism.RESTARTED_BATCH

    @property
    def is_published_twice(self) -> bool:
        """Whether a later task repeated an effect because a publication's answer was lost."""
        if not (self.is_repeat and self.gap):
            return False
        point = self.trigger
        return self.gap.kind is EffectKind.PUBLISH and point.fault is Fault.ANSWER_LOST and self.task != point.task

    @property
    def is_loss(self) -> bool:
        """Whether work stayed undone, whether or not Celery recorded a failure."""
        return self.kind in (HarmKind.LOST, HarmKind.FAILED, *LOSSES_AFTER_ERROR)

    @property
    def is_dropped(self) -> bool:
        return self.is_loss and self.cause in _DROPPED

    @property
    def is_in_code(self) -> bool:
        """Whether its remedy is a change of the application's code, rather than of a setting."""
        return self.cause in _IN_CODE

    @property
    def is_crash_outcome(self) -> bool:
        """Whether a fault lost or repeated work of the request that it hit."""
        if not self.trial.is_fault or self.cause is Diagnosis.BREAKS_LATER_REQUESTS:
            return False
        return self.is_loss or self.is_repeat


def share_missing_effects(harms: Sequence[Harm], differences: Sequence[EffectDifference]) -> list[Harm]:
    """Give each missing effect to the loss of its own task, or else to that of the crashed task, or else to all."""
    losing_tasks = {harm.task for harm in harms if harm.is_loss and harm.is_crash_outcome}
    missing = [effect for effect in differences if effect.deviation is Deviation.MISSING]

    def is_explained(effect: EffectDifference, harm: Harm) -> bool:
        losers = [task for task in (effect.task, harm.trigger.task) if task in losing_tasks]
        return not losers or losers[0] == harm.task

    def add_effects(harm: Harm) -> Harm:
        if not harm.is_loss or harm.cause is Diagnosis.BREAKS_LATER_REQUESTS:
            return harm
        return replace(harm, effects=tuple(effect for effect in missing if is_explained(effect, harm)))

    return list(map(add_effects, harms))


def describe_differences(differences: Sequence[EffectDifference]) -> Iterator[Fact]:
    """Yield the facts that name the first few of these effects in a finding."""
    for difference in differences[:_MAX_FACTS]:
        lines = [line for line in (difference.where, difference.caller) if line]
        yield Fact.of(
            f"effect_{difference.deviation}",
            where=" ← ".join(lines) or difference.task,
            kind=difference.kind.value,
            target=difference.target,
            n=difference.count,
            expected=difference.expected,
        )
        has_other_data = difference.changed not in ((), (difference.target,))
        if has_other_data and difference.deviation is not Deviation.MISSING:
            yield Fact.of("effect_left", changed=", ".join(difference.changed))
