import json
import re
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from jsonschema import Draft202012Validator

from comun.i18n.figures import percent
from comun.messages import Status
from experimento.exits import Exit
from experimento.judgement.accounting import group_reasons
from experimento.judgement.judging import judge_requirements
from experimento.judgement.measures import Measures, compute_share_by_time, measure_run
from experimento.judgement.summary import summarize
from experimento.reports import formats
from experimento.reports.run_report import list_brief_lines, render_text
from experimento.runs import records, run_folder
from experimento.runs.events import Event, EventKind
from experimento.runs.latency import HOPS
from experimento.runs.records import Record, RequestOutcome, UnreadableRun
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from experimento.stats.formatting import format_duration
from experimento.stats.requirements import DEFAULT, parse_requirement
from tests.support.made_run import START, make_run, reconcile, write_run

_SCHEMA = Path(__file__).parents[4] / "docs/schemas/summary-1.json"
SCHEMA = Draft202012Validator(json.loads(_SCHEMA.read_text(encoding="utf-8")))


def judged(run: Run, *texts: str) -> dict[str, Any]:
    """Return a run's summary after a JSON round trip. Check that it matches the schema and renders in every format."""
    summary = summarize(run, [parse_requirement(text) for text in texts or DEFAULT])
    document: dict[str, Any] = json.loads(json.dumps(summary, allow_nan=False))
    SCHEMA.validate(json.loads(formats.render(summary, "json")))
    for form in formats.FORMATS:
        assert formats.render(document, form)
    return document


def verdicts(summary: dict[str, Any]) -> dict[str, str]:
    return {item["text"]: item["verdict"] for item in summary["requirements"]}


def altered(run: Run, trail: Trail, number: int = 0, **findings: int) -> Run:
    """Give one check another trail, and reconcile once more."""
    trails = dict(run.trails)
    trails[list(trails)[number]] = trail
    return replace(run, trails=trails, reconciliation=reconcile(trails, **findings))


def test_a_good_run_is_met() -> None:
    summary = judged(make_run(1000))
    assert verdicts(summary) == {"service>=99%": "met", "lost==0": "met"}
    assert (summary["verdict"], summary["exit"]) == ("met", Exit.MET)
    assert summary["service"]["good"] == summary["service"]["total"] == 1000
    for form in ("text", "html"):
        assert "más de 2 peticiones seguidas: una caída rara, de más de 10\u202fms," in formats.render(summary, form)


def test_requests_with_unknown_outcomes_do_not_refute_a_requirement() -> None:
    run = make_run(1000)
    trails = {check: trail for number, (check, trail) in enumerate(run.trails.items()) if number % 4}
    found = {**reconcile(trails), "accepted": 1000, "cut": 250}
    summary = judged(
        replace(run, trails=trails, reconciliation=found), "service>=99%", "end_to_end_p90<1s", "answered_p90<1s"
    )
    assert set(verdicts(summary).values()) == {"inconclusive"}
    assert "de 250 no se sabe cómo terminaron" in summary["requirements"][0]["reason"]
    assert summary["downtime"]["proven"]["verdict"] is None
    bad = make_run(1000, fails=lambda number: number % 10 == 0)
    trails = {check: trail for number, (check, trail) in enumerate(bad.trails.items()) if number % 9}
    found = {**reconcile(trails), "accepted": 900, "cut": 100}
    assert judged(replace(bad, trails=trails, reconciliation=found), "service>=99%")["verdict"] == "not_met"


def test_an_abandoned_load_is_inconclusive() -> None:
    summary = judged(make_run(1000, abandoned=True, interrupted=True))
    assert summary["verdict"] == "inconclusive"
    assert "faltan las peticiones en curso" in summary["requirements"][0]["reason"]
    assert summary["downtime"]["proven"]["verdict"] is None


