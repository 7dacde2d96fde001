"""Read the harms that a diagnosis stores."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from celery_accounting.effects.record import EffectKind
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import RETRIED
from experimento.diagnosis.model import DiagnosisReport
from experimento.proof.model.harm import Harm, HarmKind, share_missing_effects
from experimento.proof.model.points import BASELINE, CrashPoint, Deviation, EffectDifference, NextEffect, RequestEffect
from experimento.proof.model.row import CrashRow
from experimento.proof.model.steps import CrashStep
from experimento.proof.under_load import Proof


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
    trigger = replace(BASELINE, trial=proof.trial)  # it hit any task, at any step
    return [Harm.from_finding(finding, trigger) for finding in proof.findings if finding.outcome != RETRIED]


def list_row_harms(row: CrashRow, request_effects: Sequence[RequestEffect]) -> list[Harm]:
    if all("effects" in document for document in row.diagnoses):
        harms = [Harm.from_document(document, row) for document in row.diagnoses]
    else:
        harms = _migrate_findings(row)
    gap = _find_gap(row.point, request_effects)
    return [replace(harm, row=row, gap=gap) for harm in harms]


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
