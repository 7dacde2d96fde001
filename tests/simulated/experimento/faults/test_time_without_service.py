"""The time without service on simulated runs whose outage is known. Times in the tables are seconds."""

import json
import random
from collections import Counter
from dataclasses import replace
from math import inf
from pathlib import Path

import pytest

from comun.errors import ConfigurationError
from comun.messages import Status
from experimento.faults.report import document as report
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.json_row import serialise_fault_run
from experimento.faults.report.outcome import measure_result
from experimento.faults.report.verdict_text import list_figure_lines
from experimento.judgement.measures import measure_run
from experimento.judgement.summary import summarize
from experimento.judgement.time_without_service import summarize_time_without_service
from experimento.judgement.time_without_service_verdict import judge_time_without_service
from experimento.judgement.wording import format_observed
from experimento.reports.csv_rows import render_csv
from experimento.runs.events import Event, EventKind
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import read_run
from experimento.stats.requirements import parse_requirement
from tests.simulated.experimento.faults.test_masking import CYCLE, RATE, between, repeated
from tests.simulated.experimento.judgement.test_summary import judged
from tests.support.made_outage import INJECTION, Service, at, simulate_load
from tests.support.made_run import make_run, reconcile
from tests.support.suite_faults import FAULTS

REQUIRED = "time_without_service<2s"


def down(seconds, after=0.0, **traits):
    """Return a service that is down from `after` until `seconds`, both counted from the injection."""
    return Service(((INJECTION + after, INJECTION + seconds),), **traits)


def measure(run):
    figure = summarize_time_without_service(run, measure_run(run))
    return [inf if gap["duration"] is None else gap["duration"] / 1e6 for gap in figure["gaps"]]


def judge(run, text=REQUIRED):
    return judged(run, text)["requirements"][0]


def count_verdicts(service, rate, runs):
    """Return the verdicts on `time_without_service<2s` of this many runs. benchmarks/README.md quotes them."""
    requirement = parse_requirement(REQUIRED)
    loads = (simulate_load(service, seed=seed, rate=rate) for seed in range(runs))
    return Counter(judge_time_without_service(requirement, run, measure_run(run))["verdict"] for run in loads)


@pytest.mark.parametrize("users", [0, 10])
@pytest.mark.parametrize("mode", ["error", "refuse", "pause", "hang"])
@pytest.mark.parametrize("usual", [0, 0.01, 0.1])
def test_a_drawn_outage_is_measured_to_a_few_requests(mode, users, usual) -> None:
    rng = random.Random(f"{mode} {users} {usual}")
    for seed in range(5):
        seconds = rng.uniform(1.5, 12)
        after = rng.choice((0, 0.3))
        service = down(seconds, after=after, mode=mode, usual=usual)
        run = simulate_load(service, seed=seed, users=users)
        # Users who hang cannot see that service is back until they time out and ask again.
        blind = service.timeout + 0.3 if users and mode == "hang" else 0
        (duration,) = measure(run)
        assert seconds - after - 0.1 <= duration <= seconds - after + 0.35 + blind


@pytest.mark.parametrize("mode", ["error", "refuse", "pause", "hang"])
@pytest.mark.parametrize("usual", [0, 0.01, 0.1])
def test_two_outages_with_service_between_them_are_not_joined(mode, usual):
    rng = random.Random(f"{mode} {usual}")
    for seed in range(5):
        first, between_them, second = rng.uniform(1.5, 5), rng.uniform(3, 6), rng.uniform(1.5, 5)
        second_start = INJECTION + first + between_them
        spans = ((INJECTION, INJECTION + first), (second_start, second_start + second))
        (duration,) = measure(simulate_load(Service(spans, mode, usual=usual), seed=seed, seconds=40, hold=17))
        assert duration == pytest.approx(max(first, second), abs=0.35)


