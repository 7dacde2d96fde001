"""Write "Each risk in detail" and "Limits of these settings": the evidence, the remedy and the price of each cause.

`render` puts these sections among a report's details, and `junit_cases` reuses their lines. A *verdict* is one cause
with its evidence. Its `risk` is the setting that predicted it, if any, and its `findings` are what the faults showed.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from celery_proof.diagnosis.model import (
    DiagnosisReport,
    Risk,
    RiskState,
    RiskVerdict,
    judge_risks,
    select_reported_verdicts,
)
from celery_proof.diagnosis.report.risk_text import (
    STATES,
    describe_patch_notes,
    explain_risk,
    explain_test_outcome,
    format_setting,
    format_task_names,
    is_patched,
    label_texts,
    quote,
)
from celery_proof.diagnosis.report.second_run import warn_before_finding, warn_before_remedy
from celery_proof.proof.model.points import Deviation
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.catalogue import SETTINGS, Remedy, respell_settings
from experimento.causes.findings import Finding, format_count, format_evidence
from experimento.judgement.wording import capitalise_first
from experimento.output.document import Bullets, Details, Document, Emphasis, Item, OnPage, Paragraph, Section, Styled


class VerdictText(NamedTuple):
    """A verdict in words. `rows` holds labels and texts."""

    state: RiskState
    label: str
    title: str
    rows: list[tuple[str, str]]
    link: str
    anchor: str = ""  # the id of its element on the page


def build_risks(report: DiagnosisReport, *, is_brief: bool) -> Section:
    """Return "Each risk in detail", with a subsection for each verdict that calls for a change or for evidence."""
    sections = []
    anchored_causes = set()
    for verdict in select_reported_verdicts(report):
        cause = verdict.diagnosis
        # "What can go wrong" already gives each remedy, unless it only points to the text to paste.
        shows_remedy = is_patched(report, verdict) and not is_brief
        rows = list(_list_evidence(report, verdict, omitted=_list_findings_shown_elsewhere(verdict)))
        rows += _list_remedies(report, verdict, prices_only=not shows_remedy)

        links = [Styled(_("Documentación de Celery"), link=cause.link)] if cause.link else []
        blocks: Document = [Bullets(label_texts(rows)), OnPage([Paragraph(links, Emphasis.NOTE)])]
        anchor = "" if cause in anchored_causes else cause.value  # the tables link to a cause's first subsection
        anchored_causes.add(cause)
        sections.append(Section(capitalise_first(verdict.title), blocks, anchor=anchor))
    return Section(_("Detalle de cada riesgo"), sections)


def build_limits(report: DiagnosisReport) -> Section:
    """Return "Limits of these settings": the trade-offs that call for no change, such as a visibility timeout.

    If the text to paste changes a limit, show only its new value, after "With the new settings".
    The page adds "How to reduce these limits".
    """
    changed_limits = {fact.code for fact in report.patch.prices}
    limits = []
    remedies = []
    for verdict in judge_risks(report):
        if verdict.counts or not verdict.risk:
            continue
        if verdict.risk.fact.code in changed_limits:
            continue
        limits.append(quote(explain_risk(verdict.risk)))
        rows = [*_list_evidence(report, verdict), *_list_remedies(report, verdict)]
        remedies.append(Item(verdict.diagnosis.title, label_texts(rows)))

    limits += label_texts((_("Con los ajustes nuevos"), format_setting(fact, SETTINGS)) for fact in report.patch.prices)
    if not needs_other_settings(report):  # the patch's notes then explain the present values
        limits += map(quote, describe_patch_notes(report))
    how_to_reduce = Details(_("Cómo reducir estos límites"), [Bullets(remedies)])
    return Section(_("Límites de estos ajustes"), [Bullets(limits), OnPage([how_to_reduce])])


def needs_other_settings(report: DiagnosisReport) -> bool:
    """Return whether there is a text to paste, or a risk that is more than a trade-off."""
    return bool(report.patch.snippets) or any(not risk.is_tradeoff for risk in report.risks)


def describe_verdict(report: DiagnosisReport, verdict: RiskVerdict) -> VerdictText:
    """Return a verdict with all its lines: "Cause", "Tasks at risk", "Test", "Remedy" and "Price"."""
    cause = verdict.diagnosis
    rows = [(_("Causa"), explain_risk(verdict.risk))] if verdict.risk else []
    rows += _list_evidence(report, verdict)
    rows += _list_remedies(report, verdict)
    return VerdictText(verdict.state, _(STATES[verdict.state]), verdict.title, rows, cause.link, cause.value)


def _list_findings_shown_elsewhere(verdict: RiskVerdict) -> list[Finding]:
    """Return the evidence that "What can go wrong" already gives: that of injected errors, and of named effects."""
    return [finding for proof, finding in verdict.findings if proof.trial.spec.is_error or _names_effects(finding)]


def _names_effects(finding: Finding) -> bool:
    """Return whether a finding has a fact about an effect that differed, such as `effect_missing` for a lost mail."""
    return any(fact.code.removeprefix("effect_") in tuple(Deviation) for fact in finding.evidence)


def _list_evidence(
    report: DiagnosisReport, verdict: RiskVerdict, omitted: Sequence[Finding] = ()
) -> Iterator[tuple[str, str]]:
    """Yield labels and texts: "Tasks at risk", and a "Test" for what each fault showed, apart from `omitted`."""
    risk = verdict.risk
    if risk and risk.tasks:
        yield _("Tareas expuestas"), format_task_names(_list_tasks_at_risk(risk, verdict))
    for proof, finding in verdict.findings:
        if finding not in omitted:
            yield _("Prueba"), _describe_test(proof.fault, finding)
    if risk:
        outcome = explain_test_outcome(report, risk, verdict.state)
        if outcome:
            yield _("Prueba"), outcome


def _list_tasks_at_risk(risk: Risk, verdict: RiskVerdict) -> Sequence[str]:
    """Return a risk's tasks. For a trade-off that harmed some of them, return only those."""
    if not risk.is_tradeoff:
        return risk.tasks
    harmed_tasks = {finding.task for _proof, finding in verdict.findings}
    return [task for task in risk.tasks if task in harmed_tasks] or risk.tasks


