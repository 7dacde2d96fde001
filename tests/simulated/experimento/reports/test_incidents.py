"""Incidents in run reports, and the warning above broken accounting."""

import re
from dataclasses import replace
from html import unescape

import pytest

from comun.messages import Status
from experimento.reports import formats
from experimento.reports.run_events import NONE
from experimento.runs import detection, run_folder
from experimento.system.evidence.monitor_api import MonitorApi
from observatorio.watch.incidents import Incident, compute_reliability
from tests.simulated.experimento.judgement.test_summary import judged
from tests.support.made_run import START, make_run, reconcile, write_run

SECOND = 1_000_000


def with_outages(*spans, size=3_000):
    """Return a run of 100 requests a second whose receptor says "unavailable" in these spans of seconds."""
    run = make_run(size, gap=10_000, events_from="supervisor")
    trails = dict(run.trails)
    for record in run.records:
        if any(first <= (record.intended - START) / SECOND < last for first, last in spans):
            trails[record.id] = trails[record.id]._replace(status=Status.UNAVAILABLE)
    return replace(run, trails=trails, reconciliation=reconcile(trails))


def recorded(first, detected, recovered, target="default", cause="status:HTTP 500"):
    times = [None if at is None else START + round(at * SECOND) for at in (first, detected, recovered)]
    names = ("first_failure", "detected", "recovered")
    return {"target": target, "status": "unavailable", "cause": cause, **dict(zip(names, times, strict=True))}


def test_an_outage_of_the_receptor_is_reported_with_its_cause_and_three_times(tmp_path):
    folder = write_run(with_outages((10, 18)), tmp_path / "run")
    detection.write_incidents(folder, [recorded(10, 10.7, 18)])
    summary = judged(run_folder.read_run(folder))
    (incident,) = summary["incidents"]["list"]
    assert (incident["source"], incident["detected"]) == ("monitor", START + 10_700_000)
    assert sum(summary["timeline"]["unavailable"]) == summary["accounting"]["unavailable"]
    assert summary["reported"]["fits"] is None
    for form in ("text", "markdown", "html"):
        page = unescape(formats.render(summary, form))
        assert NONE.lower() not in page.lower()
        assert all(part in page for part in ("HTTP 500", "+700\u202fms", "+8\u202fs", "MTTR 8\u202fs"))
    assert f"incident,default,detected,{START + 10_700_000}\n" in formats.render(summary, "csv")


def test_an_incident_of_a_removed_target_is_not_reported_as_recovered(tmp_path):
    folder = write_run(with_outages(), tmp_path / "run")
    detection.write_incidents(folder, [{**recorded(10, 10.7, 18, "db"), "unobserved": None, "removed": True}])
    summary = judged(run_folder.read_run(folder))
    for form in ("text", "markdown", "html"):
        page = unescape(formats.render(summary, form)).lower()
        assert ("dejó de vigilarse" in page, "recuperado" in page) == (True, False)
    assert "incident,db,recovered" not in formats.render(summary, "csv")


@pytest.mark.parametrize(("asked", "words"), [([], "el monitor no lo detectó"), (None, "no consta si el monitor")])
def test_an_outage_without_a_record_of_the_monitor_is_found_in_the_answers(asked, words):
    summary = judged(replace(with_outages((10, 18)), incidents=asked))
    (incident,) = summary["incidents"]["list"]
    assert incident["recovered"] - incident["first_failure"] == pytest.approx(8 * SECOND, abs=100_000)
    assert words in formats.render(summary, "text")


@pytest.mark.parametrize(("available", "setting"), [(0.9, 0.9), (0.5, 0.5), (0.5, None), (1.0, 1.0)])
def test_independent_failures_are_no_incident(available, setting):
    run = make_run(3_000, available=available)
    assert "incidents" not in judged(replace(run, plan={"receptor_availability": setting}))


