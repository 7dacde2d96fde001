"""How often the verdicts are wrong: the simulations of benchmarks/simulate_*.py, fewer of them.

The full ones, and what the figures mean, are in benchmarks/README.md. Each limit here is the promised one, five per
cent for a wrong MET, and the samples are large enough for a true rate above twice that to be noticed.
"""

import numpy as np
import pytest

from benchmarks import processes
from benchmarks.processes import (
    Model,
    bursts_of,
    drifting,
    gilbert_elliott,
    groups_of,
    independent,
    late,
    outages_of,
    scattered_outages,
    scattering,
    waves,
)
from benchmarks.simulate_comparison import seen
from benchmarks.simulate_verdicts import (
    as_they_end,
    by_interval,
    by_panel,
    by_time,
    coverage,
    fixed,
    planned,
    repeated,
    sequential,
    settled,
    student,
    together,
    until_decided,
    watched,
)
from comun.stats.intervals import ALPHA, exact
from experimento.stats.verdict import count_requests_needed

pytestmark = pytest.mark.extended
RUNS, REQUESTS = 400, 1_000


@pytest.fixture
def rng() -> np.random.Generator:
    return np.random.default_rng(11)


@pytest.mark.parametrize("model", [independent, drifting, bursts_of(2)], ids=["independent", "drifting", "bursts of 2"])
def test_a_service_below_the_requirement_is_hardly_ever_said_to_meet_it(rng: np.random.Generator, model: Model) -> None:
    assert fixed(model(rng, RUNS, REQUESTS, 0.011)).met <= 0.05


@pytest.mark.parametrize("model", [independent, drifting], ids=["independent", "drifting"])
def test_a_service_well_above_the_requirement_is_said_to_meet_it(rng: np.random.Generator, model: Model) -> None:
    assert fixed(model(rng, RUNS, REQUESTS, 0.001)).met >= 0.8


def test_bursts_of_failures_rarely_give_a_false_met_in_a_long_run(rng: np.random.Generator) -> None:
    assert fixed(bursts_of(10)(rng, 150, 10_000, 0.011)).met <= 0.05


def test_a_run_planned_for_its_outages_is_hardly_ever_wrong_and_mostly_conclusive(rng: np.random.Generator) -> None:
    assert planned(rng, outages_of(5, 5), 5, 0.0101, 200).met <= 0.06  # 2.5 %: thirteen of 200 have a chance of 0.3 %
    assert planned(rng, outages_of(5, 5), 5, 0.001, 100).met >= 0.8  # 89 %


def chance_of_at_most(most: int, outages: float, sizes: dict[int, float]) -> float:
    """Return the exact probability of at most `most` failures, given the mean number of `outages`.

    `sizes` maps each outage size to its probability. Compound Poisson, by Panjer's recursion (1981).
    """
    chances = [np.exp(-outages)]
    for total in range(1, most + 1):
        found = (size * share * chances[total - size] for size, share in sizes.items() if size <= total)
        chances.append(outages / total * sum(found))
    return float(sum(chances))


@pytest.mark.parametrize("sizes", [{5: 1.0}, {5: 0.5, 1: 0.5}, {5: 0.7, 3: 0.3}, {5: 0.9, 2: 0.1}, {1: 1.0}])
def test_the_outage_rule_keeps_its_error_rate_for_any_mix_of_outage_sizes(sizes: dict[int, float]) -> None:
    """Tested at a requirement of 90 %, where a Clopper-Pearson bound on a fifth of the requests exceeds that rate."""
    each = sum(size * share for size, share in sizes.items())
    for failures in range(0, 40, 3):
        requests = count_requests_needed(failures, 0.9, outage=5)
        assert chance_of_at_most(failures, requests * 0.1 / each, sizes) <= ALPHA
    assert exact(176 / 5, 176 / 5).low >= 0.9
    assert chance_of_at_most(0, 176 * 0.1 / 5, {5: 1.0}) == pytest.approx(0.0296, abs=1e-4)


def test_five_barely_met_requirements_rarely_make_the_run_not_met(rng: np.random.Generator) -> None:
    rates, alone = together(rng, [0.01] * 5, 200)
    assert alone > 0.025  # 6 %
    assert rates.not_met <= 0.05  # 1 %


def test_the_plain_percentage_is_wrong_in_almost_every_second_run(rng: np.random.Generator) -> None:
    assert student(independent(rng, RUNS, REQUESTS, 0.011)).met > 0.3


