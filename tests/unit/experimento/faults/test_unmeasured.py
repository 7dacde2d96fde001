"""A figure that no source measured is a dash in a report, null in JSON and an empty cell in CSV."""

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import xmlschema
from jsonschema import Draft202012Validator

from comun.config.settings import Settings
from experimento.capacity.report import serialise_search
from experimento.capacity.search import Capacity, LoadProbe
from experimento.comparison.repetition import compare_runs
from experimento.comparison.two_runs import compare_two_runs
from experimento.faults.report.document import build_row, format_summary_line
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.json_row import serialise_fault_run
from experimento.faults.report.outcome import measure_result
from experimento.judgement.masking import NOTHING
from experimento.judgement.measures import measure_run
from experimento.judgement.summary import summarize
from experimento.reports.formats import render
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import read_run
from experimento.runs.trails import Trail
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import read_system
from observatorio.panel import runs as panel_runs
from tests.support.made_run import START, make_run
from tests.support.releases import FIXTURES, LAST
from tests.support.suite_faults import FAULTS

SCHEMAS = Path(__file__).parents[4] / "docs/schemas"


def test_work_unknown_to_the_client_needs_a_journal(tmp_path):
    file = tmp_path / "experiment.toml"
    file.write_text('name = "shop"\n[put]\nurl = "http://127.0.0.1:1/orders"\n')
    evidence = ApplicationEvidence(read_system(file, {}.get), Settings())
    assert evidence.unknown({"1"}, 0, 2**60) is None


def make_shop_run(**reconciliation):
    """Return 20 s of an open load on another system, which served every request."""
    run = make_run(200, gap=100_000, available=1.0, experiment="shop", model="open", rate=10)
    return replace(run, reconciliation={**run.reconciliation, **reconciliation})


def make_unreadable_run():
    """Return a run whose witness could not be read."""
    run = make_shop_run(available=0, cut=200)
    return replace(run, trails=dict.fromkeys(run.trails, Trail(None, (None,) * 5)))


def make_client_limited_run():
    run = make_shop_run()
    records = [record._replace(outcome=RequestOutcome.UNKNOWN, client_limit=True) for record in run.records]
    return replace(run, records=records, trails={}, reconciliation=None)


def play(run, fault="platform-pause"):
    result = measure_result(FAULTS[fault], run, START + 5_000_000, START + 10_000_000, unknown=None, steady=True)
    return FaultRun(FAULTS[fault], run, result)


def judge(run, *requirements):
    return summarize(run, [parse_requirement(text) for text in requirements])


def list_rows(summary, start):
    return [line.removeprefix(start) for line in render(summary, "csv").splitlines() if line.startswith(start)]


def test_a_witness_that_cannot_count_effects_gives_no_duplicates_in_any_format():
    run = make_shop_run(unchecked=dict.fromkeys(("duplicated", "altered", "unanswered", "in_flight"), 200))
    summary = judge(run, "duplicated==0", "lost==0")
    assert [item["observed"] for item in summary["requirements"]] == [None, 0]
    assert summary["accounting"]["unmeasured"] == ["duplicated", "altered", "unanswered", "in_flight"]
    for form in ("text", "markdown"):
        assert "perdido 0, duplicado —, inesperado 0, alterado —" in render(summary, form)
        assert "terminadas 200 + fallidas — + en curso — + perdidas 0" in render(summary, form)
    assert "Duplicado</th><td>—" in render(summary, "html")
    assert list_rows(summary, "findings,,") == ["lost,0", "duplicated,", "unexpected,0", "altered,"]
    assert list_rows(summary, "unmeasured,findings,") == ["duplicated,True", "altered,True"]
    assert list_rows(summary, "requirement,duplicated==0,observed,") == [""]
    row = serialise_fault_run(play(run))
    assert row["duplicated"] is None
    assert "duplicated" in row["unmeasured"]
    assert "perdidas 0 · duplicadas —" in format_summary_line(play(run))


def test_a_loss_stands_beside_a_duplicate_that_could_not_be_seen():
    summary = judge(make_shop_run(lost={"count": 2}, unchecked={"duplicated": 200, "lost": 1}), "lost==0")
    assert "perdido: 2, duplicado: —" in render(summary, "junit")
    assert "perdidas 2, duplicadas —" in render(summary, "html")


def test_a_suite_that_is_known_only_by_its_url_has_no_findings_about_its_files():
    run = make_run(50)
    summary = judge(replace(run, reconciliation={**run.reconciliation, "from_monitor": True}), "lost==0")
    assert list_rows(summary, "unmeasured,findings,") == ["duplicated,True", "unexpected,True", "altered,True"]


def test_the_clients_view_of_an_open_load_has_no_held_or_late_requests_and_no_longest_wait():
    fault_run = play(replace(make_shop_run(), trails={}, reconciliation=None))
    row = serialise_fault_run(fault_run)
    assert row["unmeasured"] == ["lost", "duplicated", "held", "unknown", "outage"]
    assert {row[name] for name in row["unmeasured"]} == {None}
    summary = fault_run.result.summary
    service = json.loads(render(summary, "json"))["service"]
    assert (service["late"], service["unmeasured"]) == (None, ["late"])
    assert "availability,service,late,\nunmeasured,availability/service,late,True\n" in render(summary, "csv")
    assert "held" not in serialise_fault_run(play(make_shop_run()))["unmeasured"]


