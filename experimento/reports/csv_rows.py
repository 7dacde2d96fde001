"""Render every figure of a run as CSV."""

import csv
import io
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from comun.text import csv_cell
from experimento.judgement import wording
from experimento.judgement.models import Summary
from experimento.reports.detection import iter_csv_sections
from experimento.reports.logged_values import iter_measure_csv_sections
from experimento.reports.value_counts import iter_value_csv_sections
from experimento.runs.run_folder import ENDS, FINDINGS

_NO_INTERVAL = "too few independent requests"  # a CSV value; the CSV is always in English


def render_csv(summary: Summary) -> str:
    """Return every figure as a row `section,subject,figure,value`; shares from 0 to 1, times in microseconds.

    An unmeasured figure has an empty cell, and a second row such as `unmeasured,availability/service,late,True`.
    """
    out = io.StringIO()
    writer = csv.writer(out, lineterminator="\n")
    writer.writerow(("section", "subject", "figure", "value"))
    model = summary["run"]["plan"].get("model")  # in a closed model, shares and percentiles are per request
    writer.writerows(
        _to_csv_rows("run", summary["name"], {**{name: summary[name] for name in ("verdict", "exit")}, "model": model})
    )
    if partly_read := wording.count_partly_read(summary):
        caveat = {"partly_read": partly_read, "remedy": f"[put] {wording.READ_WHOLE}"}
        writer.writerows(_to_csv_rows("run", summary["name"], caveat))
    for item in summary["requirements"]:
        figures: dict[str, object] = {
            name: item[name]
            for name in ("verdict", "observed", "target", "limit", "low", "high", "more", "groups", "by_time")
        }
        figures["unmeasured"] = item.get("unmeasured")
        if item["effect"] and item["low"] is None:
            figures["interval"] = _NO_INTERVAL
        writer.writerows(_to_csv_rows("requirement", item["text"], figures))
    if not summary["run"]["plan"].get("no_load"):
        writer.writerows(_iter_request_rows(summary))
    value_counts = iter_value_csv_sections(summary.get("count_by"))
    for section in (*iter_csv_sections(summary), *value_counts, *iter_measure_csv_sections(summary)):
        writer.writerows(_to_csv_rows(*section))
    return out.getvalue()


def _iter_request_rows(summary: Summary) -> Iterator[tuple[str, str, str, Any]]:
    for name, share in (
        ("service", summary["service"]),
        ("reported", summary["reported"]),
        ("masked", summary.get("masked")),
    ):
        if not share:
            continue
        figures: dict[str, object] = {
            key: value for key, value in share.items() if key not in ("basis", "bounded", "doubt")
        }
        if not share["bounded"]:
            figures |= {"low": None, "high": None, "interval": _NO_INTERVAL}
        yield from _to_csv_rows("availability", name, figures)
    requests: Mapping[str, Any] = summary["requests"]
    yield from _to_csv_rows("requests", "", {name: requests[name] for name in ("intended", *wording.OUTCOME_TITLES)})
    if accounting := summary["accounting"]:
        unmeasured = {"unmeasured": accounting.get("unmeasured")}
        ends: dict[str, int | None] = {"accepted": accounting["accepted"], **{end: accounting[end] for end in ENDS}}
        findings: dict[str, int | None] = {name: accounting[name]["count"] for name in FINDINGS}
        yield from _to_csv_rows("checks", "", ends | unmeasured)
        yield from _to_csv_rows("findings", "", findings | unmeasured)
    downtime = {**summary["downtime"], **(summary["downtime"]["proven"] or {})}
    del downtime["proven"]
    yield from _to_csv_rows("downtime", "", downtime)
    for outage in summary["events"]["stretches"]:
        yield from _to_csv_rows("outage", str(outage["from"]), outage)
    for event in summary["events"]["list"]:
        yield "event", csv_cell(event["name"]), event["kind"], event["at"]
        if "until" in event:
            yield "event", csv_cell(event["name"]), "still_away" if event["is_open"] else "returned", event["until"]
    for stage, row in summary["latency"].items():
        yield from _to_csv_rows("latency", stage, row)
    for stage, percentiles in summary.get("served_latency", {}).items():
        yield from _to_csv_rows("served_latency", stage, percentiles)


def _to_csv_rows(section: str, subject: str, figures: Mapping[str, Any]) -> Iterable[tuple[str, str, str, Any]]:
    """Yield a row for each figure that has a value, and two for each one that the key `unmeasured` lists."""
    unmeasured = figures.get("unmeasured") or ()
    for name, value in figures.items():
        if name == "unmeasured" or (value is None and name not in unmeasured):
            continue
        yield section, csv_cell(subject), name, value
        if name in unmeasured:
            yield "unmeasured", csv_cell(f"{section}/{subject}" if subject else section), name, True