def test_records_that_came_after_the_reconciliation_are_judged_by_what_the_client_saw(tmp_path: Path) -> None:
    folder = write_run(make_run(1000), tmp_path / "run")
    with (folder / "records-otra.jsonl").open("w", encoding="utf-8") as file:
        records.write_records(file, make_run(1000, seed=2).records)
    summary = judged(run_folder.read_run(folder), "service>=99%", "lost==0")
    assert verdicts(summary) == {"service>=99%": "met", "lost==0": "inconclusive"}
    assert "lo conciliado no es de estas peticiones" in summary["run"]["warnings"][0]


def test_a_small_run_is_inconclusive_and_says_what_would_settle_it() -> None:
    summary = judged(make_run(100))
    assert (summary["verdict"], summary["exit"]) == ("inconclusive", Exit.INCONCLUSIVE)
    assert summary["requirements"][0]["more"] == 369 - 100
    assert "pide 369 peticiones en total" in summary["requirements"][0]["reason"].replace("\u202f", " ")


@pytest.mark.parametrize(
    "run",
    [make_run(25), make_run(1000, fails=lambda number: 300 <= number < 500)],
    ids=["few", "one long outage"],
)
def test_too_few_independent_requests_give_an_explanation_instead_of_an_interval(run: Run) -> None:
    """25 requests are too few to estimate their correlation, and one outage of 200 requests is a single event."""
    summary = judged(run, "service>=50%")
    item = summary["requirements"][0]
    assert (item["verdict"], item["low"], item["high"]) == ("inconclusive", None, None)
    assert (summary["service"]["bounded"], summary["service"]["low"], summary["service"]["high"]) == (False, 0, 1)
    said = "demasiado pocas peticiones independientes para un intervalo"
    assert said in item["reason"]
    for form in ("text", "markdown"):
        page = formats.render(summary, form)
        assert f"servicio: {percent(summary['service']['ratio'])}; {said}" in page
    page = formats.render(summary, "html")
    assert page.count(said.capitalize()) >= 2  # beside the figure and where the bar of the interval would be
    assert "service,interval,too few independent requests" in formats.render(summary, "csv")
    assert "service,low" not in formats.render(summary, "csv")


def test_a_closed_run_that_passes_by_request_but_fails_by_time_is_inconclusive() -> None:
    """One request in a thousand fails, but it hangs for half of the run, during which no others are sent."""
    run = make_run(1000, fails=lambda number: number == 499, gap=20_000)
    late = [r if place < 500 else r._replace(intended=r.intended + 20_000_000) for place, r in enumerate(run.records)]
    waiting = replace(run, records=late, plan={**run.plan, "model": "closed"})
    item = judged(waiting, "service>=99%")["requirements"][0]
    assert item["by_time"] == pytest.approx(0.5, abs=0.01)
    assert item["verdict"] == "inconclusive"
    assert "por tiempo es solo el 49" in item["reason"]
    locust = replace(waiting, plan={**run.plan, "model": "locust"})  # whose users wait as well
    assert judged(locust, "service>=99%")["requirements"][0]["verdict"] == "inconclusive"
    asked = replace(run, plan={**run.plan, "model": "closed"})
    assert judged(asked, "service>=99%")["verdict"] == "met"
    assert judged(replace(waiting, plan={**run.plan, "model": "open"}), "service>=99%")["verdict"] == "met"


def test_the_share_by_time_weights_time_slots_and_not_requests() -> None:
    times = np.array([0, 1, 2, 3, 1_000_000, 1_000_001, 2_000_000])
    good = np.array([True, True, True, False, False, False, True])
    assert compute_share_by_time(times, good) == pytest.approx((0.75 + 0) / 2)
    assert compute_share_by_time(times[:4], good[:4]) is compute_share_by_time(times[:0], good[:0]) is None


def test_a_bad_run_is_not_met() -> None:
    summary = judged(make_run(400, fails=lambda number: number % 10 == 0))
    assert (summary["verdict"], summary["exit"]) == ("not_met", Exit.NOT_MET)
    assert summary["requests"]["reasons"] == [{"reason": "503: Sobrecarga", "count": 40}]


def test_the_two_availabilities_are_never_mixed() -> None:
    summary = judged(make_run(1000, available=0.5), "service>=99%", "reported>=40%")
    assert summary["service"]["ratio"] == 1.0
    assert summary["reported"]["ratio"] == pytest.approx(0.5, abs=0.05)
    assert set(verdicts(summary).values()) == {"met"}