@pytest.mark.parametrize("share", [0.01, 0.011])
@pytest.mark.parametrize("runs", [100, pytest.param(RUNS, marks=pytest.mark.slow)])
def test_stopping_early_keeps_false_mets_within_five_per_cent(
    rng: np.random.Generator, share: float, runs: int
) -> None:
    assert sequential(independent(rng, runs, REQUESTS, share)).met <= 0.05


@pytest.mark.parametrize("model", [groups_of(20), scattered_outages, bursts_of(10)], ids=["20", "5 of 10", "geometric"])
@pytest.mark.parametrize("runs", [25, pytest.param(100, marks=pytest.mark.slow)])
def test_stopping_early_keeps_its_error_rate_if_no_outage_is_larger_than_declared(
    rng: np.random.Generator, model: Model, runs: int
) -> None:
    rates = sequential(model(rng, runs, 20_000, 0.011), outage=20)
    assert rates.met <= 0.12  # 5 %: thirteen or more of 100 have a chance of 0.2 %


def test_a_service_with_half_the_allowed_failures_is_met_in_a_long_sequential_run(rng: np.random.Generator) -> None:
    rates = sequential(independent(rng, 100, 20_000, 0.005))
    assert rates.met >= 0.95
    assert 2_000 < rates.used * 20_000 < 3_600


def test_continuous_monitoring_misleads_a_fixed_interval_but_not_the_panel(
    rng: np.random.Generator,
) -> None:
    days = independent(rng, 10, 86_400, 0.01)
    assert max(watched(days, by_interval)) > 0.5
    assert watched(days, by_panel) == (0, 0)


