"""Claims about time and promises of `plan`, held against the real judge in seeded simulations."""

import numpy as np
import pytest

from benchmarks.simulate_time import CLAIMS, PLANS, SECOND, USERS, claimed, judged, promised, simulate
from experimento.judgement.downtime import find_outages, judge_time
from experimento.judgement.wording import describe_requirement_verdict

pytestmark = pytest.mark.extended
SHORT = {"threads": 4, "pause": 1.0, "outage": "5s"}


@pytest.mark.parametrize("load", [SHORT, {**SHORT, "lockstep": True}])
def test_a_service_that_hangs_too_much_is_rarely_met_against_its_outages(load):
    assert claimed(np.random.default_rng(1), load, 20_000, 0.011, length=5 * SECOND, hang="end", runs=60) <= 0.05


def test_a_service_that_hangs_little_is_met():
    assert claimed(np.random.default_rng(1), SHORT, 20_000, 0.001, length=5 * SECOND, hang="end", runs=20) >= 0.8


@pytest.mark.parametrize(("share", "least", "most"), [(0.011, 0, 0.05), (0.001, 0.8, 1)])
@pytest.mark.parametrize("runs", [5, pytest.param(20, marks=pytest.mark.slow)])
def test_a_run_stops_early_only_when_its_time_is_proven(share, least, most, runs):
    load = {**SHORT, "sequential": True}
    rate = claimed(np.random.default_rng(2), load, 20_000, share, length=5 * SECOND, hang="end", runs=runs)
    assert least <= rate <= most


def test_an_unproven_duration_is_inconclusive_and_says_how_long_the_run_must_be():
    run = simulate(np.random.default_rng(3), USERS, 28_000, 1e-9, 5 * SECOND)
    assert judged(run, USERS)["verdict"] == "met"
    for start in (5_000, 15_000):  # two hangs of 5 s, each of which catches one request of every user
        run.served[start : start + 10] = False
        run.intended[start + 10 :] += 4 * SECOND
    item = judged(run, USERS)
    assert (item["verdict"], item["groups_time"]) == ("inconclusive", None)
    assert "por tiempo no se demuestra" in item["reason"]


def test_volleys_prove_nothing_about_outages_between_them():
    load, requests, length, _hang = CLAIMS["100 users in lockstep, outages of 10 ms, none declared"]
    item = judged(simulate(np.random.default_rng(1), load, requests, 1e-9, length), load)
    assert describe_requirement_verdict(item) == "cumple, frente a cortes de hasta 2 peticiones"


def test_the_default_load_without_a_failure_is_met_and_names_a_duration():
    load = {"threads": 100, "pause": 1.0}
    item = judged(simulate(np.random.default_rng(1), load, 1_000, 1e-9, 1_000), load)
    assert (item["verdict"], item["groups"]) == ("met", 2)
    assert 10_000 < item["groups_time"] < 30_000


def test_time_without_requests_is_not_observed():
    times = np.concatenate((np.arange(1_000), 3_600_000 + np.arange(1_000))) * 1_000
    proven = judge_time(find_outages(times, np.ones(2_000, bool)), 2_000, 0.99)
    assert (proven["verdict"], proven["holds"]) == ("inconclusive", None)


@pytest.mark.parametrize(
    "name",
    [
        "`--rate 1/s --outage 5s --arrivals poisson`",
        "`--rate 10/s --arrivals poisson`",
        "the same, requests hang until a timeout of 10 s",
    ],
)
def test_plan_promises_what_the_judge_gives(name):
    load, hang = PLANS[name]
    _requests, chance, met = promised(np.random.default_rng(4), load, 100, hang)
    assert chance >= 0.8
    assert met == pytest.approx(chance, abs=0.09)
