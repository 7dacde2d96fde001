"""Witnesses time the work of generated queue systems, and no verdict contradicts the system's own record."""

import re
from bisect import bisect_left
from dataclasses import replace
from math import inf

import pytest

from experimento.judgement.summary import summarize
from experimento.reports import formats
from experimento.runs.trails import EndBounds
from experimento.stats.requirements import parse_requirement
from tests.support.made_outage import INJECTION, at
from tests.support.queue_systems import QueueSystem, draw_system, simulate_run
from tests.support.seeds import read_seeds

REQUIRED = ("service>=95%", "end_to_end_p95<2s", "failed==0", "time_without_service<3s")
SEEDS = [*read_seeds("0-29"), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(30, 600))]


def judge(run, texts=REQUIRED):
    return summarize(run, [parse_requirement(text, ()) for text in texts])


def list_verdicts(run):
    return [result["verdict"] for result in judge(run)["requirements"]]


@pytest.mark.parametrize("seed", SEEDS)
def test_no_verdict_contradicts_the_systems_own_record(seed):
    system = draw_system(seed)
    simulation = simulate_run(system)
    run = simulation.run
    late = sum(simulation.ends[record.id] - record.intended > 2e6 for record in run.records)
    is_mostly_on_time = late <= 0.05 * len(run.records)
    stopped = min(system.outage, system.takeover)

    service, latency, failed, outage = list_verdicts(run)

    assert all(run.ends[job].earliest <= end <= run.ends[job].latest for job, end in simulation.ends.items())
    assert service != ("not_met" if is_mostly_on_time else "met")
    assert latency != ("not_met" if is_mostly_on_time else "met")
    assert failed != ("met" if late else "not_met")
    if stopped > 3:
        assert outage != "met"
    elif stopped < 1 and not system.slow_share:
        assert outage != "not_met"

    if system.flush_every or system.blind_time or system.slow_share:
        return
    assert "buffered_witnesses" not in run.plan
    if stopped < 1:
        assert [service, latency, failed] == ["met"] * 3
        assert outage == "met" or (system.witness == "url" and system.is_poisson)  # a lull delays the questions
    elif late > 0.25 * len(run.records):  # one outage refutes a share only by a wide margin
        assert [service, latency, failed, outage] == ["not_met"] * 4


@pytest.mark.parametrize("flush_every", [3.0, 11.0, 60.0])
@pytest.mark.parametrize("takeover", [0.0, inf])
def test_a_buffered_log_refutes_no_time_and_the_report_says_how_to_flush_it(flush_every, takeover):
    run = simulate_run(QueueSystem(flush_every=flush_every, takeover=takeover)).run
    summary = judge(run)

    assert list_verdicts(run) == ["inconclusive"] * 4
    outage = summary["time_without_service"]
    assert (outage["unmeasured"], outage["longest"], outage["gaps"][0]["duration"]) == (["longest"], None, None)
    assert "time_without_service,,longest,\n" in formats.render(summary, "csv")
    assert not summary["service"]["late"]
    assert "flush=True" in formats.render(summary, "html")


def test_a_log_that_is_flushed_often_enough_still_proves_a_deadline():
    assert list_verdicts(simulate_run(QueueSystem(flush_every=0.5, takeover=0.0)).run) == ["met"] * 4


@pytest.mark.parametrize("takeover", [0.0, inf])
def test_a_url_is_asked_at_most_at_the_loads_rate(takeover):
    questions = simulate_run(QueueSystem(witness="url", takeover=takeover)).questions

    assert all(number <= 20 * time + 3 for number, time in enumerate(questions, 1))
    assert max(bisect_left(questions, time + 2) - number for number, time in enumerate(questions)) <= 44


def test_a_few_slow_jobs_do_not_keep_a_url_from_proving_the_others():
    run = simulate_run(QueueSystem(witness="url", takeover=0.0, slow_share=0.01, seed=3), seconds=60).run
    assert list_verdicts(run)[:2] == ["met", "met"]


def test_work_that_may_have_ended_on_either_side_of_its_limit_decides_nothing():
    run = simulate_run(QueueSystem(takeover=0.0)).run
    ends = {record.id: EndBounds(record.intended + 1_900_000, record.intended + 2_100_000) for record in run.records}

    summary = judge(replace(run, ends=ends), REQUIRED[:3])

    assert [result["verdict"] for result in summary["requirements"]] == ["inconclusive"] * 3
    assert "200\u202fms" in summary["requirements"][0]["reason"]
    assert summary["downtime"]["outages"] == 0


def test_untimed_work_keeps_its_verdict_and_gets_no_time():
    run = simulate_run(QueueSystem()).run
    untimed = replace(run, ends={}, plan={**run.plan, "timed_by_witness": False})

    page = formats.render(judge(untimed, ["service>=95%"]), "html")

    assert list_verdicts(untimed) == ["met", "inconclusive", "met", "inconclusive"]
    assert "sin medir cuándo" in page
    assert "respondidas en" not in page
    assert "time_without_service,longest,True" in formats.render(judge(untimed), "csv")


def test_work_that_was_done_after_the_load_gives_a_lower_bound():
    simulation = simulate_run(QueueSystem(outage=12.0, job_time=0.02), seconds=INJECTION + 12.5)
    summary = judge(simulation.run, ["time_without_service<2s", "time_without_service<60s"])
    figure = summary["time_without_service"]

    assert figure["longest"] == pytest.approx(max(simulation.ends.values()) - at(INJECTION), abs=100_000)
    assert figure["gaps"][0]["is_cut"]
    assert [result["verdict"] for result in summary["requirements"]] == ["not_met", "inconclusive"]
    page = formats.render(summary, "html")
    assert "el trabajo atrasado se terminó" in page
    assert "no se vio volver" not in page


@pytest.mark.parametrize("system", [QueueSystem(), QueueSystem(outage=2.6), QueueSystem(takeover=0, slow_share=0.01)])
def test_work_that_was_only_late_is_not_called_failed(system):
    report = formats.render(judge(simulate_run(system, 60).run, ["service>=99%", "masked>=90%"]), "text")
    assert not re.search(r"fallos|fallaron|fallida(?!s 0)", report)
