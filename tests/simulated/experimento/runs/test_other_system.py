"""Reports on a system other than the suite: its own hops and wording, and its maintenance windows."""

from dataclasses import replace
from pathlib import Path

import pytest

from experimento.judgement.measures import measure_run
from experimento.reports import formats
from experimento.runs import records, run_folder
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.records import UnreadableRun
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from tests.simulated.experimento.judgement.test_summary import judged, verdicts
from tests.support.made_run import make_run, reconcile, write_run

SHOP = {"experiment": "shop", "request": "POST /orders", "hops": ["charge", "ship"]}


def shop_run(**plan: object) -> Run:
    """A run whose requests pass two hops."""
    run = make_run(300, available=1.0, **{**SHOP, **plan})
    ways = {name: Trail(way.status, way.times[: len(run.hops)]) for name, way in run.trails.items()}
    return replace(run, trails=ways, reconciliation=reconcile(ways))


def test_a_report_uses_the_systems_own_hops_and_final_states() -> None:
    summary = judged(shop_run(), "service>=95%", "lost==0")
    assert list(summary["latency"]) == [GET, "charge", "ship", END_TO_END]
    assert (summary["reported"], summary["verdict"]) == (None, "met")
    text = formats.render(summary, "text")
    for said in (
        "POST /orders",
        "Hasta «charge»",
        "Peticiones aceptadas: 300 = terminadas 300",
        "De extremo a extremo",
    ):
        assert said in text
    assert "receptor" not in text
    for form in ("markdown", "html", "csv"):
        assert "ship" in formats.render(summary, form)


def test_a_lost_request_is_placed_at_the_hop_it_reached() -> None:
    run = shop_run()
    found = reconcile(dict(run.trails), lost=1)
    summary = judged(replace(run, reconciliation=found))
    (sample,) = summary["accounting"]["lost"]["samples"]
    assert sample["hop"] == "ship"
    assert "outbox" not in formats.render(summary, "html")  # which only the suite has


def test_without_hops_a_finished_request_counts_as_served_and_has_no_end_to_end_time() -> None:
    summary = judged(shop_run(hops=[]), "service>=95%", "end_to_end_p99<1s")
    assert summary["service"]["good"] == 300
    assert summary["latency"][END_TO_END]["count"] == 0
    assert verdicts(summary) == {"service>=95%": "met", "end_to_end_p99<1s": "inconclusive"}
    assert all(formats.render(summary, form) for form in formats.FORMATS)


def test_requests_during_maintenance_do_not_count() -> None:
    """Of 300 requests 5 ms apart, the 100 in the window from 0.5 to 1 s all fail."""
    run = make_run(300, fails=lambda number: 100 <= number < 200, maintenance=[[0.5, 1.0]])
    summary = judged(run)
    assert (summary["service"]["good"], summary["service"]["total"]) == (200, 200)
    assert summary["requests"]["intended"] == 300
    assert summary["downtime"]["outages"] == 0
    assert len(measure_run(run).intended) == 200


def test_a_request_with_an_unknown_end_time_is_served_and_a_late_one_is_not() -> None:
    run = shop_run()
    unknown, late = list(run.trails)[:100], list(run.trails)[100:150]
    ways = dict(run.trails)
    ways |= {name: Trail(ways[name].status, (None, None)) for name in unknown}
    ways |= {name: Trail(ways[name].status, (ways[name].times[0], 2**62)) for name in late}
    assert judged(replace(run, trails=ways))["service"]["good"] == 250


def test_maintenance_is_excluded_from_the_observed_time() -> None:
    """An outage just before the window does not extend across it, and a later outage keeps its timestamp."""
    gap = 20_000
    run = make_run(300, fails=lambda number: number in {99, 250}, gap=gap, maintenance=[[2.0, 4.0]])
    summary = judged(run)
    assert summary["downtime"]["observed"] == 299 * gap - 2_000_000
    first, second = summary["events"]["stretches"]
    assert first["to"] - first["from"] == second["to"] - second["from"] == gap
    assert second["from"] == run.records[250].intended
    assert summary["service"]["by_time"] == pytest.approx(1 - 2 / 199)


def test_overlapping_maintenance_windows_count_once() -> None:
    one, two = (
        judged(make_run(300, fails=lambda number: number == 250, gap=20_000, maintenance=windows))
        for windows in ([[1.0, 4.0]], [[2.0, 4.0], [1.0, 3.0], [1.5, 2.5]])
    )
    assert two["downtime"] == one["downtime"]
    assert two["events"]["stretches"] == one["events"]["stretches"]


def test_maintenance_does_not_lower_the_measured_request_rate() -> None:
    """The 300 requests that count arrive in 1.5 s of service, although the run lasts 11.5 s."""
    run = make_run(2_300, maintenance=[[0.5, 10.5]], outage="1s")
    assert judged(run)["run"]["rate"] == pytest.approx(200, rel=0.02)
    assert "si pueden fallar 200 peticiones seguidas, decidir pide al menos 7 378 peticiones, 37 s a este ritmo" in (
        judged(run, "service>=90%")["requirements"][0]["reason"].replace("\u202f", " ")
    )


def test_a_report_does_not_blame_what_failed_during_maintenance() -> None:
    run = make_run(300, fails=lambda number: 98 < number < 200, maintenance=[[0.5, 1.0]])
    text = formats.render(judged(run), "text")
    assert "un corte del servicio (rechazadas por el servicio 1)" in text


def test_a_complete_run_with_maintenance_is_not_treated_as_stopped_early() -> None:
    plan = {"maintenance": [[0.5, 1.0]], "sequential": True, "planned": 300, "model": "open", "rate": 200}
    item = judged(make_run(300, available=1.0, **plan), "service>=99%")["requirements"][0]
    assert "antes de que la prueba secuencial" not in item["reason"]


def test_trails_with_the_wrong_number_of_hops_are_rejected(tmp_path: Path) -> None:
    folder = write_run(shop_run(), tmp_path / "run")
    assert run_folder.read_run(folder).hops == ("charge", "ship")
    plan = records.read_plan(folder)
    records.write_document(folder / records.PLAN, {**plan, "hops": ["charge"]})
    with pytest.raises(UnreadableRun, match="tiene 2 de los 1 saltos"):
        run_folder.read_run(folder)
