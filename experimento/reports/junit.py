"""The verdicts as JUnit XML, for a CI that shows test results: one case a requirement, one for the accounting.

Published as docs/schemas/junit-1.xsd, a part of what Jenkins, GitLab and GitHub's readers accept.
"""

import re
from datetime import UTC, datetime
from xml.etree import ElementTree as ET

from comun.i18n.language import _
from experimento.judgement.models import Summary
from experimento.judgement.wording import verdict_of
from experimento.reconciliation.findings import FINDING_TITLES
from experimento.runs.run_folder import FINDINGS
from experimento.stats.verdict import Verdict

_CLASS = "experimento.disponibilidad"
_FORBIDDEN = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")  # XML 1.0, production 2 (Char)


def render_junit(summary: Summary) -> str:
    """Return the document: one case fails if the run is not met by it, an accounting that does not add up is an error.

    What is inconclusive is skipped, as JUnit's own assumptions are; so is what may be not met by chance, being one of
    several requirements: a CI that reads this has to come to the same end as one that reads the exit code.
    """
    seconds = f"{summary['run']['seconds']:.3f}"
    suite = ET.Element("testsuite", name=_clean(summary["name"]), time=seconds)
    suite.set("timestamp", f"{datetime.fromtimestamp(summary['run']['started'] / 1e6, UTC):%Y-%m-%dT%H:%M:%S}")
    for requirement in summary["requirements"]:
        case = ET.SubElement(suite, "testcase", classname=_CLASS, name=_clean(requirement["text"]), time=seconds)
        told = _clean(f"{verdict_of(requirement)}: {requirement['reason']}")
        if requirement["verdict"] == Verdict.MET:
            ET.SubElement(case, "system-out").text = told
        else:
            ET.SubElement(case, "failure" if requirement["refutes"] else "skipped", message=told)
    _add_accounting(suite, summary)
    return written(suite)


def written(suite: ET.Element) -> str:
    """Return a suite with its cases as a document; it counts them."""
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
        error = ET.SubElement(case, "error", message=_("los testigos no concuerdan ({counts})", counts=counts))
        samples = (sample for name in FINDINGS for sample in accounting[name]["samples"])
        error.text = _clean("\n".join(f"{sample['id']} {sample['witness']}: {sample['detail']}" for sample in samples))
    elif gaps := summary.get("gaps"):
        ET.SubElement(case, "skipped", message=_clean("; ".join([*gaps, *summary["run"]["warnings"]])))
    elif accounting is None:
        ET.SubElement(case, "skipped", message=_("la ejecución no se pudo conciliar"))


def _clean(text: str) -> str:
    """Leave out what XML cannot hold, such as control characters in an answer's body."""
    return _FORBIDDEN.sub("\ufffd", text)