def test_the_reported_availability_is_checked_against_the_receptors_setting() -> None:
    assert judged(make_run(1000))["reported"]["fits"] is True
    run = make_run(1000)
    wrong = replace(run, plan={**run.plan, "receptor_availability": 0.99})
    assert judged(wrong)["reported"]["fits"] is False
    assert judged(replace(run, plan={}))["reported"]["fits"] is None


@pytest.mark.parametrize("form", ["text", "html"])
def test_a_difference_is_blamed_on_the_instrument_only_if_the_code_is_unedited(form: str) -> None:
    run = make_run(1000, available=1.0)
    run = replace(run, plan={**run.plan, "receptor_availability": 0.9})
    assert "revise el instrumento" in formats.render(judged(run), form)
    edited = formats.render(judged(replace(run, plan={**run.plan, "edited_files": ["monitor/web.py"]})), form)
    assert "instrumento" not in edited
    assert "(monitor/web.py)" in edited
    assert "+10,0 puntos" in edited


def test_an_edit_that_lowers_the_share_is_named_unless_something_else_explains_it() -> None:
    run = make_run(300, available=0.0)
    run = replace(run, plan={**run.plan, "receptor_availability": 0.9, "edited_files": ["monitor/web.py"]})
    assert "-90,0 puntos" in formats.render(judged(run), "text")
    injected = replace(run, events=[Event(EventKind.INJECTED, "receptor-down", START)])
    assert "edited_files" not in judged(injected)["reported"]
    assert "edited_files" not in judged(replace(run, plan={**run.plan, "receptor_has_outages": True}))["reported"]


def test_the_page_opens_with_what_was_tested_and_shows_the_edit() -> None:
    made_with = {
        "edits": [{"file": "monitor/web.py", "diff": "-old\n+<b>new"}],
        "unloaded_files": ["monitor/app.py"],
        "services": {"spare": "celery worker"},
        "settings": {"CHECK_DEADLINE": "2.0", "MONITOR_PORT": "5001"},
    }
    summary = judged(make_run(100, made_with=made_with))
    SCHEMA.validate(summary)
    assert summary["run"]["made_with"] == made_with
    opening, rest = formats.render(summary, "html").split("</section>", 1)
    assert all(text in opening for text in ("monitor/web.py", "monitor/app.py", "spare", "CHECK_DEADLINE=2.0"))
    assert "MONITOR_PORT" not in opening
    assert "+&lt;b&gt;new" in rest


@pytest.mark.parametrize("requests", [20, 1000])  # inconclusive, and decided
def test_every_requirement_is_printed_with_its_measured_value(requests: int) -> None:
    summary = judged(make_run(requests), "service>=99%", "p99<5s", "end_to_end_p99<1us", "lost==0", "masked>=99%")
    service, latency, end_to_end, _lost, _masked = summary["requirements"]
    times = [format_duration(item["observed"]) for item in (latency, end_to_end)]
    values = [percent(service["observed"]), *times, "0", "—"]
    for text in ("\n".join(list_brief_lines(summary)), render_text(summary)):
        assert re.findall("observado: (.*)", text) == values


def test_an_answer_after_the_deadline_counts_as_reported_but_not_as_served() -> None:
    run = make_run(500)
    first = next(iter(run.trails.values()))
    times = tuple(time for time in first.times if time is not None)
    late = altered(run, Trail(first.status, (*times[:4], times[4] + 31_000_000)))
    summary = judged(late)
    assert summary["service"]["good"] == 499
    assert summary["reported"]["total"] == 500
    assert judged(replace(late, plan={**late.plan, "deadline": 60}))["service"]["good"] == 500