CASES = {  # the service, the load, the seconds without service, and the verdict on a limit of 2 s
    "nobody notices": (Service(), {}, 0, "met"),
    "usual failures": (Service(usual=0.1), {}, 0, "met"),
    "a usually slow service": (Service(latency=1.5, timeout=30), {}, 0, "met"),
    "a watchdog": (down(0.8), {}, 0.8, "met"),
    "a watchdog ends a pause": (down(0.5, mode="pause"), {}, 0.5, "met"),
    "a watchdog, while requests hang on": (down(0.8, mode="hang"), {}, 0.8, "met"),
    "no watchdog": (down(10.4), {}, 10.4, "not_met"),
    "one request fails at the crash": (down(0.02), {}, 0.02, "met"),
    "two refusals among usual errors": (down(0.04, mode="refuse", usual=0.1), {}, 0.04, "met"),
    "one replica of three": (down(5, broken=1 / 3), {}, 5, "not_met"),
    "one paused replica of three": (down(5, broken=1 / 3, mode="pause"), {}, 5, "not_met"),
    "a cache hides the start": (down(10, after=6), {}, 4, "not_met"),
    "a cache, and then a quick failover": (down(7, after=6), {}, 1, "met"),
    "a cache, and then a pause": (down(7.5, after=6, mode="pause"), {}, 1.5, "met"),
    "a cache, among usual errors": (down(7.2, after=6, usual=0.05), {}, 1.2, "met"),
    "the undo ends an outage that a cache delayed": (down(10.1, after=9), {}, 1.1, "inconclusive"),
    "an outage may have begun just after the last good request": (
        down(7.95, after=6),
        {"rate": 2},
        2.5,
        "inconclusive",
    ),
    "a second outage after the undo": (Service(((7, 7.8), (20, 21)), usual=0.05), {}, 1, "met"),
    "only the undo is noticed": (down(10.5, after=10), {}, 0.5, "met"),
    "only the undo is noticed, among usual errors": (down(11, after=10, usual=0.05), {}, 1, "met"),
    "one request fails at the undo": (down(10.02, after=10), {}, 0.02, "met"),
    "the undo causes a long outage": (down(14, after=10), {}, 4, "not_met"),
    "a long second outage": (Service(((7, 7.8), (12, 17))), {}, 5, "not_met"),
    "service is back for only a moment": (Service(((7, 7.8), (8.5, 9.5))), {}, 2.5, "not_met"),
    "every user hangs": (down(0.5, mode="hang"), {"users": 1}, 3, "not_met"),
    "it never returns": (down(inf), {}, inf, "not_met"),
    "a replica never returns": (down(inf, broken=1 / 3), {}, inf, "not_met"),
    "the load ends within the limit": (down(inf), {"seconds": 8}, inf, "inconclusive"),
    "the load ends before the fault": (down(0.8), {"seconds": 12}, 0.8, "inconclusive"),
    "the load ends before the undo, too late": (down(10), {"seconds": 12}, inf, "not_met"),
    "too few requests": (Service(), {"rate": 0.3}, 0, "inconclusive"),
    "the undo ends it in time": (down(1.2), {"hold": 1}, 1.2, "inconclusive"),
    "an immediate undo ends it": (down(0.3), {"hold": 0.1}, 0.3, "inconclusive"),
    "a brief fault goes unnoticed": (Service(), {"hold": 1}, 0, "inconclusive"),
    "it is back before an early undo": (down(0.4), {"hold": 1}, 0.4, "met"),
    "even an early undo is too slow": (down(4), {"hold": 1}, 4, "not_met"),
}


@pytest.mark.parametrize(("service", "load", "seconds", "verdict"), CASES.values(), ids=CASES)
def test_the_figure_and_its_verdict(service, load, seconds, verdict) -> None:
    run = simulate_load(service, **load)
    summary = judged(run, REQUIRED)
    (result,) = summary["requirements"]
    assert measure(run) == [pytest.approx(seconds, abs=0.15 if seconds > 1 else 0.03 if seconds else 0)]
    assert (summary["verdict"], result["observed"]) == (verdict, summary["time_without_service"]["longest"])
    assert (format_observed(result) == "∞") == (seconds == inf)


