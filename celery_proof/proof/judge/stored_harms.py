"""Read the harms that a row stores, and decide which doubts remain beside an accepted or a low harm.

A *row* is one trial's stored verdict, from `verdict.make_row`. The diagnosis calls these functions afterwards, when
it applies `[[accept]]` and `--severity`. A row shows only its worst result, so excusing that must not hide the rest.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from celery_accounting.effects.record import EffectKind
from celery_proof.proof.model.harm import Harm, HarmKind, share_missing_effects
from celery_proof.proof.model.mechanism import MECHANISMS
from celery_proof.proof.model.points import CrashPoint, Deviation, Doubt, EffectDifference, NextEffect, RequestEffect
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.severity import Damage, Severity
from celery_proof.proof.model.steps import CrashStep
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import RETRIED
from experimento.causes.model import CHECK_BY_HAND, GATHER_EVIDENCE, NARROW_FALLBACK, UNDECIDED, Fact


def list_row_harms(row: CrashRow, request_effects: Sequence[RequestEffect]) -> list[Harm]:
    """Return the harms of a row that are not accepted, each with that row and the effect at which its fault came."""
    has_current_format = all("effects" in document for document in row.diagnoses)
    if has_current_format:
        harms = [Harm.from_document(document, row) for document in row.diagnoses]
    else:
        harms = _migrate_findings(row)
    gap = _find_gap(row.point, request_effects)
    return [replace(harm, row=row, gap=gap) for harm in harms]


def add_error_doubt(row: CrashRow) -> CrashRow:
    """Return the row of an undecided error with a finding for that doubt, so that the user can accept it."""
    if not (row.error and row.is_undecided):
        return row
    has_finding_already = any(HarmKind.of(finding) is HarmKind.UNDECIDED for finding in row.findings)
    if has_finding_already:
        return row
    doubt = _make_doubt(row, Fact.of("error_undecided", why=row.why), row.effects)
    return replace(row, diagnoses=(*row.diagnoses, doubt.to_document(row.effects)))


def add_doubt_beside_low_harm(row: CrashRow) -> CrashRow:
    """Return the row with a finding for its unexplained effects, if those may be high and all its harms are low.

    With `--severity high`, a low harm passes as an accepted one does, so it must not hide a high doubt.
    """
    harms = list_row_harms(row, ())
    has_only_low_harms = {harm.severity for harm in harms} == {Severity.LOW}
    if not has_only_low_harms:
        return row
    if row.doubt_rating.severity is Severity.LOW:
        return row
    doubts = list_hidden_doubts(row, harms, accepted=harms, fact="beside_low")
    return replace(row, diagnoses=(*row.diagnoses, *(doubt.to_document(row.effects) for doubt in doubts)))


def list_hidden_doubts(
    row: CrashRow, harms: Sequence[Harm], accepted: Sequence[Harm], fact: str = "beside_accepted"
) -> list[Harm]:
    """Return one undecided harm for the effects and tasks that a row's harms do not explain, or an empty list.

    A retry charges twice, and also runs `convert` twice. Accepting the charge does not explain `convert`.
    """
    known = _KnownHarms(harms, accepted)
    doubts = [effect for effect in row.effects if not _is_explained(effect, row, known)]
    names = [f"{effect.kind} {effect.target}" for effect in doubts] + _list_undecided_tasks(row)
    if not names:
        return []

    # The row's rating may be that of a repeated payment, which does not make a doubtful child process one.
    may_doubt_be_payment = not doubts or any(map(_may_be_payment, doubts))
    if known.has_repeated_payment and not may_doubt_be_payment:
        row = replace(row, doubt_rating=row.doubt_rating._replace(damage=Damage.UNKNOWN))
    evidence = Fact.of(fact, subjects=", ".join(dict.fromkeys(names)))
    return [_make_doubt(row, evidence, doubts)]


@dataclass(frozen=True, slots=True)
class _KnownHarms:
    """The harms that a row already has, and those of them that the user accepts."""

    harms: Sequence[Harm]
    accepted: Sequence[Harm]

    def lists(self, effect: EffectDifference) -> bool:
        """Return whether some harm accounts for this very difference. A second receipt explains no lost reminder."""
        return any(effect in harm.effects for harm in self._explaining)

    @property
    def accepted_lost_tasks(self) -> set[str]:
        return {harm.task for harm in self.accepted if harm.is_loss}

    @property
    def has_other_content(self) -> bool:
        return any(harm.cause is Diagnosis.OTHER_CONTENT for harm in self.harms)

    @property
    def has_repeated_payment(self) -> bool:
        return any(harm.is_repeat and harm.rating.damage is Damage.PAYMENT for harm in self._explaining)

    @property
    def _explaining(self) -> list[Harm]:
        """The harms that account for their effects: the fault's own outcomes, and any that is accepted."""
        return [harm for harm in self.harms if harm.is_crash_outcome or harm in self.accepted]