@pytest.mark.parametrize("status", [None, Status.UNANSWERED])
def test_an_accepted_check_without_an_answer_does_not_count_as_served(status: Status | None) -> None:
    run = make_run(500)
    first = run.records[0].intended
    summary = judged(altered(run, Trail(status, (first, first + 9, None, None, None))))
    assert summary["requests"]["accepted"] == 500
    assert summary["service"]["good"] == 499
    assert summary["reported"]["total"] == 499
    assert summary["latency"]["get"]["count"] == 500
    assert summary["latency"]["end_to_end"]["count"] == 499
    assert summary["trails"][-1]["rank"] is None


def test_an_unreconciled_run_is_judged_by_what_its_client_saw() -> None:
    summary = judged(Run("sin conciliar", make_run(1000).records), "service>=99%", "p99<1s", "reported>=1%", *DEFAULT)
    assert summary["service"]["basis"] == "accepted"
    assert summary["reported"] is summary["accounting"] is None
    assert verdicts(summary) == {
        "service>=99%": "met",
        "p99<1s": "met",
        "reported>=1%": "inconclusive",
        "lost==0": "inconclusive",
    }
    assert (
        verdicts(judged(Run("x", make_run(1000).records), "end_to_end_p50<1s"))["end_to_end_p50<1s"] == "inconclusive"
    )


@pytest.mark.parametrize("kind", ["lost", "duplicated", "unexpected", "altered"])
def test_any_disagreement_of_the_witnesses_breaks_the_accounting(kind: str) -> None:
    run = make_run(1000)
    broken = replace(run, reconciliation=reconcile(dict(run.trails), **{kind: 2}))
    summary = judged(broken, "service>=99%")
    assert (summary["verdict"], summary["exit"]) == ("met", Exit.BROKEN)
    assert summary["accounting"][kind]["count"] == 2
    assert summary["accounting"][kind]["samples"][0]["hop"] == "relayed"
    assert len(summary["accounting"][kind]["samples"][0]["trail"]) == 5
    assert verdicts(judged(broken, f"{kind}==0")) == {f"{kind}==0": "not_met"}


def test_ends_that_do_not_add_up_break_the_accounting() -> None:
    run = make_run(1000)
    summary = judged(replace(run, reconciliation={**(run.reconciliation or {}), "accepted": 1001}))
    assert summary["accounting"]["balanced"] is False
    assert summary["exit"] == Exit.BROKEN


def test_a_percentile_is_judged_as_a_share_and_a_request_without_answer_is_over_any_limit() -> None:
    fast, failing = make_run(1000), make_run(1000, fails=lambda number: number % 20 == 0)
    assert verdicts(judged(fast, "p99<100ms")) == {"p99<100ms": "met"}
    assert verdicts(judged(fast, "p99<1ms")) == {"p99<1ms": "not_met"}
    item = judged(failing, "p99<100ms")["requirements"][0]
    assert (item["verdict"], item["observed"]) == ("not_met", None)


def test_a_percentile_that_falls_on_an_unanswered_request_has_no_value() -> None:
    row = judged(make_run(1000, fails=lambda number: number % 20 == 0))["latency"]["end_to_end"]
    assert row["p90"] < 30_000
    assert row["p95"] < 100_000  # exactly 95 % were answered
    assert (row["p99"], row["max"], row["unanswered"], row["count"]) == (None, None, 0.05, 950)
    unknown = judged(Run("sin conciliar", make_run(100).records), "service>=99%")["latency"]
    assert (unknown["get"]["unanswered"], unknown["end_to_end"]["unanswered"]) == (0, None)


def test_the_hops_of_each_shown_trail_add_up_to_its_end_to_end_time() -> None:
    summary = judged(make_run(300))
    shown = {trail["rank"]: trail["trail"][-1] - trail["intended"] for trail in summary["trails"]}
    assert shown == {rank: summary["latency"]["end_to_end"][rank] for rank in ("p50", "p90", "p99", "max")}


def test_sample_trails_match_the_tables_percentiles_and_skip_unanswered_ones() -> None:
    summary = judged(make_run(300, fails=lambda number: number % 4 == 0, maintenance=[[0.5, 1.0]]))
    shown = {trail["rank"]: trail["trail"][-1] - trail["intended"] for trail in summary["trails"]}
    assert list(shown) == ["p50", "max"]
    assert shown["p50"] == summary["latency"]["end_to_end"]["p50"]