@pytest.mark.parametrize("usual", [0.01, 0.1])
def test_usual_failures_seldom_spoil_a_pass(usual) -> None:
    verdicts = count_verdicts(down(0.8, usual=usual), rate=20, runs=100)
    assert verdicts["not_met"] <= 2
    assert verdicts["met"] >= 88


def test_an_outage_at_the_undo_is_named_and_does_not_make_up_for_a_brief_fault() -> None:
    run = simulate_load(down(3.5, after=3), hold=3)
    assert judge(run)["verdict"] == "met"
    assert "el único corte llegó después de deshacer el fallo" in judge(run)["reason"]
    assert judge(run, "time_without_service<4s")["verdict"] == "inconclusive"


def test_an_outage_that_the_undo_ended_gets_the_lasts_that_would_decide() -> None:
    assert 'lasts = "13s"' in judge(simulate_load(down(10.1, after=8.5)))["reason"]
    assert judge(simulate_load(down(13.1, after=8.5), hold=13))["verdict"] == "not_met"


def test_an_outage_at_the_undo_does_not_hide_the_scattered_failures_before_it() -> None:
    spans = ((10, 10.02), (13, 13.02), (17, 17.5))
    assert judge(simulate_load(Service(spans)))["verdict"] == "inconclusive"


@pytest.mark.parametrize("users", [0, 10])
@pytest.mark.parametrize("slow_requests", [1, 4])
def test_a_few_slow_answers_amid_service_have_two_readings(users, slow_requests) -> None:
    run = simulate_load(Service(), users=users)
    slow = [record for record in run.records if record.intended > at(INJECTION)][:slow_requests]
    records = [record._replace(done=record.done + 3_000_000) if record in slow else record for record in run.records]
    run = replace(run, records=records)
    assert judge(run)["verdict"] == "inconclusive"
    assert "una latencia, como p99<2s" in judge(run)["reason"]
    assert judge(run, "time_without_service<4s")["verdict"] == "met"


def test_a_pause_too_brief_to_count_still_prevents_a_stricter_pass() -> None:
    run = simulate_load(down(0.2, mode="pause"))
    assert (measure(run), judge(run, "time_without_service<100ms")["verdict"]) == ([0], "inconclusive")


def test_a_client_limit_is_neither_an_outage_nor_a_pass() -> None:
    run = simulate_load(down(5, mode="refuse"))
    records = [record._replace(client_limit=record.outcome is RequestOutcome.FAILED) for record in run.records]
    run = replace(run, records=records)
    assert (measure(run), judge(run)["verdict"]) == ([0], "inconclusive")


def test_a_generator_that_stalls_is_no_outage() -> None:
    run = simulate_load(down(1.5, mode="pause"))
    records = [record._replace(lag=max(0, record.latency - 10_000)) for record in run.records]
    assert measure(replace(run, records=records)) == [0]


def test_a_maintenance_window_hides_only_an_outage_that_is_not_the_faults() -> None:
    run = simulate_load(Service(((7, 12), (22, 24))))
    run = replace(run, plan={**run.plan, "maintenance": [[6, 18], [21, 25]]})
    assert measure(run) == [pytest.approx(5, abs=0.03)]


def test_the_baseline_has_no_figure() -> None:
    run = replace(simulate_load(Service()), events=[Event(EventKind.INJECTED, "nothing", at(INJECTION))])
    summary = judged(run, REQUIRED)
    assert "time_without_service" not in summary
    assert summary["verdict"] == "inconclusive"


@pytest.mark.parametrize(("started_by", "verdict"), [("", "met"), ("web-kill", "inconclusive")])
def test_an_instantaneous_fault_passes_unless_its_undo_started_the_process(started_by, verdict) -> None:
    run = simulate_load(down(0.8), hold=0.05)
    events = [event._replace(name="web-kill") for event in run.events]
    events.insert(1, Event(EventKind.STARTED, "web", at(INJECTION + 0.06), detail=started_by))
    assert judge(replace(run, events=events))["verdict"] == verdict


