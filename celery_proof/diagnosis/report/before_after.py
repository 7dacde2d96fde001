"""Compare a diagnosis with an earlier one. What only one of them tried is never called fixed."""

from collections.abc import Iterable, Sequence
from datetime import datetime

from celery_proof.diagnosis.model import (
    ENDED_EARLY,
    ENDED_UNCOMMITTED,
    UNCRASHED,
    DiagnosisReport,
    RiskState,
    judge_risks,
    judge_untriggered_cause,
)
from celery_proof.diagnosis.report import crash_table, error_text
from celery_proof.diagnosis.report.risk_text import STATES, format_proof
from celery_proof.proof.model.row import CrashRow
from celery_proof.proof.wording import ABSENT
from comun.i18n.language import _
from experimento.causes.catalogue import Diagnosis
from experimento.output.document import Block, Details, OnPage, Paragraph, Section, Table, Untrusted


def build_comparison(before: DiagnosisReport, report: DiagnosisReport) -> Section:
    tables: list[Block] = [*_tabulate_changes(before, report)]
    crashes = crash_table.tabulate_changed_crashes(before.crash_rows, report.crash_rows)
    if crashes.rows and not report.is_errors_only:
        folded = Details(_("Caídas cuyo resultado cambió"), [crashes])
        tables.append(OnPage([folded]))
    if (errors := error_text.tabulate_changed_errors(before.error_rows, report.error_rows)).rows:
        folded = Details(_("Errores cuyo resultado cambió"), [errors])
        tables.append(OnPage([folded]))
    title = _("Antes y después · comparado con el diagnóstico del {time}", time=format_time(before))
    return Section(title, tables or [Paragraph([_("No cambió nada.")])])


def _tabulate_changes(before: DiagnosisReport, after: DiagnosisReport) -> list[Table]:
    """Return the changed settings, the state of each risk, and the effect of each fault, before and after."""
    sides = (_("Antes"), _("Después"))
    settings = [
        (name, *values)
        for name in {**before.settings, **after.settings}
        if len(set(values := [report.settings.get(name, ABSENT) for report in (before, after)])) > 1
    ]
    relevant_verdicts = [verdict for report in (before, after) for verdict in judge_risks(report) if verdict.counts]
    predicted = {verdict.diagnosis for verdict in relevant_verdicts if verdict.risk and not verdict.risk.is_tradeoff}
    risks = []
    titles = {verdict.diagnosis: verdict.title for verdict in relevant_verdicts}
    for cause, title in titles.items():
        earlier = _format_state(before, after, cause, was_predicted=cause in predicted)
        later = _format_state(after, before, cause, was_predicted=cause in predicted)
        risks.append((title, earlier, later))
    lines = [{proof.fault: format_proof(proof) for proof in report.proofs} for report in (before, after)]
    faults = [(fault, *(side.get(fault, ABSENT) for side in lines)) for fault in lines[1] | lines[0]]
    tables = ((_("Ajuste"), settings), (_("Riesgo"), risks), (_("Fallo"), faults))
    return [make_table((title, *sides), rows) for title, rows in tables if rows]


def make_table(titles: Sequence[str], rows: Iterable[Iterable[str]]) -> Table:
    return Table(titles, [[*map(Untrusted, row)] for row in rows], is_prose=True)


def _format_state(report: DiagnosisReport, other: DiagnosisReport, cause: Diagnosis, *, was_predicted: bool) -> str:
    """Return the worst state of a cause. The settings rule it out only if it `was_predicted` from settings."""
    verdicts = [verdict for verdict in judge_risks(report) if verdict.diagnosis is cause]
    if relevant_verdicts := [verdict for verdict in verdicts if verdict.counts]:
        state = relevant_verdicts[0].state
        is_still_possible = state is RiskState.NOT_SEEN  # in this table, "Not seen" is for a cause that has gone
        return _(STATES[RiskState.PREDICTED if is_still_possible else state])
    if _omits_errors(report, other, cause):
        return _(STATES[RiskState.UNTRIED])
    if cause in report.accepted_causes:
        return _("Aceptado")
    is_unconfirmed = cause.cause.is_observed and any(fact.code == ENDED_UNCOMMITTED for fact in report.unexamined)
    rests_on_proof = report.is_proved and (cause.cause.is_observed or not was_predicted)
    if is_unconfirmed or (rests_on_proof and _omits_tasks(report, other, cause)):
        return _(STATES[RiskState.UNTRIED])
    if was_predicted and (verdicts or all(note.code in UNCRASHED for note in report.notes)):
        return _("Solo un límite") if verdicts else _("Sin riesgo")
    state = judge_untriggered_cause(report, cause)
    if state is RiskState.UNTRIED and _repeats_faults(report, other, cause):
        state = RiskState.NOT_SEEN
    return _(STATES[state])


def _repeats_faults(report: DiagnosisReport, other: DiagnosisReport, cause: Diagnosis) -> bool:
    """Return whether a report decided each kind of fault with which the other one showed a cause in some task."""
    shown = _list_rows_with_cause(other.crashes, cause)
    faults = {(row.point.task, row.point.trial) for row in shown}
    rows = [row for row in report.crashes if (row.point.task, row.point.trial) in faults]
    is_complete = bool(faults) and faults == {(row.point.task, row.point.trial) for row in rows}
    return is_complete and not any(row.is_undecided for row in rows)


def _omits_tasks(report: DiagnosisReport, other: DiagnosisReport, cause: Diagnosis) -> bool:
    """Return whether a proof left out a task in which the other report found a cause."""
    tasks = {row.point.task for row in _list_rows_with_cause(other.crashes, cause) if row.point.task}
    tasks |= {task for risk in other.risks if risk.diagnosis is cause and not risk.is_tradeoff for task in risk.tasks}
    return not tasks <= report.list_examined_tasks(other)


def _list_rows_with_cause(rows: Iterable[CrashRow], cause: Diagnosis) -> list[CrashRow]:
    return [row for row in rows if any(finding.diagnosis is cause for finding in row.findings)]


def _omits_errors(report: DiagnosisReport, other: DiagnosisReport, cause: Diagnosis) -> bool:
    """Return whether a report left out an error with which the other one showed a cause."""
    shown = _list_rows_with_cause(other.error_rows, cause)
    untried_tasks = {row.point.task for row in shown} - {row.point.task for row in report.error_rows}
    has_ended_early = report.has_note(*ENDED_EARLY)
    return bool(untried_tasks or (shown and has_ended_early))


def format_time(report: DiagnosisReport) -> str:
    return f"{datetime.fromtimestamp(report.time).astimezone():%Y-%m-%d %H:%M:%S}"
