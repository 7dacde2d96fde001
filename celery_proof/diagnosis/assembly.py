"""The last steps of a proof's diagnosis, which are the same after running the proof and after replaying it."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis.acceptance import apply_acceptances
from celery_proof.diagnosis.deployment import Deployment
from celery_proof.diagnosis.frames import add_frames
from celery_proof.diagnosis.harms import list_harms
from celery_proof.diagnosis.model import EARLY_WRITES, DiagnosisReport
from celery_proof.diagnosis.report.assumptions import list_assumptions
from celery_proof.diagnosis.report.patch_text import WEAK_BASELINES
from celery_proof.diagnosis.report.risk_text import format_task_names
from celery_proof.diagnosis.risk_rating import rate_after_proof
from celery_proof.diagnosis.unmatched import check_column_names, check_effect_names
from celery_proof.proof.compare.flaws import list_calls_with_fixed_key, list_failing_calls, list_hanging_calls
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.points import BASELINE, name_effect
from celery_proof.proof.model.severity import Damage, Severity
from celery_proof.proof.wording import explain_unexamined_overlap, format_point
from experimento.causes.crashed import CHECK_PREPARED_WORK, ONLY_READS, PREPARE_WORK
from experimento.causes.model import Fact
from experimento.system.reading import System

_DOUBTS = ("undecided_errors", "undecided_overlap", "unread_repeat")


def add_usual_effects(
    report: DiagnosisReport, usual: UsualRequest | None, deployment: Deployment, *, has_errors: bool
) -> DiagnosisReport:
    """Give a report the effects of the request without a fault, and rate its risks by that request's times."""
    if usual is None:
        return report
    report = _note_early_writes(_add_reading_doubts(report, usual), usual)
    described = replace(
        _note_possible_sweepers(_note_weak_baselines(report, usual), usual, deployment),
        risks=tuple(rate_after_proof(risk, deployment, usual, report.crashes) for risk in report.risks),
        effects=usual.effect_count,
        request_effects=tuple(usual.list_effects()),
        assumptions=list_assumptions(usual),
        unmatched=(*report.unmatched, *check_column_names(usual)),
        bookkeeping=tuple(usual.bookkeeping),
        hanging_calls=tuple(list_hanging_calls(usual)) if has_errors else (),
        equal_calls=tuple(usual.list_equal_calls()),
    )
    return add_frames(described, usual)


def _add_reading_doubts(report: DiagnosisReport, usual: UsualRequest) -> DiagnosisReport:
    """Give the request without a fault an undecided harm for each task that may have found its work gone."""
    doubts = []
    remedy = CHECK_PREPARED_WORK if usual.has_prepare else PREPARE_WORK
    for task in _list_doubted_readers(usual):
        guesses = [Fact.of("run_record", effect=effect) for effect in usual.list_set_aside_writes()]
        case = ONLY_READS.blame(Fact.of("only_reads", task=task), *guesses, remedy=remedy)
        doubts.append(Harm.blame(HarmKind.UNDECIDED, replace(BASELINE, task=task), case).to_document(()))
    rows = list(report.crashes)
    for position, row in enumerate(rows):
        if row.point == BASELINE:
            others = _drop_reading_doubts(row.diagnoses)  # a replay has the old ones
            rows[position] = replace(row, diagnoses=(*others, *doubts), accepted=_drop_reading_doubts(row.accepted))
    return replace(report, crashes=tuple(rows))


def _drop_reading_doubts(documents: Sequence[Mapping[str, Any]]) -> tuple[Mapping[str, Any], ...]:
    return tuple(document for document in documents if document["diagnosis"] != ONLY_READS.code)


def _list_doubted_readers(usual: UsualRequest) -> list[str]:
    """Return the tasks that only read, unless the file vouches for their work or the proof has ended without any."""
    return usual.list_reading_tasks() if usual.may_lack_work and not usual.lacks_work else []


def _note_early_writes(report: DiagnosisReport, usual: UsualRequest) -> DiagnosisReport:
    """Say under "Not examined" that a task which writes before it reads may have found no work."""
    unexamined = [fact for fact in report.unexamined if fact.code != EARLY_WRITES]  # a replay has the old one
    if usual.may_lack_work and (writes := usual.list_early_writes()):
        unexamined.append(Fact.of(EARLY_WRITES, effects=format_task_names(writes)))
    return replace(report, unexamined=tuple(unexamined))


def _note_weak_baselines(report: DiagnosisReport, usual: UsualRequest) -> DiagnosisReport:
    """Any fault looks harmless if the request never does its work. That is missing evidence."""
    notes = [note for note in report.notes if note.code not in WEAK_BASELINES]  # a replay has the old ones
    unexamined = [fact for fact in report.unexamined if fact.code not in WEAK_BASELINES]
    facts = []
    for code, calls in (("failing_call", list_failing_calls(usual)), ("fixed_key", list_calls_with_fixed_key(usual))):
        facts += [Fact.of(code, effect=name_effect(call.kind, call.target), where=call.where) for call in calls]
    if usual.lacks_work:
        notes.append(Fact.of("no_work", tasks=format_task_names(list(usual.runs))))
    elif usual.runs and usual.is_idle and not (facts or usual.has_witness or _list_doubted_readers(usual)):
        facts.append(Fact.of("idle_tasks", tasks=format_task_names(list(usual.runs))))
    return replace(report, notes=(*notes, *facts), unexamined=tuple(unexamined))


def _note_possible_sweepers(report: DiagnosisReport, usual: UsualRequest, deployment: Deployment) -> DiagnosisReport:
    """A task that recovers old jobs every hour is a real fix, which the proof does not wait for."""
    unexamined = [fact for fact in report.unexamined if fact.code != "late_sweepers"]  # a replay has the old one
    periodic_tasks = {task for worker in deployment.workers for task in worker.intervals} - usual.runs.keys()
    lost_work = [harm for harm in list_harms(report) if harm.is_loss and harm.rating.damage is not Damage.RESULT]
    has_high_loss = any(harm.severity is Severity.HIGH for harm in lost_work)
    if periodic_tasks and has_high_loss:
        unexamined.append(Fact.of("late_sweepers", tasks=format_task_names(sorted(periodic_tasks))))
    return replace(report, unexamined=tuple(unexamined))


def apply_experiment_file(
    report: DiagnosisReport, system: System, seen_effects: Collection[tuple[EffectKind, str]]
) -> DiagnosisReport:
    """Set aside the harm that the file accepts, and name the file's entries that match nothing."""
    report = _note_untried_overlaps(apply_acceptances(report))
    return replace(report, unmatched=(*report.unmatched, *check_effect_names(system, report, seen_effects)))


def _note_untried_overlaps(report: DiagnosisReport) -> DiagnosisReport:
    """List under "Not examined" the overlaps that have no result, and need none."""
    unexamined = [fact for fact in report.unexamined if fact.code not in _DOUBTS]  # a replay has the old ones
    unexamined += [
        Fact.of("undecided_overlap", point=format_point(row.point), why=explain_unexamined_overlap(row))
        for row in report.overlap_rows
        if row.is_unexamined
    ]
    return replace(report, unexamined=tuple(unexamined))


def note_ignored_effects(ignored: Sequence[str]) -> list[Fact]:
    """Return the entry of "Not examined" for `[app] ignore_effects`, or an empty list."""
    return [Fact.of("ignored_effects", effects=format_task_names(ignored))] if ignored else []