def test_mttr_and_mtbf_are_per_target_and_leave_out_an_open_incident():
    listed = [recorded(1, 2, 3), recorded(7, 8, 11), recorded(17, 18, None), recorded(2, 3, 9, "shop", "future:x")]
    summary = judged(replace(make_run(3_000, gap=10_000), incidents=listed))
    assert summary["incidents"]["reliability"] == [
        {"target": "default", "incidents": 3, "mttr": 3 * SECOND, "mtbf": 5 * SECOND},
        {"target": "shop", "incidents": 1, "mttr": 7 * SECOND, "mtbf": None},
    ]


def test_the_time_before_a_run_is_no_part_of_its_mtbf(tmp_path):
    folder = write_run(with_outages((5, 8), (18, 21)), tmp_path / "run")
    after_an_earlier_run = {**recorded(5, 5.5, 8), "uptime_before": 66 * SECOND}
    detection.write_incidents(folder, [after_an_earlier_run, {**recorded(18, 18.5, 21), "uptime_before": 10 * SECOND}])
    (figures,) = judged(run_folder.read_run(folder))["incidents"]["reliability"]
    assert figures["mtbf"] == 10 * SECOND


def test_the_report_has_the_mttr_and_mtbf_of_the_panel(tmp_path, monkeypatch):
    def incident(first, lasts, **times):
        first += START / SECOND
        return Incident("shop", Status.UNAVAILABLE, first, detected=first + 1, recovered=first + lasts, **times)

    listed = [incident(1, 10, unobserved=0), incident(100, 600, unobserved=580, uptime_before=60)]
    monkeypatch.setattr(MonitorApi, "fetch_json", lambda *_path: {"incidents": [each.as_json() for each in listed]})
    folder = write_run(make_run(3_000, gap=10_000, fails=lambda number: number % 500 == 9), tmp_path / "run")
    detection.write_incidents(folder, MonitorApi("").incidents(START, START + 1_000 * SECOND))
    summary, panel = judged(run_folder.read_run(folder)), compute_reliability(listed)
    (figures,) = summary["incidents"]["reliability"]
    assert (figures["mttr"] / SECOND, figures["mtbf"] / SECOND) == (panel["mttr"], panel["mtbf"]) == (10, 60)
    for form in ("text", "markdown", "html"):
        page = unescape(formats.render(summary, form))
        assert (page.count("MTBF"), "no cuenta en el MTTR" in page) == (1, True)


@pytest.mark.parametrize(
    ("plan", "findings", "changes", "is_doubted"),
    [
        ({"experiment": "shop"}, {"lost": 1}, {}, False),  # a measured loss
        ({"experiment": "shop"}, {"duplicated": 1}, {}, False),
        ({"experiment": "shop"}, {"lost": 1}, {"partial": True}, True),  # missing evidence
        ({"experiment": "shop"}, {"altered": 1}, {}, True),  # contradictory evidence
        ({}, {"duplicated": 1}, {}, True),  # the suite's files differ from its ledger
    ],
)
def test_only_contradictory_or_missing_evidence_puts_the_figures_in_doubt(plan, findings, changes, is_doubted):
    run = make_run(100, **plan)
    summary = judged(replace(run, reconciliation=reconcile(run.trails, **findings) | changes))
    page = formats.render(summary, "html")
    assert summary["exit"] == 3
    for form in ("text", "markdown", "html", "junit"):
        words = "no concuerdan" if form == "junit" else "no cuadra"
        assert (words in formats.render(summary, form)) == is_doubted
    assert ("ninguna cifra de abajo es de fiar" in page, "Comprobado id por id: perdidas" in page) == (
        is_doubted,
        not is_doubted,
    )


def test_a_report_with_outages_does_not_say_that_nothing_happened_and_lists_them_all():
    run = make_run(3_800, gap=10_000, events_from="supervisor", fails=lambda number: 100 <= number % 200 < 150)
    summary = judged(run)
    assert summary["downtime"]["outages"] == 19
    for form in ("text", "markdown", "html"):
        assert NONE.lower() not in unescape(formats.render(summary, form)).lower()
    unfolded = formats.render(summary, "html").partition("Mostrar más")[2].partition("</details>")[0]
    assert len(re.findall(r">\d\d:\d\d:\d\d", unfolded)) == 19
