"""Tell a measured zero from a figure that the run could not observe.

Such a figure is None: a dash in a report, null in JSON and an empty cell in CSV. The key `unmeasured` lists it, because
None may also stand for infinity, or for a figure that does not apply.
"""

from collections.abc import Mapping
from typing import Any, cast

from experimento.judgement.measures import Measures
from experimento.judgement.models import Accounting, Latency, Share, Summary
from experimento.judgement.witness_times import is_work_untimed
from experimento.runs.latency import GET
from experimento.runs.run_folder import FINDINGS, Run
from experimento.stats.metrics import Metric, MetricKind
from experimento.stats.verdict import Verdict

FILE_FINDINGS = ("duplicated", "unexpected", "altered")  # in the suite, these compare the two files with the ledger


def mark_unmeasured(figures: Mapping[str, Any], *names: str) -> None:
    """Replace figures with None, in place, and list them under `unmeasured`. One that is None already is not listed."""
    if measured := [name for name in names if figures[name] is not None]:
        writable = cast("dict[str, Any]", figures)
        writable.update(dict.fromkeys(measured), unmeasured=[*figures.get("unmeasured", ()), *measured])


def mark_share_unmeasured(share: Share) -> None:
    """Drop a share and its interval, in place."""
    mark_unmeasured(share, "good", "ratio", "low", "high")
    share["bounded"] = False


def get_measured_count(accounting: Accounting | None, name: str) -> int | None:
    """Return the count of a finding or a final state; None if it was not measured."""
    if accounting is None:
        return None
    counts: Mapping[str, Any] = accounting
    return cast("int | None", counts[name]["count"] if name in FINDINGS else counts[name])


def drop_unsupported_zeros(accounting: Accounting) -> None:
    """Replace with None, in place, each count of 0 that the evidence does not support.

    A witness that only says whether an order exists finds no duplicate, however many there are. A count above 0 stands.
    """
    unchecked = accounting.get("unchecked", {})
    lacks_evidence = accounting["unknown"] or accounting["partial"]
    for name in FINDINGS:
        lacks_files = name in FILE_FINDINGS and accounting.get("from_monitor")
        if not accounting[name]["count"] and (name in unchecked or lacks_files or lacks_evidence):
            accounting[name]["count"] = None
            accounting.setdefault("unmeasured", []).append(name)
    # The final states need fewer doubts: they list the requests with an unknown end apart.
    for end in ("unanswered", "in_flight"):
        if end in unchecked and not get_measured_count(accounting, end):
            mark_unmeasured(accounting, end)


def drop_unmeasured_figures(summary: Summary, run: Run, measures: Measures) -> None:
    """Drop, in place, the figures that rest on no observation.

    Without times, no answer can be seen to be late. If no request has a known result, the run has neither 0 % served
    nor 100 % unanswered.
    """
    if not (run.reconciled and run.has_end_times) or is_work_untimed(run, measures):
        mark_unmeasured(summary["service"], "late")
    if measures.is_unjudged:
        _drop_service_figures(summary, measures)
    for item in summary["requirements"]:
        is_open_count = item["kind"] == MetricKind.COUNT.value and item["verdict"] == Verdict.INCONCLUSIVE
        if is_open_count and item["observed"] == 0:  # "at least 0" says nothing
            mark_unmeasured(item, "observed")
    downtime = summary["downtime"]
    if summary["service"]["ratio"] is None:
        mark_unmeasured(downtime, "down", "outages", "longest", "proven")
    elif downtime["outages"] and not downtime["longest"]:  # the only outage began with the last request
        mark_unmeasured(downtime, "down", "longest")


def _drop_service_figures(summary: Summary, measures: Measures) -> None:
    mark_share_unmeasured(summary["service"])
    mark_unmeasured(summary["service"], "by_time")
    mark_unmeasured(summary["timeline"], "good", "ratio", "low", "high")
    for item in summary["requirements"]:
        if item["subject"] in (Metric.SERVICE, Metric.MASKED):
            mark_unmeasured(item, "observed", "by_time", "low", "high")
    has_response_times = measures.accepted.any()
    for stage, latency in summary["latency"].items():
        is_measured = stage == GET and has_response_times
        if not is_measured and latency["unanswered"] is not None:
            names = [name for name in latency if name != "count"]
            summary["latency"][stage] = cast("Latency", {"count": 0, **dict.fromkeys(names), "unmeasured": names})