def _describe_test(fault: str, finding: Finding) -> str:
    """Return the text after "Test:": the fault, how many requests it harmed, in which task, and the evidence."""
    outcome = format_count(finding)
    evidence_names_task = any(finding.task in fact.values.values() for fact in finding.evidence)
    if finding.task and not evidence_names_task:
        outcome += f" · `{clean(finding.task, 200)}`"
    return f"`{fault}`: {outcome}. {format_evidence(finding)}".strip()


def _list_remedies(
    report: DiagnosisReport, verdict: RiskVerdict, *, prices_only: bool = False
) -> Iterator[tuple[str, str]]:
    """Yield labels and texts: each "Remedy" and its "Price". A warning opens a remedy that may repeat effects."""
    for remedy in _choose_remedies(verdict):
        if not prices_only:
            tasks = [finding.task for _proof, finding in verdict.findings if finding.remedy is remedy]
            warning = warn_before_finding(report, [verdict]) or warn_before_remedy(report, remedy, tasks)
            yield _("Remedio"), f"{warning} {respell_settings(remedy.text, report.names)}".lstrip()
        yield _("Precio"), remedy.price


def _choose_remedies(verdict: RiskVerdict) -> list[Remedy]:
    """Return the remedies for what the faults showed, or the risk's own remedy if they showed nothing.

    A risk that was observed without a fault, such as a publication before its commit, always keeps its own.
    """
    needs_own_remedy = verdict.diagnosis.cause.is_observed or not verdict.findings
    if verdict.risk and needs_own_remedy:
        return [verdict.risk.remedy]
    return list(dict.fromkeys(finding.remedy for _proof, finding in verdict.findings))
