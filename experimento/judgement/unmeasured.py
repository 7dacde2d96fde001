"""Tell a measured zero from a figure that the run could not observe. Reports show the latter as a dash."""

from collections.abc import Mapping
from typing import Any

from experimento.judgement.measures import Measures
from experimento.judgement.models import Accounting, Summary
from experimento.runs.latency import GET
from experimento.runs.run_folder import FINDINGS, Run
from experimento.stats.requirements import MASKED

FILE_FINDINGS = ("duplicated", "unexpected", "altered")  # in the suite, these compare the two files with the ledger


def get_measured_count(accounting: Accounting | None, name: str) -> int | None:
    """Return the count of a finding or a final state; None in place of a 0 that the evidence does not support.

    A witness that only says whether an order exists finds no duplicate, however many there are. A count above 0 stands.
    """
    if accounting is None:
        return None
    counts: Mapping[str, Any] = accounting
    is_finding = name in FINDINGS
    number: int = counts[name]["count"] if is_finding else counts[name]
    has_no_source = name in accounting.get("unchecked", {})
    lacks_files = name in FILE_FINDINGS and accounting.get("from_monitor")
    # The final states need no such doubt: they list the requests with an unknown end apart.
    lacks_evidence = is_finding and (accounting["unknown"] or accounting["partial"])
    if not number and (has_no_source or lacks_files or lacks_evidence):
        return None
    return number


def list_unmeasured_counts(accounting: Accounting) -> list[str]:
    """Return the names of the counts whose 0 is no measurement."""
    return [name for name in (*FINDINGS, "unanswered", "in_flight") if get_measured_count(accounting, name) is None]


def drop_unmeasured_figures(summary: Summary, run: Run, measures: Measures) -> None:
    """Remove, in place, the figures that rest on no observation.

    Without times, no answer can be seen to be late. If no request has a known result, the run has neither 0 % served
    nor 100 % unanswered.
    """
    if not (run.reconciled and run.timed_hops):
        summary["service"]["late"] = None
    if not measures.is_unjudged:
        return
    summary["service"].update({"ratio": None, "by_time": None, "bounded": False})
    for item in summary["requirements"]:
        if item["subject"] in ("service", MASKED):
            item.update({"observed": None, "by_time": None, "low": None, "high": None})
    has_response_times = measures.accepted.any()
    for stage in summary["latency"]:
        if stage != GET or not has_response_times:
            summary["latency"][stage] = {"count": 0, "unanswered": None}