def test_the_hops_of_every_check_add_up_to_its_end_to_end_time() -> None:
    run = make_run(200, fails=lambda number: number % 7 == 0)
    stages = measure_run(run).stages
    total = sum(stages[hop] for hop in HOPS)
    assert np.array_equal(total, stages["end_to_end"], equal_nan=True)
    for row, record in enumerate(run.records):
        trail = run.trails.get(record.id or "")
        times = (record.intended, *(trail.complete or ())) if trail else ()
        assert [float(stages[hop][row]) for hop in HOPS if times] == [b - a for a, b in pairwise(times)]
        assert np.isnan(stages["get"][row]) == (not times)


def test_a_run_that_may_stop_early_is_decided_by_the_sequential_test() -> None:
    stopped = judged(make_run(447, sequential=True, planned=1000), "service>=99%")
    assert stopped["verdict"] == "met"
    assert stopped["requirements"][0]["decided_after"] == 447
    assert "prueba secuencial tras 447 peticiones" in stopped["requirements"][0]["reason"]
    assert "dos peticiones seguidas: una caída rara, de más de 5\u202fms," in formats.render(stopped, "text")
    too_early = judged(make_run(440, sequential=True, planned=1000), "service>=99%")
    assert too_early["verdict"] == "inconclusive"  # 440 of a fixed run would do; not if one may look at any time
    to_the_end = judged(make_run(440, sequential=True, planned=440), "service>=99%")
    assert to_the_end["verdict"] == "met"


@pytest.mark.parametrize(
    ("total", "target", "advice"),
    [
        (29, "50%", "demostrarlo pide 30 peticiones en total, si no falla ninguna"),
        (200_000, "99%", "está tan cerca del límite que más peticiones no lo decidirían"),
    ],
)
def test_an_inconclusive_verdict_says_what_would_decide_it(total: int, target: str, advice: str) -> None:
    at, served = np.arange(total) * 1_000, np.arange(total) % 100 != 50
    measures = Measures(at, at, at, served, served, served, served, {})
    item = judge_requirements(Run("nada", []), measures, None, [parse_requirement(f"service>={target}")])[0]
    assert item["verdict"] == "inconclusive"
    assert item["reason"].endswith(f"; {advice}")


def test_a_latency_equal_to_the_limit_meets_only_an_inclusive_requirement() -> None:
    at, yes = np.arange(1_000) * 1_000, np.ones(1_000, bool)
    measures = Measures(at, at, at, yes, yes, yes, yes, {"get": np.full(1_000, 500_000.0)})
    items = judge_requirements(
        Run("nada", []), measures, None, [parse_requirement("p99<=500ms"), parse_requirement("p99<500ms")]
    )
    assert [item["verdict"] for item in items] == ["met", "not_met"]


def test_reasons_that_differ_only_in_numbers_are_grouped_and_identical_ones_keep_their_numbers() -> None:
    refused = [
        *((503, f"503: hay {number} consultas en vuelo y caben 100") for number in (120, 133, 133)),
        *((500, "500: falla la línea 7"),) * 2,
        *((None, None), (404, "404: no está"), (405, "405: no se puede")),
    ]
    told = group_reasons([Record(None, 0, 0, 0, RequestOutcome.REFUSED, *each) for each in refused], shown=3)
    assert [(each["reason"], each["count"]) for each in told["reasons"]] == [
        ("503: hay 120–133 consultas en vuelo y caben 100", 3),
        ("500: falla la línea 7", 2),
        ("sin motivo anotado", 1),
    ]
    assert told["more_reasons"] == {"reasons": 2, "count": 2}


def test_the_timeline_counts_every_request_and_ends_at_the_runs_confidence_interval() -> None:
    summary = judged(make_run(2000, fails=lambda number: 900 < number < 912))
    timeline = summary["timeline"]
    assert sum(timeline["total"]) == 2000
    assert sum(timeline["good"]) == summary["service"]["good"]
    for name in ("ratio", "low", "high"):
        assert timeline[name][-1] == pytest.approx(summary["service"][name])
    assert len({len(timeline[name]) for name in ("total", "good", "ratio", "low", "high")}) == 1
    assert summary["service"]["effect"] > 5