REPEATED = {  # when requests fail, how the fault is undone, each duration, and the verdict
    "a watchdog": (between(1, 1.8), {}, [0.8] * 3, "met"),
    "its process is replaced before the undo": (between(1, 1.8), {"undo": (1.3, 1.4)}, [0.8] * 3, "met"),
    "the undo at the alarm": (between(1, 1.8), {"undo": (1.1, 1.2), "hold": 0}, [0.8] * 3, "inconclusive"),
    "one slow repetition": (lambda cycle, time: cycle == 1 and 1 <= time < 6, {}, [0, 5, 0], "not_met"),
    "the next injection comes first": (lambda cycle, time: 1 <= 20 * cycle + time < 25, {}, [24, 4, 0], "not_met"),
    "it stays away": (lambda cycle, time: 20 * cycle + time >= 21, {}, [0, inf, inf], "not_met"),
}


@pytest.mark.parametrize(("fails", "undo", "durations", "verdict"), REPEATED.values(), ids=REPEATED)
def test_a_repeated_fault_has_a_gap_for_each_injection(fails, undo, durations, verdict) -> None:
    run = repeated(fails, **undo)
    assert (measure(run), judge(run)["verdict"]) == (pytest.approx(durations, abs=0.03), verdict)


def test_brief_restarts_after_each_undo_do_not_pass_for_usual_failures() -> None:
    """A monitor reports each crash at once. Of the few requests between two faults, two meet the restart."""
    run = repeated(lambda _cycle, time: 1.05 <= time < 1.45, undo=(1.01, 1.02), up=1.5, hold=None, times=8)
    spacing = RATE // 5
    few = [record for number, record in enumerate(run.records) if number % spacing == 0 and number / RATE % CYCLE < 2.5]
    assert measure(replace(run, records=few)) == [pytest.approx(0.6, abs=0.03)] * 8


@pytest.mark.parametrize(("seconds", "verdict"), [(0, "met"), (5, "not_met")])
def test_the_suites_clients_lack_service_only_while_a_fault_spoils_the_answers(seconds, verdict) -> None:
    timing = simulate_load(Service(), hold=5)
    run = make_run(2_400, gap=10_000)
    spoiled = {record.id for record in run.records if at(INJECTION) <= record.intended < at(INJECTION + seconds)}
    trails = {
        check_id: trail._replace(status=Status.UNAVAILABLE) if check_id in spoiled else trail
        for check_id, trail in run.trails.items()
    }
    events = [event._replace(name="receptor-down") for event in timing.events]
    run = replace(run, trails=trails, reconciliation=reconcile(trails), events=events, injections=timing.injections)
    assert (measure(run), judge(run)["verdict"]) == ([pytest.approx(seconds, abs=0.03)], verdict)


def test_a_stored_run_of_an_earlier_release_gets_the_figure() -> None:
    run = read_run(Path(__file__).parents[3] / "fixtures/ed04564d/callcenter-pause")
    assert measure(run) == [pytest.approx(5, abs=0.2)]  # the pause lasted 5 s


def test_every_output_has_the_figure_and_the_runs_share_is_no_shortfall() -> None:
    run = simulate_load(down(0.8))
    run = replace(run, plan={**run.plan, "requirements": [REQUIRED]})
    fault = FAULTS["callcenter-pause"]
    fault_run = FaultRun(fault, run, measure_result(fault, run, at(7), at(17), unknown=None, steady=True))
    row = json.loads(json.dumps(serialise_fault_run(fault_run)))
    longest = row["time_without_service"]["longest"]
    assert (row["verdict"], row["shortfalls"], row["recovery"]) == ("met", [], 0)
    assert longest == pytest.approx(800_000, abs=20_000)
    assert f"time_without_service,,longest,{longest}\n" in render_csv(summarize(run, ()))
    assert list_figure_lines(fault_run)[0].startswith("Tiempo sin servicio: 8")
    assert "Tiempo sin servicio" in report.render_markdown([fault_run])


@pytest.mark.parametrize("text", ["downtime<2s", "mttr<2", "recovery<2s", "time_without_service_p95<2s"])
def test_another_name_suggests_the_requirement(text) -> None:
    with pytest.raises(ConfigurationError, match=f"{REQUIRED}'$"):
        parse_requirement(text)
