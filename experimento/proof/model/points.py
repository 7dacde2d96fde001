"""The points at which a fault is injected, and the effects as a report names them."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import Fault
from experimento.causes.trials import Trial
from experimento.proof.model.steps import CrashStep


class Deviation(StrEnum):
    """How an effect of a crashed request differs from the request without a crash."""

    MISSING = "missing"
    REPEATED = "repeated"
    UNEXPECTED = "unexpected"  # only the crashed request has it, so the row is undecided
    ALTERED = "altered"  # its content differs where the requests without a crash agree, so the row is undecided
    UNSEEN = "unseen"  # the agent cannot tell what it did, so the row is undecided

    @property
    def is_harm(self) -> bool:
        return self in (Deviation.MISSING, Deviation.REPEATED)


class Doubt(StrEnum):
    """Why the rows do not decide a repeated write. The first five are the agent's `Obstacle`."""

    DATABASE = "database"
    REFUSED = "refused"
    SIZE = "size"
    OTHER_WRITERS = "other_writers"
    STATEMENT = "statement"
    VALUE = "value"  # a value cannot be read, or may be a time or a generated key
    OVERWRITTEN = "overwritten"  # a later write replaced the repeat's value, and may have used it
    SHARED = "shared"  # a task worked for several requests, and nothing shows which part was this one's


@dataclass(frozen=True, slots=True)
class EffectDifference:
    """One effect that a crash changed, or may have changed."""

    deviation: Deviation
    task: str  # the name of the task that has the effect, or of the web server's `[[process]]`
    kind: EffectKind
    target: str
    where: str  # the application's `file:line`
    count: int = 0  # how often it happened
    expected: int = 0  # how often it happens without a crash
    caller: str = ""  # the calling line, if `where` is in a helper that has several callers
    changed: tuple[str, ...] = ()  # where a repeated statement left other data: `orders.points`, or `audit` for rows
    doubt: Doubt | None = None  # why its rows are undecided
    own_line: str = ""  # the line in the task's own function or in the view, if that is not `where`

    @property
    def is_uncountable(self) -> bool:
        """Whether a mail or an HTTP call had different content, which a witness cannot check by counting."""
        return self.deviation is Deviation.ALTERED and self.kind in (EffectKind.MAIL, EffectKind.HTTP)


@dataclass(frozen=True, slots=True)
class NextEffect:
    """The effect before which a crash is made."""

    kind: EffectKind
    target: str
    where: str
    site: str  # `Effect.site`, which identifies the effect across requests
    occurrence: int = 1  # its position among that site's operations in one run, from 1
    number: int = 0  # its position among the run's operations that changed something, from 1
    follows_early_publication: bool = False  # it is the commit of a transaction that has published a task
    caller: str = ""  # the calling line, if `where` is in a helper that has several callers
    own_line: str = ""  # the line in the task's own function or in the view, if that is not `where`
    follows_lock: bool = False  # so far, the run has only set keys in Redis


@dataclass(frozen=True, slots=True)
class RequestEffect:
    """An effect of the request without a crash. An effect that a loop repeats is listed once."""

    task: str  # the task's name, or the name of the web server's `[[process]]`
    kind: EffectKind
    target: str
    where: str
    site: str  # `Effect.site`, which identifies the effect across requests
    caller: str = ""  # the calling line, if `where` is in a helper that has several callers
    own_line: str = ""  # the line in the task's own function or in the view, if that is not `where`


@dataclass(frozen=True, slots=True)
class CrashPoint:
    """One crash to make, or one error to inject."""

    task: str  # the task's name; in a crash of the web server, the name of that `[[process]]`
    step: CrashStep
    trial: Trial  # the kind of fault
    attempt: int = 1  # above 1, a retry
    process: str = ""  # the name of the `[[process]]` table that runs it; empty if the file has none
    call: int = 1  # which task to crash, if the request publishes several independent ones with this name
    effect: NextEffect | None = None  # the effect to crash before, or to fail; set only at the step EFFECT
    fault: Fault | None = None  # how that effect fails; None for a crash
    is_permanent: bool = False  # it fails on every attempt


BASELINE = CrashPoint("", CrashStep.NONE, Trial.BASELINE)


def name_effect(kind: str, target: str) -> str:
    """Return an effect as the experiment file lists it. A mail server's address differs between environments."""
    return str(kind) if kind == EffectKind.MAIL else f"{kind} {target}".strip()


def list_lines(effect: EffectDifference | NextEffect | RequestEffect) -> list[str]:
    """Return the source lines of an effect from the outside in: the task's own line, and then its helpers'."""
    return [line for line in dict.fromkeys((effect.own_line, effect.caller, effect.where)) if line]


def has_missing(differences: Iterable[EffectDifference]) -> bool:
    """Return whether some effect is missing."""
    return any(difference.deviation is Deviation.MISSING for difference in differences)
