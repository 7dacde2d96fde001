"""Read the harms that a row stores, and decide which doubts remain beside an accepted or a low harm."""

from collections.abc import Sequence
from dataclasses import replace

from celery_accounting.effects.record import EffectKind
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import RETRIED
from experimento.causes.model import CHECK_BY_HAND, GATHER_EVIDENCE, UNDECIDED, Fact
from experimento.proof.model.harm import Harm, HarmKind, share_missing_effects
from experimento.proof.model.mechanism import MECHANISMS
from experimento.proof.model.points import (
    CrashPoint,
    Deviation,
    Doubt,
    EffectDifference,
    NextEffect,
    RequestEffect,
)
from experimento.proof.model.row import CrashOutcome, CrashRow
from experimento.proof.model.severity import Damage, Severity
from experimento.proof.model.steps import CrashStep


def list_row_harms(row: CrashRow, request_effects: Sequence[RequestEffect]) -> list[Harm]:
    """Return the harms of a row that are not accepted, each with that row and the effect at which its fault came."""
    if all("effects" in document for document in row.diagnoses):
        harms = [Harm.from_document(document, row) for document in row.diagnoses]
    else:
        harms = _migrate_findings(row)
    gap = _find_gap(row.point, request_effects)
    return [replace(harm, row=row, gap=gap) for harm in harms]


def add_error_doubt(row: CrashRow) -> CrashRow:
    """Give a finding to an error whose effects leave it undecided, so that it has a number and can be accepted."""
    if not (row.error and row.is_undecided) or any(
        HarmKind.of(finding) is HarmKind.UNDECIDED for finding in row.findings
    ):
        return row
    doubt = _make_doubt(row, Fact.of("error_undecided", why=row.why), row.effects)
    return replace(row, diagnoses=(*row.diagnoses, doubt.to_document(row.effects)))


def add_doubt_beside_low_harm(row: CrashRow) -> CrashRow:
    """With `--severity high`, a low harm fails as little as an accepted one, so it must not hide a high doubt."""
    harms = list_row_harms(row, ())
    if (
        not (harms and all(harm.severity is Severity.LOW for harm in harms))
        or row.doubt_rating.severity is Severity.LOW
    ):
        return row
    doubts = list_hidden_doubts(row, harms, accepted=harms, fact="beside_low")
    return replace(row, diagnoses=(*row.diagnoses, *(doubt.to_document(row.effects) for doubt in doubts)))


def list_hidden_doubts(
    row: CrashRow, harms: Sequence[Harm], accepted: Sequence[Harm], fact: str = "beside_accepted"
) -> list[Harm]:
    """Keep an accepted row undecided if it also has unexplained effects."""
    lost_tasks = {harm.task for harm in accepted if harm.is_loss}
    explaining = [harm for harm in harms if harm.is_crash_outcome or harm in accepted]
    explained = {(effect.kind, effect.target) for harm in explaining for effect in harm.effects}

    has_given_up = row.point.is_permanent or bool(row.error and row.error.failure)
    has_content_finding = not row.error or any(harm.cause is Diagnosis.OTHER_CONTENT for harm in harms)

    def is_open(effect: EffectDifference) -> bool:
        if has_given_up and effect.deviation in (Deviation.MISSING, Deviation.UNEXPECTED):
            return False  # work that gives up omits effects, and its handler may add some
        if effect.deviation.is_harm:
            return (effect.kind, effect.target) not in explained
        if effect.deviation is Deviation.ALTERED and has_content_finding:
            return False
        return not row.is_counted and not (effect.deviation is Deviation.UNSEEN and effect.task in lost_tasks)

    unsure = {CrashOutcome.UNKNOWN}
    if not (row.is_counted or row.is_compared):
        unsure.add(CrashOutcome.RAN_TWICE)
    doubts = [effect for effect in row.effects if is_open(effect)]
    subjects = [f"{effect.kind} {effect.target}" for effect in doubts]
    subjects += [task for task, outcome in row.others.items() if outcome in unsure]
    is_optional = row.point.may_stay_undecided or (row.point.is_supplementary and not row.needs_result)
    if not subjects or is_optional:
        return []
    evidence = Fact.of(fact, subjects=", ".join(dict.fromkeys(subjects)))
    # The row's rating may be that of a repeated payment, which does not make a doubtful child process one.
    is_payment_explained = any(harm.is_repeat and harm.rating.damage is Damage.PAYMENT for harm in explaining)
    if is_payment_explained and doubts and all(effect.kind is not EffectKind.HTTP for effect in doubts):
        row = replace(row, doubt_rating=row.doubt_rating._replace(damage=Damage.UNKNOWN))
    return [_make_doubt(row, evidence, doubts)]


def drop_isolation_doubts(row: CrashRow) -> CrashRow:
    """Release 1.5 read rows under SERIALIZABLE. A file that passed then must not become inconclusive without them."""

    def is_isolation_doubt(harm: Harm) -> bool:
        doubts = {effect.doubt for effect in harm.effects if not effect.deviation.is_harm}
        return harm.kind is HarmKind.UNDECIDED and doubts == {Doubt.ISOLATION}

    harms = list_row_harms(row, ())
    rest = [harm for harm in harms if not is_isolation_doubt(harm)]
    if len(rest) == len(harms) or has_unknown_task(row):
        return row
    return replace(
        row,
        diagnoses=tuple(harm.to_document(row.effects) for harm in rest),
        are_doubts_accepted=all(harm.kind is not HarmKind.UNDECIDED for harm in rest),
    )


def drop_lone_abandoned_lock(row: CrashRow) -> CrashRow:
    """Release 1.5 did not look for a dropped task's lock. A file that accepted that task's loss must still pass."""
    causes = {finding.diagnosis for finding in row.findings}
    return replace(row, diagnoses=()) if causes == {Diagnosis.STALE_LOCK} and not row.next_tick else row


def has_unknown_task(row: CrashRow) -> bool:
    """Return whether a trial did not show how some task ended. More than an effect is then in doubt."""
    is_own_unknown = row.outcome is CrashOutcome.UNKNOWN and bool(row.why) and not row.error
    return is_own_unknown or CrashOutcome.UNKNOWN in row.others.values()


def _make_doubt(row: CrashRow, evidence: Fact, effects: Sequence[EffectDifference]) -> Harm:
    remedy = CHECK_BY_HAND if effects and not has_unknown_task(row) else GATHER_EVIDENCE
    doubt = Harm.blame(HarmKind.UNDECIDED, row.point, UNDECIDED.blame(evidence, remedy=remedy), effects)
    return replace(doubt, rating=row.doubt_rating)


def _find_gap(point: CrashPoint, request_effects: Sequence[RequestEffect]) -> NextEffect | RequestEffect | None:
    """Return the effect that a crash came just before. The step PUBLISHED follows a task's first publication."""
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
    if harm.cause is Diagnosis.OTHER_CONTENT:
        return [effect for effect in effects if effect.deviation is Deviation.ALTERED]
    if harm.kind is HarmKind.UNDECIDED:
        return [effect for effect in effects if effect.deviation in (Deviation.UNSEEN, Deviation.UNEXPECTED)]
    if not harm.is_repeat:
        return []
    repeats = [effect for effect in effects if effect.deviation is Deviation.REPEATED and effect.task == harm.task]
    if not harm.is_error:
        return repeats
    facts = [fact.values for fact in harm.finding.evidence if fact.code == "effect_repeated"]
    named = {(fact.get("kind"), fact.get("target")) for fact in facts}
    return [effect for effect in repeats if (effect.kind.value, effect.target) in named] or repeats
