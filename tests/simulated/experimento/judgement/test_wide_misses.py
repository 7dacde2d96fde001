"""A completed run that misses a requirement below 99 % by a wide margin is not met, and says what that proves."""

from dataclasses import replace

import numpy as np
import pytest

from benchmarks import processes, simulate_verdicts
from experimento.exits import Exit
from experimento.reports import formats
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.verdict import is_plain_failure, is_wide_miss
from tests.simulated.experimento.judgement.test_plain_failures import make_closed_run, with_outage
from tests.simulated.experimento.judgement.test_summary import judged
from tests.support.made_run import START, make_run
from tests.support.simulated_monitor import SECOND

NO_PROOF = "es un hecho de esta ejecución"


def make_frozen_run(phase):
    """Ten seconds at 20 requests a second, against a server that is frozen for five seconds of every ten."""
    records = []
    for offset in range(0, 10 * SECOND, 50_000):
        wait = max(1_000, 5 * SECOND - (offset + phase) % (10 * SECOND))
        sent = START + offset
        records.append(Record(None, sent, sent, sent + wait, RequestOutcome.ACCEPTED, 200))
    return Run("frozen", records, plan={"model": "open", "rate": 20, "planned": 200})


@pytest.mark.parametrize("phase", [0, 3, 5, 8])
@pytest.mark.parametrize("text", ["p98<500ms", "p95<500ms", "p90<500ms"])
def test_a_server_that_freezes_for_half_of_the_load_misses_its_latency(text, phase):
    summary = judged(make_frozen_run(phase * SECOND), text, "service>=95%", "p50<10s")
    result = summary["requirements"][0]
    assert summary["exit"] == Exit.NOT_MET
    assert result["more"] is None
    assert (NO_PROOF in result["reason"]) is (result["spent"] < 20)


@pytest.mark.parametrize(("target", "failures"), [(98, 200), (95, 200), (90, 300), (75, 500), (50, 750)])
@pytest.mark.parametrize("form", ["service>={}%", "p{}<1s", "end_to_end_p{}<1s"])
def test_the_margin_follows_the_target(form, target, failures):
    assert judged(with_outage(1_000, 100, failures), form.format(target))["exit"] == Exit.NOT_MET
    assert judged(with_outage(1_000, 100, failures - 1), form.format(target))["exit"] == Exit.INCONCLUSIVE


def test_the_verdict_by_time_agrees_and_claims_no_twenty_budgets():
    report = formats.render(judged(with_outage(1_000, 100, 400, model="open"), "service>=90%"), "text")
    assert "del tiempo: no cumple en esta ejecución" in report
    assert "20 veces" not in report


def test_a_miss_that_the_interval_proves_is_not_played_down():
    (result,) = judged(make_run(200, fails=lambda number: number % 2), "p90<1s")["requirements"]
    assert result["verdict"] == "not_met"
    assert NO_PROOF not in result["reason"]


def test_one_failure_among_a_few_requests_is_no_wide_miss():
    assert judged(with_outage(5, 2, 1), "p95<1s")["exit"] == Exit.INCONCLUSIVE


def test_an_interrupted_run_is_judged_against_its_plan():
    run = with_outage(200, 100, 100, planned=2_000, interrupted=True)
    (result,) = judged(run, "p95<1s")["requirements"]
    assert result["verdict"] == "inconclusive"
    assert "no llegó a su final" in result["reason"]


def test_failures_of_the_load_generator_make_no_wide_miss():
    run = with_outage(200, 50, 100)
    limited = [record._replace(client_limit=record.id is None) for record in run.records]
    (result,) = judged(replace(run, records=limited), "p95<1s")["requirements"]
    assert result["verdict"] == "inconclusive"
    assert "wide" not in result


def test_a_freeze_of_a_closed_load_is_a_wide_miss_by_time():
    summary = judged(make_closed_run(5, lambda _user, number: number == 1_000), "p95<1s")
    assert summary["exit"] == Exit.NOT_MET
    assert NO_PROOF in summary["requirements"][0]["reason"]


@pytest.mark.parametrize("target", [0.99, 0.995, 0.9999])
def test_the_rule_adds_nothing_from_99_percent(target):
    wide_shares = [failures / 1_000 for failures in range(1_001) if is_wide_miss(failures / 1_000, 1_000, target)]
    assert all(is_plain_failure(share, target) for share in wide_shares)


@pytest.mark.parametrize("target", [0.95, 0.9, 0.75, 0.5])
def test_a_service_at_its_target_with_short_bursts_is_seldom_not_met(target):
    failed = processes.bursts_of(10)(np.random.default_rng(1), 1_000, 200, 1 - target)
    assert simulate_verdicts.fixed(failed, target).not_met < 0.075
