"""A figure that no source measured is not given as zero."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from comun.config.settings import Settings
from experimento.capacity.report import serialise_search
from experimento.capacity.search import Capacity, LoadProbe
from experimento.comparison.repetition import compare_runs
from experimento.comparison.two_runs import compare_two_runs
from experimento.faults.catalogue import FAULTS, NOTHING
from experimento.faults.outcome import measure_result
from experimento.faults.report import build_row, format_summary_line, serialise_fault_run
from experimento.faults.runner import FaultRun
from experimento.judgement.measures import measure_run
from experimento.judgement.summary import summarize
from experimento.reports.formats import render
from experimento.runs.records import RequestOutcome
from experimento.runs.trails import Trail
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import read_system
from tests.support.made_run import START, make_run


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


def test_a_witness_that_cannot_count_effects_gives_no_duplicates_in_any_format():
    run = make_shop_run(unchecked=dict.fromkeys(("duplicated", "altered", "unanswered", "in_flight"), 200))
    summary = judge(run, "duplicated==0", "lost==0")
    assert [item["observed"] for item in summary["requirements"]] == [None, 0]
    assert summary["accounting"]["unmeasured"] == ["duplicated", "altered", "unanswered", "in_flight"]
    for form in ("text", "markdown"):
        assert "perdido 0, duplicado —, inesperado 0, alterado —" in render(summary, form)
        assert "terminadas 200 + fallidas — + en curso — + perdidas 0" in render(summary, form)
    assert "Duplicado</th><td>—" in render(summary, "html")
    findings = [line for line in render(summary, "csv").splitlines() if line.startswith("findings")]
    assert findings == ["findings,,lost,0", "findings,,unexpected,0"]
    assert "perdidas 0 · duplicadas —" in format_summary_line(play(run))


def test_a_loss_stands_beside_a_duplicate_that_could_not_be_seen():
    summary = judge(make_shop_run(lost={"count": 2}, unchecked={"duplicated": 200, "lost": 1}), "lost==0")
    assert "perdido: 2, duplicado: —" in render(summary, "junit")
    assert "perdidas 2, duplicadas —" in render(summary, "html")


def test_a_suite_that_is_known_only_by_its_url_has_no_findings_about_its_files():
    run = make_run(50)
    summary = judge(replace(run, reconciliation={**run.reconciliation, "from_monitor": True}), "lost==0")
    assert [line for line in render(summary, "csv").splitlines() if line.startswith("findings")] == ["findings,,lost,0"]


def test_the_clients_view_of_an_open_load_has_no_held_or_late_requests_and_no_longest_wait():
    fault_run = play(replace(make_shop_run(), trails={}, reconciliation=None))
    row = serialise_fault_run(fault_run)
    assert [row[name] for name in ("held", "outage", "lost", "duplicated")] == [None] * 4
    assert fault_run.result.summary["service"]["late"] is None
    assert serialise_fault_run(play(make_shop_run()))["held"] == 0


def test_the_baseline_has_no_time_to_recover():
    baseline = play(make_shop_run(), NOTHING)
    assert serialise_fault_run(baseline)["recovery"] is None
    assert format_summary_line(baseline).endswith("recuperación —")
    assert serialise_fault_run(play(make_shop_run()))["recovery"] == 0


@pytest.mark.parametrize("make", [make_unreadable_run, make_client_limited_run])
def test_requests_without_a_known_result_give_no_availability(make):
    summary = judge(make(), "service>=99%", "failed==0")
    assert [item["observed"] for item in summary["requirements"]] == [None, None]
    assert summary["latency"]["end_to_end"]["unanswered"] is None
    assert "Disponibilidad del servicio: —; no se sabe cómo terminó ninguna" in render(summary, "text")
    assert '<p class="figure">—' in render(summary, "html")
    assert not [name for name in ("service,ratio", "by_time", "outages") if name in render(summary, "csv")]
    assert build_row(play(make()))[1:4] == ["—"] * 3
    assert serialise_fault_run(play(make()))["during"]["good"] is None
    search = Capacity((LoadProbe(10, False, False, False, {}),))
    (probe,) = serialise_search([SimpleNamespace(summary=summary, folder=Path("01"))], search, None, "rate")["probes"]
    assert probe["served"] is None


@pytest.mark.parametrize(("make", "subjects"), [(make_unreadable_run, {"get"}), (make_client_limited_run, set())])
def test_a_comparison_leaves_out_what_one_run_did_not_measure(make, subjects):
    known = measure_run(make_shop_run())
    unknown = measure_run(make())
    for figures in (compare_two_runs(known, unknown), compare_runs([known] * 3, [known, known, unknown])):
        assert {figure.subject for figure in figures} == subjects


def test_an_outage_that_begins_with_the_last_request_has_no_duration():
    rows = render(judge(make_run(50, fails=lambda number: number == 49), "service>=99%"), "csv")
    assert "downtime,,outages,1" in rows
    assert "downtime,,longest" not in rows
