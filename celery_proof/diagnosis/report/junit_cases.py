"""Turn a diagnosis into JUnit test cases, for a CI server.

It reuses the sentences of the report that `render` builds. `experimento.output.junit` writes the XML.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Literal

from celery_proof.diagnosis.model import (
    DiagnosisReport,
    RiskVerdict,
    choose_exit_code,
    drop_tolerated,
    select_reported_verdicts,
)
from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.diagnosis.report import crash_table, error_text, headline, risk_details
from celery_proof.diagnosis.report.acceptance_text import describe_acceptances
from celery_proof.diagnosis.report.findings_text import name_finding
from celery_proof.diagnosis.report.second_run import warn_before_remedy
from celery_proof.diagnosis.report.stopped_text import list_stopped_cases
from celery_proof.proof.model.points import BASELINE
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.severity import Severity
from celery_proof.proof.wording import (
    format_difference,
    format_effect,
    format_outcome,
    format_point,
    list_sharing_notes,
)
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.catalogue import respell_settings
from experimento.causes.findings import format_evidence
from experimento.exits import Exit
from experimento.output import junit


def render_junit(report: DiagnosisReport) -> str:
    """Return JUnit XML with a test case per trial, risk and note. The results agree with the exit code."""
    deciding_report = drop_tolerated(report)  # with `--severity high`, it lacks the low results
    cases = list(list_stopped_cases(report))
    cases += list_crash_cases(deciding_report.crashes, report)
    if report.is_high_only:
        cases += _list_low_cases(report)
    cases += [_build_risk_case(report, verdict) for verdict in select_reported_verdicts(deciding_report)]
    cases += [junit.Case(note, "skipped", note) for note in headline.list_notes(report)]
    cases += [junit.Case(f"[[accept]] {line}") for line in describe_acceptances(report)]
    cases += [junit.Case(f"{format_effect(call)}: {note}") for call, note in error_text.list_call_notes(report)]

    # The headline says what a pass rests on, and keeps an inconclusive diagnosis from looking like one.
    is_met = choose_exit_code(report) is Exit.MET
    if is_met or not any(case.result for case in cases):
        cases.append(junit.Case(headline.format_headline(report), None if is_met else "skipped"))
    return junit.render(report.name, "diagnose", cases, datetime.fromtimestamp(report.time).astimezone())


def list_crash_cases(rows: Sequence[CrashRow], report: DiagnosisReport) -> Iterator[junit.Case]:
    """Yield a test case for each of these trials: failed if it did harm, skipped if undecided, otherwise passed."""
    for row in rows:
        outcome = format_outcome(row)
        output = [clean(row.request)]
        if row.outcome is CrashOutcome.NOTED or row.is_unexamined:
            output.append(outcome)  # JUnit shows no message for a case that passed
        output += crash_table.list_accepted(row)
        output += list_sharing_notes(row)
        yield junit.Case(
            name=_name_row(row, report),
            result=_choose_result(row),
            message=outcome,
            details=_explain_row(row, report),
            output="\n".join(output),
            seconds=row.seconds,
        )


def _name_row(row: CrashRow, report: DiagnosisReport) -> str:
    """Return the name of a trial's fault. In a proof without crashes, the row "no crash" is called "no error"."""
    if report.is_errors_only and row.point == BASELINE:
        return _("sin ningún error")
    return format_point(row.point)


def _choose_result(row: CrashRow) -> Literal["failure", "skipped"] | None:
    if crash_table.is_harmful(row):
        return "failure"
    if crash_table.is_unsettled(row):
        return "skipped"
    return None


def _explain_row(row: CrashRow, report: DiagnosisReport) -> str:
    """Return a line for each effect that differed, for each cause with its remedy, and for why there is no result."""
    lines = [format_difference(effect, is_error=bool(row.point.fault)) for effect in row.effects]
    for finding in row.findings:
        cause = crash_table.name_cause(finding.diagnosis, row)
        warning = warn_before_remedy(report, finding.remedy, [finding.task or row.point.task])
        remedy = f"{warning} {respell_settings(finding.remedy.text, report.names)}".lstrip()
        lines.append(f"{cause}: {format_evidence(finding)} {remedy}")
    lines.append(clean(row.why, 300))
    return "\n".join(lines).strip()


def _list_low_cases(report: DiagnosisReport) -> list[junit.Case]:
    """Return a passed case "low severity: …" for each low finding. Findings of the same name share one."""
    names = [name_finding(finding) for finding in rank_findings(report) if finding.severity is Severity.LOW]
    return [junit.Case(_("gravedad baja: {finding}", finding=name)) for name in dict.fromkeys(names)]


def _build_risk_case(report: DiagnosisReport, verdict: RiskVerdict) -> junit.Case:
    """Return a case that fails if a risk calls for a change, and is skipped if it only lacks evidence."""
    wording = risk_details.describe_verdict(report, verdict)
    details = "\n".join(f"{label}: {text}" for label, text in wording.rows)
    return junit.Case(wording.title, "failure" if verdict.counts else "skipped", wording.label, details)