def test_the_baseline_has_no_time_to_recover():
    baseline = play(make_shop_run(), NOTHING)
    assert serialise_fault_run(baseline)["recovery"] is None
    assert "recovery" in serialise_fault_run(baseline)["unmeasured"]
    assert format_summary_line(baseline).endswith("recuperación —")
    assert serialise_fault_run(play(make_shop_run()))["recovery"] == 0


@pytest.mark.parametrize("make", [make_unreadable_run, make_client_limited_run])
def test_requests_without_a_known_result_give_no_availability(make):
    summary = judge(make(), "service>=99%", "failed==0")
    assert [item["observed"] for item in summary["requirements"]] == [None, None]
    assert summary["latency"]["end_to_end"]["unanswered"] is None
    assert "Disponibilidad del servicio: —; no se sabe cómo terminó ninguna" in render(summary, "text")
    assert '<p class="figure">—' in render(summary, "html")
    assert {"availability/service,ratio,True", "downtime,outages,True"} <= set(list_rows(summary, "unmeasured,"))
    published = json.loads(render(summary, "json"))
    assert {published[part][name] for part in ("service", "timeline") for name in ("good", "ratio", "low")} == {None}
    assert (published["downtime"]["outages"], published["latency"]["end_to_end"].get("p99")) == (None, None)
    assert 'id="availability"' not in render(summary, "html")
    assert build_row(play(make()))[1:4] == ["—"] * 3
    during = serialise_fault_run(play(make()))["during"]
    assert (during["good"], during["unmeasured"]) == (None, ["good", "low", "high", "by_time"])
    search = Capacity((LoadProbe(10, False, False, False, {}),))
    (probe,) = serialise_search([SimpleNamespace(summary=summary, folder=Path("01"))], search, None, "rate")["probes"]
    assert (probe["served"], probe["unmeasured"]) == (None, ["served"])


@pytest.mark.parametrize(("make", "subjects"), [(make_unreadable_run, {"get"}), (make_client_limited_run, set())])
def test_a_comparison_leaves_out_what_one_run_did_not_measure(make, subjects):
    known = measure_run(make_shop_run())
    unknown = measure_run(make())
    for figures in (compare_two_runs(known, unknown), compare_runs([known] * 3, [known, known, unknown])):
        assert {figure.subject for figure in figures} == subjects


def test_an_outage_that_begins_with_the_last_request_has_no_duration():
    rows = render(judge(make_run(50, fails=lambda number: number == 49), "service>=99%"), "csv")
    assert "downtime,,outages,1" in rows
    assert "downtime,,longest,\nunmeasured,downtime,longest,True" in rows


def test_the_output_is_valid_in_the_published_schemas():
    runs = [read_run(folder) for folder in (FIXTURES / LAST / "runs").iterdir()]
    runs += [make_unreadable_run(), make_client_limited_run(), make_run(0), make_run(30, fails=bool)]
    summaries = [judge(run, "service>=99%", "duplicated==0", "masked>=99%", "end_to_end_p99<1s") for run in runs]
    schema = Draft202012Validator(json.loads((SCHEMAS / "summary-1.json").read_text(encoding="utf-8")))
    errors = [error for summary in summaries for error in schema.iter_errors(json.loads(render(summary, "json")))]
    assert [f"{error.json_path}: {error.message}" for error in errors] == []
    junit_schema = xmlschema.XMLSchema(SCHEMAS / "junit-1.xsd")
    assert all(junit_schema.is_valid(render(summary, "junit")) for summary in summaries)


def test_a_count_that_may_still_rise_from_zero_is_unmeasured():
    (item,) = judge(make_shop_run(available=199, in_flight=1), "lost==0")["requirements"]
    assert (item["verdict"], item["observed"], item["unmeasured"]) == ("inconclusive", None, ["observed"])


@pytest.mark.parametrize("make", [make_unreadable_run, make_client_limited_run])
@pytest.mark.parametrize(("stored_value", "is_marked"), [(None, True), (0, True), (0, False)])  # as releases stored it
def test_the_panel_shows_no_number_for_an_unmeasured_figure(tmp_path, make, stored_value, is_marked):
    stored = json.loads(render(judge(make(), "service>=99%", "lost==0"), "json"))
    for figures in (stored["service"], *stored["requirements"]):
        figures.update(dict.fromkeys(figures.get("unmeasured", ()), stored_value))
        if not is_marked:
            figures.pop("unmeasured", None)
    row = panel_runs._describe_load_run(tmp_path, stored)
    assert row["service"] == {"good": None, "total": 200, "ratio": None, "low": None, "high": None}
    assert [item["observed"] for item in row["requirements"]] == [None, None]
