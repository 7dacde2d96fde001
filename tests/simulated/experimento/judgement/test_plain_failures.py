"""A run that spends twenty error budgets is not met, and a longer run is advised only if it can decide."""

import re
from dataclasses import replace

import numpy as np
import pytest

from benchmarks import processes
from experimento.exits import Exit
from experimento.faults.report.outcome import measure_result
from experimento.reports import formats
from experimento.reports.run_report import list_brief_lines
from experimento.runs.events import Event, EventKind
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.sequential import make_ordered_test
from experimento.stats.verdict import Verdict, decide_verdict, judge_rate
from tests.simulated.experimento.judgement.test_summary import judged, verdicts
from tests.support.made_run import START, make_run
from tests.support.simulated_monitor import SECOND, SimulatedMonitor
from tests.support.suite_faults import FAULTS


def with_outage(size, first, length, **plan):
    return make_run(size, fails=lambda number: first <= number < first + length, **{"planned": size, **plan})


@pytest.mark.parametrize("outage", [None, "500", "1min"])
@pytest.mark.parametrize(
    ("size", "first", "length", "spent"),
    [
        (1_000, 400, 270, 27),  # the original experiment's 73 %
        (400, 18, 382, 95),  # an overload
        (1_000, 0, 200, 20),  # exactly at the limit
        (5, 2, 1, 20),
    ],
)
def test_one_block_of_failures_refutes_every_share_and_latency(size, first, length, spent, outage):
    run = with_outage(size, first, length, model="open", rate=200, outage=outage)
    texts = ("service>=99%", "p99<1s", "end_to_end_p99<1s", "answered_p99<1s")
    summary = judged(run, *texts)
    assert verdicts(summary) == dict.fromkeys(texts, "not_met")
    assert all(item["refutes"] and item["more"] is None for item in summary["requirements"])
    assert int(summary["requirements"][0]["spent"]) == spent
    assert (summary["exit"], summary["downtime"]["proven"]["verdict"]) == (Exit.NOT_MET, "not_met")


def test_the_short_report_explains_a_plain_failure():
    lines = list_brief_lines(judged(with_outage(1_000, 400, 270)))
    assert any("service>=99%: no cumple" in line and "27 veces el margen que permite" in line for line in lines)


def test_one_failure_fewer_is_no_plain_failure():
    assert verdicts(judged(with_outage(1_000, 400, 199), "service>=99%")) == {"service>=99%": "inconclusive"}


def test_the_limit_follows_the_target():
    assert judged(with_outage(1_000, 400, 20), "service>=99.9%")["exit"] == Exit.NOT_MET
    assert judged(with_outage(1_000, 400, 19), "service>=99.9%")["exit"] == Exit.INCONCLUSIVE


def test_a_run_that_was_stopped_during_an_outage_is_judged_against_its_plan():
    (stopped,) = judged(with_outage(1_000, 730, 270, planned=2_000, interrupted=True), "service>=99%")["requirements"]
    assert (stopped["verdict"], "no llegó a su final" in stopped["reason"]) == ("inconclusive", True)
    assert judged(with_outage(1_000, 600, 400, planned=2_000, interrupted=True))["verdict"] == "not_met"


def test_failures_of_the_load_generator_make_no_plain_failure_and_no_advice():
    for length in (270, 30):
        run = with_outage(1_000, 1_000 - length, length)
        limited = [record._replace(client_limit=record.id is None) for record in run.records]
        (item,) = judged(replace(run, records=limited), "service>=99%")["requirements"]
        assert (item["verdict"], item["more"], "plain" in item) == ("inconclusive", None, False)
        assert "decidir" not in item["reason"]


def test_few_requests_during_a_fault_can_refute_masking():
    fault = [
        Event(EventKind.INJECTED, "x", START + 9 * SECOND + 9_000),
        Event(EventKind.UNDONE, "x", START + 14 * SECOND),
    ]
    summary = judged(replace(with_outage(30, 10, 1, gap=SECOND), events=fault), "masked>=99%", "p50<1s")
    assert (summary["masked"]["total"], summary["verdict"]) == (5, "not_met")


def make_closed_run(users, hangs):
    """Each user asks every 10 ms, and waits 10 s for a request that `hangs(user, number)`."""
    rows = []
    for user in range(users):
        at = START + user * 1_000
        for number in range(2_000):
            outcome = RequestOutcome.UNKNOWN if hangs(user, number) else RequestOutcome.ACCEPTED
            done = at + (10 * SECOND if hangs(user, number) else 1_000)
            rows.append(Record(None, at, at, done, outcome, None, user=user))
            at = done + 9_000
    return Run("closed", rows, plan={"model": "closed", "threads": users, "planned": len(rows)})


def test_a_freeze_that_blocks_all_users_is_a_plain_failure_by_time():
    summary = judged(make_closed_run(5, lambda _user, number: number == 1_000), "service>=99%", "p99<1s")
    assert summary["service"]["ratio"] == 0.9995
    assert list(verdicts(summary).values()) == ["not_met", "not_met"]
    assert "Por tiempo es solo el 6" in formats.render(summary, "text")


