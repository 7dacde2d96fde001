"""Render the verdicts as JUnit XML: one test case per requirement and one for the accounting.

The schema, docs/schemas/junit-1.xsd, is a subset of the format that Jenkins, GitLab and GitHub's readers accept.
"""

import re
from datetime import UTC, datetime
from xml.etree import ElementTree as ET

from comun.i18n.language import _
from experimento.findings import render as finding_texts
from experimento.judgement.models import Summary
from experimento.judgement.wording import verdict_of
from experimento.reconciliation.findings import FINDING_TITLES
from experimento.reports.text import headline, is_answers_only, is_contradictory
from experimento.runs.run_folder import FINDINGS
from experimento.stats.verdict import Verdict

_CLASS = "experimento.disponibilidad"
_FORBIDDEN = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")  # XML 1.0, production 2 (Char)


def render_junit(summary: Summary) -> str:
    """Render the summary so that a CI reaches the same result as from the exit code.

    A requirement that fails the run is a failure, and broken accounting is an error. An inconclusive requirement is
    skipped, like a failed JUnit assumption. So is a "not met" that does not survive the correction for multiple
    testing.
    """
    seconds = f"{summary['run']['seconds']:.3f}"
    suite = ET.Element("testsuite", name=_clean(summary["name"]), time=seconds)
    suite.set("timestamp", f"{datetime.fromtimestamp(summary['run']['started'] / 1e6, UTC):%Y-%m-%dT%H:%M:%S}")
    for requirement in summary["requirements"]:
        case = ET.SubElement(suite, "testcase", classname=_CLASS, name=_clean(requirement["text"]), time=seconds)
        message = _clean(f"{verdict_of(requirement)}: {requirement['reason']}")
        if requirement["verdict"] == Verdict.MET:
            ET.SubElement(case, "system-out").text = message
        else:
            ET.SubElement(case, "failure" if requirement["refutes"] else "skipped", message=message)
    _add_accounting(suite, summary)
    return written(suite)


def written(suite: ET.Element) -> str:
    """Set the suite's test counts and serialise it as an XML document."""
    counts = {"tests": "testcase", "failures": ".//failure", "errors": ".//error", "skipped": ".//skipped"}
    for name, path in counts.items():
        suite.set(name, str(len(suite.findall(path))))
    ET.indent(suite)
    return '<?xml version="1.0" encoding="UTF-8"?>\n' + _clean(ET.tostring(suite, encoding="unicode")) + "\n"


def _add_accounting(suite: ET.Element, summary: Summary) -> None:
    accounting = summary["accounting"]
    case = ET.SubElement(suite, "testcase", classname=_CLASS, name="contabilidad")
    if accounting is not None and not accounting["clean"]:
        counts = ", ".join(f"{_(FINDING_TITLES[name]).lower()}: {accounting[name]['count']}" for name in FINDINGS)
        message = _("los testigos no concuerdan ({counts})", counts=counts)
        message = message if is_contradictory(summary) else f"{headline(summary).lower()} ({counts})"
        error = ET.SubElement(case, "error", message=message)
        samples = (sample for name in FINDINGS for sample in accounting[name]["samples"])
        error.text = _clean("\n".join(f"{sample['id']} {sample['witness']}: {sample['detail']}" for sample in samples))
    elif gaps := summary.get("gaps"):
        ET.SubElement(case, "skipped", message=_clean("; ".join([*gaps, *summary["run"]["warnings"]])))
    elif is_answers_only(summary):
        ET.SubElement(case, "skipped", message=_("el sistema no tiene diarios ni testigos"))
    elif accounting is None:
        ET.SubElement(case, "skipped", message=_("la ejecución no se pudo conciliar"))
    if diagnoses := finding_texts.of_summary(summary):
        ET.SubElement(case, "system-out").text = _clean("\n".join(finding_texts.lines(diagnoses)))


def _clean(text: str) -> str:
    """Replace characters that XML forbids, such as control characters from a response body."""
    return _FORBIDDEN.sub("\ufffd", text)
