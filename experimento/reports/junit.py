"""Turn the verdicts into JUnit test cases: one per requirement and one for the accounting."""

from datetime import UTC, datetime

from comun.i18n.language import _
from experimento.causes import findings as finding_texts
from experimento.exits import Exit
from experimento.judgement.models import RequirementResult, Summary
from experimento.judgement.unmeasured import get_measured_count
from experimento.judgement.wording import count_partly_read, describe_requirement_verdict, explain_partly_read
from experimento.output import junit
from experimento.output.junit import Case
from experimento.reconciliation.findings import FINDING_TITLES
from experimento.reports.run_report import get_headline, is_answers_only, is_contradictory
from experimento.runs.run_folder import FINDINGS
from experimento.stats.verdict import Verdict


def render_junit(summary: Summary) -> str:
    """Render the summary so that a CI reaches the same result as from the exit code.

    A requirement that fails the run is a failure, and broken accounting is an error. An inconclusive requirement is
    skipped, like a failed JUnit assumption. So is a "not met" that does not survive the correction for multiple
    testing.
    """
    seconds = summary["run"]["seconds"]
    started = datetime.fromtimestamp(summary["run"]["started"] / 1e6, UTC)
    partly_read = count_partly_read(summary)
    cases = [_judge_requirement(item, partly_read)._replace(seconds=seconds) for item in summary["requirements"]]
    findings = finding_texts.format_findings(finding_texts.get_run_findings(summary))
    diagnoses = "\n".join([*summary.get("problems", ()), *findings])
    if not summary["run"]["plan"].get("no_load"):
        cases.append(_judge_accounting(summary)._replace(output=diagnoses))
    return junit.render(summary["name"], "experimento.disponibilidad", cases, started, seconds=seconds)


def _judge_requirement(requirement: RequirementResult, partly_read: int) -> Case:
    message = f"{describe_requirement_verdict(requirement)}: {requirement['reason']}"
    if partly_read:
        message += "\n" + _("Aviso: {warning}", warning=explain_partly_read(partly_read))
    if requirement["verdict"] == Verdict.MET:
        return Case(requirement["text"], output=message)
    return Case(requirement["text"], "failure" if requirement["refutes"] else "skipped", message)


def _judge_accounting(summary: Summary) -> Case:
    name = "contabilidad"
    accounting = summary["accounting"]
    if accounting is not None and summary["exit"] == Exit.BROKEN:
        numbers = {_(FINDING_TITLES[kind]).lower(): get_measured_count(accounting, kind) for kind in FINDINGS}
        counts = ", ".join(f"{title}: {'—' if number is None else number}" for title, number in numbers.items())
        message = _("los testigos no concuerdan ({counts})", counts=counts)
        message = message if is_contradictory(summary) else f"{get_headline(summary).lower()} ({counts})"
        samples = (sample for kind in FINDINGS for sample in accounting[kind]["samples"])
        details = "\n".join(f"{sample['id']} {sample['witness']}: {sample['detail']}" for sample in samples)
        return Case(name, "error", message, details)
    if gaps := summary.get("gaps"):
        return Case(name, "skipped", "; ".join([*gaps, *summary["run"]["warnings"]]))
    if is_answers_only(summary):
        return Case(name, "skipped", _("el sistema no tiene diarios ni testigos"))
    if accounting is None or accounting.get("from_monitor"):
        return Case(name, "skipped", _("la ejecución no se pudo conciliar"))
    return Case(name)