@pytest.mark.parametrize("users", [1, 3])
def test_single_requests_that_hang_are_no_outage(users):
    run = make_closed_run(users, lambda user, number: number % 500 == 100 + 37 * user)
    (item,) = judged(run, "service>=99%")["requirements"]
    assert item["by_time"] < 0.8
    assert (item["verdict"], item["more"]) == ("inconclusive", None)


def decide_early(succeeded, planned, rate=20):
    test = make_ordered_test(0.99, {"model": "open", "rate": rate, "planned": planned})
    return test.update(((number * SECOND // rate, good) for number, good in enumerate(succeeded)), 2**62), test.judged


@pytest.mark.parametrize(("planned", "used"), [(400, 18 + 80), (1_200, 18 + 240), (72_000, 18 + 1_200)])
def test_an_overload_ends_a_run_after_a_fifth_of_its_plan_or_a_minute(planned, used):
    verdict, judged_requests = decide_early([number < 18 for number in range(planned)], planned)
    assert (verdict, judged_requests) == (Verdict.NOT_MET, pytest.approx(used, abs=1))
    summary = judged(with_outage(judged_requests, 18, planned, gap=50_000, planned=planned, sequential=True))
    assert (summary["exit"], summary["requirements"][0]["decided_after"]) == (Exit.NOT_MET, judged_requests)


def test_an_early_outage_that_the_plan_can_absorb_does_not_end_the_run():
    assert decide_early([not 20 <= number < 420 for number in range(72_000)], 72_000)[0] is not Verdict.NOT_MET


@pytest.mark.parametrize("length", [200, 1_000])
def test_a_service_at_its_target_is_a_plain_failure_in_at_most_one_run_of_twenty(length):
    failed = processes.bursts_of(length)(np.random.default_rng(length), 2_000, 1_000, 0.01)
    assert (
        0
        < np.mean([judge_rate(~row, 0.99).is_plain for row in failed if row.any()]) * failed.any(axis=1).mean()
        <= 0.05
    )


SYSTEMS = {
    "an overload that begins late": lambda numbers: numbers < 900,
    "an overload that still serves a third": lambda numbers: (numbers < 850) | (numbers % 3 == 0),
    "an outage of 60 in every 400": lambda numbers: numbers % 400 < 340,
    "an outage of 20 in every 500": lambda numbers: (numbers + 200) % 500 >= 20,
}


@pytest.mark.parametrize("name", SYSTEMS)
def test_a_run_of_the_advised_length_reaches_a_verdict(name):
    judgement = judge_rate(SYSTEMS[name](np.arange(1_000)), 0.99)
    assert judgement.verdict is Verdict.INCONCLUSIVE
    assert decide_verdict(SYSTEMS[name](np.arange(1_000 + judgement.more)), 0.99)[0] is Verdict.NOT_MET


def test_the_advised_length_refutes_an_overload_even_with_a_large_error_budget():
    judgement = judge_rate(np.arange(400) < 320, 0.9)
    assert decide_verdict(np.arange(400 + judgement.more) < 320, 0.9)[0] is Verdict.NOT_MET


def test_one_finished_outage_gets_no_promise_that_a_longer_run_decides():
    summary = judged(with_outage(1_000, 400, 100), "service>=99%")
    (item,) = summary["requirements"]
    assert (item["verdict"], item["more"]) == ("inconclusive", None)
    assert any(
        "Si no se repite, demostrar el requisito pide 55 717" in line.replace("\u202f", " ")
        for line in list_brief_lines(summary)
    )
    assert decide_verdict(np.abs(np.arange(55_717) - 449.5) > 50, 0.99)[0] is Verdict.MET


def test_after_a_cold_start_the_advised_length_proves_the_target():
    needed = judge_rate(np.arange(1_600) >= 6, 0.99).needed
    assert needed < 4_000
    assert decide_verdict(np.arange(needed) >= 6, 0.99)[0] is Verdict.MET


def test_the_pause_after_a_fault_is_not_charged_to_its_last_request():
    observations = SimulatedMonitor().observe(6, poll=50_000, hold=5 * SECOND)
    undos = [(repetition["recovery"]["end"] - START) // 10_000 for repetition in observations["repetitions"]]
    run = make_run(undos[-1] + 500, gap=10_000, fails=lambda number: any(0 <= undo - number < 60 for undo in undos))
    last = observations["repetitions"][-1]
    result = measure_result(
        FAULTS["api-kill"], replace(run, observations=observations), last["failure"]["start"], last["recovery"]["end"],
        unknown=0, steady=True,
    )  # fmt: skip
    assert result.during.service.ratio == pytest.approx(0.88, abs=0.01)
    assert result.during.by_time == pytest.approx(result.during.service.ratio, abs=0.002)  # the requests are even


@pytest.mark.parametrize("failures", [1, 400])  # only the last request; all of them
def test_an_outage_is_never_shown_as_lasting_zero_microseconds(failures):
    summary = judged(with_outage(400, 400 - failures, failures, model="open", rate=200))
    for form in ("text", "html", "markdown"):
        report = formats.render(summary, form)
        assert not re.search(r"\b0\sµs", report)
        assert ("al final de la carga" in report) is (failures == 1)