@pytest.mark.parametrize(("share", "verdict"), [(0, "met"), (0.001, "met"), (0.03, "not_met"), (0.05, "not_met")])
def test_stopping_early_saves_two_fifths_of_the_requests_on_clear_cases(
    rng: np.random.Generator, share: float, verdict: str
) -> None:
    rates = sequential(independent(rng, RUNS // 2, REQUESTS, share))
    assert rates.used <= 0.6
    assert getattr(rates, verdict) >= 0.9


@pytest.mark.parametrize("memory", [0.0, 0.8])
def test_two_runs_of_the_same_system_hardly_ever_differ(rng: np.random.Generator, memory: float) -> None:
    assert seen(rng, 30, 1, memory=memory) <= 4 / 30  # at 5 %, five or more of 30 have a chance of 1.6 %


def test_a_system_that_is_fifty_per_cent_slower_is_always_noticed(rng: np.random.Generator) -> None:
    assert seen(rng, 10, 1, memory=0.8, slower=1.5) == 1


@pytest.mark.slow
@pytest.mark.parametrize("memory", [0.0, 0.5, 0.8])
def test_a_thousand_pairs_of_the_same_system_raise_at_most_fifty_alarms(
    rng: np.random.Generator, memory: float
) -> None:
    assert seen(rng, 1_000, 1, memory=memory) <= 0.05


@pytest.mark.slow
@pytest.mark.parametrize("model", [independent, drifting, bursts_of(2)], ids=["independent", "drifting", "bursts of 2"])
def test_ten_thousand_runs_below_the_requirement_meet_it_in_five_per_cent_at_most(
    rng: np.random.Generator, model: Model
) -> None:
    assert fixed(model(rng, 10_000, REQUESTS, 0.011)).met <= 0.05


@pytest.mark.parametrize(("scatter", "memory"), [(0.02, 0.0), (0.05, 0.0), (0.02, 0.99)])
def test_several_runs_of_one_system_hardly_ever_differ_however_they_scatter(
    rng: np.random.Generator, scatter: float, memory: float
) -> None:
    assert seen(rng, 60, 3, scatter, memory=memory) <= 0.1  # at 5 %, seven or more of 60 have a chance of 3.5 %


@pytest.mark.parametrize(
    "model",
    [independent, drifting, bursts_of(5), gilbert_elliott, scattered_outages, groups_of(5), scattering(0.5), late(0.8)],
)
def test_every_failure_model_has_the_requested_failure_rate(rng: np.random.Generator, model: Model) -> None:
    assert model(rng, 2_000, 1_000, 0.011).mean() == pytest.approx(0.011, rel=0.1)


def test_a_scattered_outage_fails_half_of_ten_requests_in_a_row(rng: np.random.Generator) -> None:
    failed = scattered_outages(rng, 400, 1_000, 0.0001)
    spans = [np.ptp(np.flatnonzero(row)) + 1 for row in failed if row.sum() == 5]
    assert spans
    assert np.mean([span <= 10 for span in spans]) > 0.95  # now and then two outages are cut short by the run's ends


def test_a_simulated_series_has_the_requested_autocorrelation(rng: np.random.Generator) -> None:
    series = waves(rng, 200, 1_000, 0.8)
    assert series.std() == pytest.approx(1, abs=0.03)
    assert np.corrcoef(series[:, 1:].ravel(), series[:, :-1].ravel())[0, 1] == pytest.approx(0.8, abs=0.01)


def test_a_slow_failure_is_waited_for_before_a_run_is_decided(rng: np.random.Generator) -> None:
    failed = independent(rng, 30, 1_000, 0.0101)
    assert as_they_end(failed).met == 1
    assert until_decided(failed).met <= 0.14  # 2 %: five or more of 30 have a chance of 0.03 %


def test_a_flawless_run_waits_only_for_the_requests_in_flight(rng: np.random.Generator) -> None:
    spotless = independent(rng, 1, 1_000, 0)
    assert as_they_end(spotless).used * 1_000 == 447
    assert 447 < until_decided(spotless).used * 1_000 < 490


def test_a_service_whose_requests_hang_is_not_met_when_judged_in_scheduled_order(rng: np.random.Generator) -> None:
    rates = until_decided(independent(rng, 6, 1_000, 0.1))
    assert (rates.met, rates.not_met) == (0, 1)


@pytest.mark.parametrize("model", [gilbert_elliott, scattered_outages], ids=["Gilbert-Elliott", "5 of 10"])
def test_outages_with_gaps_are_allowed_for_in_runs_long_enough_to_see_them(
    rng: np.random.Generator, model: Model
) -> None:
    assert fixed(model(rng, 100, 10_000, 0.011)).met <= 0.12  # 5 %: thirteen or more of 100 have a chance of 0.2 %


def test_a_percentile_of_autocorrelated_latencies_is_rarely_misjudged(rng: np.random.Generator) -> None:
    assert fixed(late(0.8)(rng, 100, 10_000, 0.011)).met <= 0.05
    assert fixed(late(0.8)(rng, 50, 10_000, 0.001)).met >= 0.9


def test_the_interval_of_a_median_covers_it_despite_autocorrelation(rng: np.random.Generator) -> None:
    given, held = coverage(rng, 100, 1_000, 0.8)["p50"]
    assert given == 1
    assert held >= 0.88  # 95 %: eleven or fewer of a hundred miss it with a chance of 99.6 %


def test_a_hundred_strongly_autocorrelated_requests_rarely_get_an_interval(rng: np.random.Generator) -> None:
    assert coverage(rng, 100, 100, 0.95)["p50"][0] <= 0.12


def test_repeating_a_run_until_it_is_met_raises_the_chance_of_a_false_met(rng: np.random.Generator) -> None:
    failed = independent(rng, 1_000, 1_000, 0.01)
    assert repeated(failed, 1) <= 0.025
    assert 0.02 <= repeated(failed, 10) <= 0.2  # 10 %


def test_the_advised_length_decides_most_inconclusive_runs(rng: np.random.Generator) -> None:
    assert settled(independent(rng, 60, 50_000, 0.006), 300)[0] >= 0.7  # 87 %


def test_only_runs_that_start_inconclusive_count_when_scoring_the_advice() -> None:
    failed = np.zeros((3, 5_000), bool)
    failed[0, :300:2] = failed[1, 100] = True  # half of the first start fails: not met, and nothing is advised
    assert settled(failed, 300)[2] == 2


@pytest.mark.parametrize("memory", [0.95, 0.99])
def test_two_strongly_autocorrelated_runs_of_one_system_hardly_ever_differ(
    rng: np.random.Generator, memory: float
) -> None:
    assert seen(rng, 30, 1, memory=memory) <= 5 / 30  # at 5 %, six or more of 30 have a chance of 0.3 %


@pytest.mark.parametrize("fails", [gilbert_elliott, scattered_outages], ids=["Gilbert-Elliott", "5 of 10"])
def test_runs_of_one_system_hardly_ever_differ_under_any_failure_model(rng: np.random.Generator, fails: Model) -> None:
    assert seen(rng, 15, 1, fails=fails) <= 3 / 15
    assert seen(rng, 15, 3, 0.02, fails=fails) <= 3 / 15


@pytest.mark.parametrize("name", processes.REPAIRS)
def test_time_based_availability_of_an_open_load_is_judged_against_the_declared_outages(
    rng: np.random.Generator, name: str
) -> None:
    model = processes.repaired(processes.REPAIRS[name], 5)
    assert by_time(model(rng, 100, 5_000, 0.011), declared=10).met <= 0.05
    assert by_time(model(rng, 30, 15_000, 0.0001), declared=10).met >= 0.9
