"""Tell a measured zero from a figure that the run could not observe.

Reports show the latter as a dash, so it is None in memory. Programs expect a number: JSON and CSV keep one, and name it
as unmeasured.
"""

from collections.abc import Mapping
from typing import Any, cast

from experimento.judgement.measures import Measures
from experimento.judgement.models import Accounting, Share, Summary
from experimento.judgement.witness_times import is_work_untimed
from experimento.runs.latency import GET
from experimento.runs.run_folder import FINDINGS, Run
from experimento.stats.metrics import Metric

FILE_FINDINGS = ("duplicated", "unexpected", "altered")  # in the suite, these compare the two files with the ledger


def withhold_figures(figures: Mapping[str, Any], *names: str) -> None:
    """Replace figures with None, in place. Their values stay under the key `withheld`, for `publish_figures`."""
    writable = cast("dict[str, Any]", figures)
    for name in names:
        if figures[name] is not None:
            writable.setdefault("withheld", {})[name] = figures[name]
            writable[name] = None


def withhold_share(share: Share) -> None:
    """Withhold a share and its interval, in place."""
    withhold_figures(share, "ratio", "low", "high", "bounded")
    share.update({"bounded": False, "low": 0.0, "high": 1.0})


def publish_figures(document: Any) -> Any:
    """Return a JSON value for programs, with each withheld figure back in its place.

    `{"late": None, "withheld": {"late": 0}}` becomes `{"late": 0, "unmeasured": ["late"]}`.
    """
    if isinstance(document, list):
        return [publish_figures(item) for item in document]
    if not isinstance(document, dict):
        return document
    published = {name: publish_figures(value) for name, value in document.items()}
    withheld = published.get("withheld")
    is_users_hop = isinstance(withheld, dict) and "count" in withheld  # `latency` has a key for each hop's name
    if not isinstance(withheld, dict) or is_users_hop:
        return published
    del published["withheld"]
    return {**published, **withheld, "unmeasured": list(withheld)}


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
    """Withhold, in place, the figures that rest on no observation.

    Without times, no answer can be seen to be late. If no request has a known result, the run has neither 0 % served
    nor 100 % unanswered.
    """
    if not (run.reconciled and run.has_end_times) or is_work_untimed(run, measures):
        withhold_figures(summary["service"], "late")
    if not measures.is_unjudged:
        return
    withhold_share(summary["service"])
    withhold_figures(summary["service"], "by_time")
    for item in summary["requirements"]:
        if item["subject"] in (Metric.SERVICE, Metric.MASKED):
            withhold_figures(item, "observed", "by_time", "low", "high")
    has_response_times = measures.accepted.any()
    for stage, latency in summary["latency"].items():
        is_measured = stage == GET and has_response_times
        if not is_measured and latency["unanswered"] is not None:
            figures = {name: value for name, value in latency.items() if name != "count"}
            summary["latency"][stage] = {"count": 0, "unanswered": None, "withheld": figures}