@pytest.mark.parametrize(
    ("size", "gap", "step"),
    [(500, 60_000_000, 300), (500, 6_000_000_000, 14_970), (201, 100_000, 0.2), (200, 100_000, 0.1)],
)
def test_a_long_run_has_no_more_points_than_a_chart_can_show(size: int, gap: int, step: float) -> None:
    timeline = judged(make_run(size, gap=gap))["timeline"]
    assert len(timeline["total"]) <= 200
    assert timeline["step"] == pytest.approx(step, abs=0.01)


def test_a_run_without_requests_proves_nothing() -> None:
    summary = judged(Run("vacía", []), "service>=99%", "p99<1s", "lost==0")
    assert (summary["verdict"], summary["service"]["ratio"]) == ("inconclusive", None)


def test_a_run_is_read_back_from_its_folder_with_the_records_of_several_machines_merged(tmp_path: Path) -> None:
    run = make_run(200, name="carpeta")
    folder = write_run(run, tmp_path / "carpeta")
    assert judged(run_folder.read_run(folder)) == judged(run)
    with (folder / "records-otra.jsonl").open("w", encoding="utf-8") as file:
        records.write_records(file, make_run(50, seed=9).records)
    assert judged(run_folder.read_run(folder))["requests"]["intended"] == 250


def test_a_damaged_reconciliation_is_named(tmp_path: Path) -> None:
    folder = write_run(make_run(5), tmp_path / "run")
    (folder / run_folder.RECONCILIATION).write_text("{", encoding="utf-8")
    with pytest.raises(UnreadableRun, match=r"reconciliation\.json: no es JSON"):
        run_folder.read_run(folder)


def test_an_early_verdict_that_the_whole_run_contradicts_is_refused() -> None:
    run = make_run(500, fails=lambda number: number >= 450 and number % 2 == 0, sequential=True, planned=1000)
    summary = judged(run, "service>=99%")
    assert summary["verdict"] == "inconclusive"
    assert "pero la ejecución entera la contradice" in summary["requirements"][0]["reason"]


def test_the_latency_timeline_has_a_value_for_each_step_with_answered_requests() -> None:
    run = make_run(2000, fails=lambda number: 400 <= number < 600)
    timeline = judged(run)["timeline"]
    assert set(timeline["latency"]) == {"get", "end_to_end"}
    for ranks in timeline["latency"].values():
        assert set(ranks) == {"p50", "p99"}
        for values in ranks.values():
            assert len(values) == len(timeline["total"])
            assert [value is None for value in values] == [good == 0 for good in timeline["good"]]