def _may_be_payment(effect: EffectDifference) -> bool:
    if effect.is_payment is None:
        return effect.kind is EffectKind.HTTP
    return effect.is_payment


def _is_explained(effect: EffectDifference, row: CrashRow, known: _KnownHarms) -> bool:
    """Return whether a difference needs no finding of its own."""
    # A task that gives up skips its remaining effects, and its error handler may add others.
    has_failed = row.error and row.error.failure
    has_given_up = has_failed or row.point.is_permanent
    if has_given_up and effect.deviation in (Deviation.MISSING, Deviation.UNEXPECTED):
        return True

    # Some harm has to list what is missing or repeated, and what may be a second charge.
    if effect.deviation.is_harm or effect.doubt is Doubt.SECOND_CALL:
        return known.lists(effect)

    if row.is_counted:  # the agent or a witness counted the effects, which settles the remaining doubts
        return True
    if effect.deviation is Deviation.ALTERED:
        # After a crash, other content always gets its own finding. After an error, it may not.
        return not row.error or known.has_other_content
    if effect.deviation is Deviation.UNSEEN:  # accepting a task's loss accepts whatever it would have done
        return effect.task in known.accepted_lost_tasks
    return False


def _list_undecided_tasks(row: CrashRow) -> list[str]:
    """Return the other tasks that the fault hit, and whose end is unknown or whose second run nothing checked."""
    undecided = {CrashOutcome.UNKNOWN}
    if not (row.is_counted or row.is_compared):
        undecided.add(CrashOutcome.RAN_TWICE)
    return [task for task, outcome in row.others.items() if outcome in undecided]


def has_unknown_task(row: CrashRow) -> bool:
    """Return whether a trial did not show how some task ended. More than an effect is then in doubt."""
    if CrashOutcome.UNKNOWN in row.others.values():
        return True
    if row.error:  # an error has a result only if all its tasks ended
        return False
    return row.outcome is CrashOutcome.UNKNOWN and bool(row.why)  # `why` is empty if only effects are in doubt


def _make_doubt(row: CrashRow, evidence: Fact, effects: Sequence[EffectDifference]) -> Harm:
    """Return an undecided harm. The user can check doubtful effects by hand, but an unknown end needs more evidence."""
    remedy = CHECK_BY_HAND if effects and not has_unknown_task(row) else GATHER_EVIDENCE
    if any(effect.doubt is Doubt.SECOND_CALL for effect in effects):
        remedy = NARROW_FALLBACK
    doubt = Harm.blame(HarmKind.UNDECIDED, row.point, UNDECIDED.blame(evidence, remedy=remedy), effects)
    return replace(doubt, rating=row.doubt_rating)


def _find_gap(point: CrashPoint, request_effects: Sequence[RequestEffect]) -> NextEffect | RequestEffect | None:
    """Return the effect that failed, or that a crash came just before. The report shows its line.

    A crash at the step PUBLISHED names no effect. It comes before the one that follows the task's first publication.
    """
    if point.step is not CrashStep.PUBLISHED:
        return point.effect
    effects = (effect for effect in request_effects if effect.task == point.task)
    for effect in effects:
        if effect.kind is EffectKind.PUBLISH:
            return next(effects, None)
    return None


def _migrate_findings(row: CrashRow) -> list[Harm]:
    """Return the harms of a row from before release 1.6, whose findings do not name their effects."""
    harms = [
        Harm.from_finding(finding, row.point, row.others) for finding in row.findings if finding.outcome != RETRIED
    ]
    harms = [replace(harm, effects=tuple(_guess_effects(harm, row.effects))) for harm in harms]
    harms = [replace(harm, mechanism=MECHANISMS.get(harm.remedy.value)) for harm in harms]
    return share_missing_effects(harms, row.effects)


def _guess_effects(harm: Harm, effects: Sequence[EffectDifference]) -> list[EffectDifference]:
    """Return the differences that a harm stored before release 1.6 is probably about. A loss gets none here."""
    if harm.cause is Diagnosis.OTHER_CONTENT:
        return [effect for effect in effects if effect.deviation is Deviation.ALTERED]
    if harm.kind is HarmKind.UNDECIDED:
        return [effect for effect in effects if effect.deviation in (Deviation.UNSEEN, Deviation.UNEXPECTED)]
    if not harm.is_repeat:
        return []
    repeats = [effect for effect in effects if effect.deviation is Deviation.REPEATED and effect.task == harm.task]
    if not harm.is_error:
        return repeats
    # After an error, each repeat has its own finding, whose evidence may name it.
    facts = [fact.values for fact in harm.finding.evidence if fact.code == "effect_repeated"]
    named = {(fact.get("kind"), fact.get("target")) for fact in facts}
    return [effect for effect in repeats if (effect.kind.value, effect.target) in named] or repeats