def test_each_step_of_the_latency_timeline_uses_only_its_own_requests() -> None:
    run = make_run(400, gap=100_000)
    timeline = judged(run)["timeline"]
    slot = int(timeline["step"] * 1e6)
    for place, value in enumerate(timeline["latency"]["get"]["p50"]):
        within = [each for each in run.records if (each.intended - timeline["start"]) // slot == place]
        latencies = sorted(each.latency or 0 for each in within)
        assert value == latencies[(len(latencies) + 1) // 2 - 1]


def test_events_are_read_back_from_the_run_folder(tmp_path: Path) -> None:
    happened = [Event(EventKind.ENDED, "logs", START, -9)]
    run = replace(make_run(100, events_from="supervisor"), events=happened)
    found = judged(run_folder.read_run(write_run(run, tmp_path / "run")))
    assert found["events"]["list"] == [{"kind": "ended", "name": "logs", "at": START, "code": -9, "detail": ""}]
    assert found["events"]["source"] == "supervisor"


def test_an_outage_lasts_from_its_first_request_to_the_next_one_that_is_served() -> None:
    run = make_run(2000, fails=lambda number: number == 0 or 1000 <= number < 1100)
    answerless = replace(run, trails=dict(list(run.trails.items())[1:]))  # accepted, and nobody ever answered it
    summary = judged(answerless)
    assert [
        (each["from"] - START, each["to"] - START, each["refused"], each["requests"])
        for each in summary["events"]["stretches"]
    ] == [(0, 10_000, 1, 2), (5_000_000, 5_500_000, 100, 100)]
    downtime = summary["downtime"]
    assert (downtime["outages"], downtime["down"], downtime["longest"]) == (2, 510_000, 500_000)
    assert 1 - downtime["down"] / downtime["observed"] == pytest.approx(summary["service"]["by_time"])


def test_only_an_open_load_can_prove_time_based_availability() -> None:
    run = make_run(1000, gap=10_000)
    proven = judged(run)["downtime"]["proven"]
    assert (proven["verdict"], proven["target"]) == ("met", 0.99)
    assert judged(run, "lost==0")["downtime"]["proven"]["verdict"] is None
    declared = judged(replace(run, plan={**run.plan, "outage": "50ms"}))["downtime"]["proven"]
    assert declared["verdict"] == "inconclusive"  # ten seconds know of outages of 27 ms
    for model in ("closed", "locust"):
        assert judged(replace(run, plan={**run.plan, "model": model}))["downtime"]["proven"] is None


def test_the_share_is_shown_with_the_interval_that_its_verdict_rests_on() -> None:
    for outage in (None, "1", "5", "20", "1000000"):
        summary = judged(make_run(2000, fails=lambda number: number % 500 == 9, outage=outage))
        service, item = summary["service"], summary["requirements"][0]
        shown = (service["low"], service["high"]) if service["bounded"] else (None, None)
        assert shown == (item["low"], item["high"]), outage


def test_an_injected_fault_is_listed_in_the_summary() -> None:
    happened = [Event(EventKind.INJECTED, "api-killed", START), Event(EventKind.UNDONE, "api-killed", START + 9)]
    assert len(judged(replace(make_run(10), events=happened))["events"]["list"]) == 2


def test_pending_checks_count_as_failures_only_after_their_deadline() -> None:
    run, way = make_run(60), Trail(None, (None,) * 5)
    trails = dict.fromkeys(run.trails, way)
    waiting = replace(run, trails=trails, reconciliation=reconcile(trails), plan={"joined": START + 5_000_000})
    assert verdicts(judged(waiting, "service>=80%")) == {"service>=80%": "inconclusive"}
    too_late = replace(waiting, plan={"joined": START + 60_000_000})
    assert verdicts(judged(too_late, "service>=80%")) == {"service>=80%": "not_met"}


def test_a_check_that_ended_unanswered_counts_as_a_failure_even_before_its_deadline() -> None:
    trails = dict(make_run(1000).trails)
    trails |= dict.fromkeys(list(trails)[::5], Trail(Status.UNANSWERED, (None,) * 5))
    run = replace(make_run(1000), trails=trails, reconciliation=reconcile(trails), plan={"joined": START + 6_000_000})
    assert verdicts(judged(run, "service>=99%")) == {"service>=99%": "not_met"}


def shifted(run: Run, by: int) -> dict[str, Trail]:
    """Return the run's trails with every timestamp shifted `by` microseconds."""
    return {
        each: trail._replace(times=tuple(time + by for time in trail.times if time))
        for each, trail in run.trails.items()
    }


def test_a_response_with_the_id_of_a_much_older_check_does_not_count_as_served() -> None:
    run = make_run(1000)
    summary = judged(replace(run, trails=shifted(run, -60_000_000)), "service>=99%", "end_to_end_p99<1s")
    assert verdicts(summary) == {"service>=99%": "not_met", "end_to_end_p99<1s": "not_met"}


def test_a_clock_step_during_the_load_does_not_make_checks_late() -> None:
    run = make_run(1000, generator={"stepped": True})
    summary = judged(replace(run, trails=shifted(run, 60_000_000)), "service>=99%", "end_to_end_p99<1s")
    assert verdicts(summary) == {"service>=99%": "met", "end_to_end_p99<1s": "inconclusive"}
    assert "end_to_end_p99" in formats.render(summary, "html")
