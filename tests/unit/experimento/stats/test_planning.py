import pytest

from experimento.stats.planning import PlanningGoal
from experimento.stats.verdict import Verdict, judge_rate
from tests.unit.experimento.stats.test_verdict import spread

NINETY_NINE = PlanningGoal(0.99, alpha=0.025)


def test_a_thousand_requests_prove_99_per_cent_despite_three_failures_and_a_hundred_never_do() -> None:
    assert NINETY_NINE.allowed(1000) == 3
    assert NINETY_NINE.allowed(100) is None
    assert NINETY_NINE.chance(100, 1.0) == 0
    assert NINETY_NINE.chance(1000, 0.999) == pytest.approx(0.98, abs=0.005)


@pytest.mark.parametrize("outage", [1, 5, 20])
def test_a_planned_run_is_judged_as_it_was_planned(outage: int) -> None:
    aim = PlanningGoal(0.99, 0.025, outage)
    needed = aim.needed(0)
    assert judge_rate(spread(needed, 0), 0.99, outage=outage).verdict is Verdict.MET
    assert aim.allowed(needed) == 0
    assert aim.allowed(needed - 1) is None


@pytest.mark.parametrize(
    ("outage", "alpha", "requests"), [(1, 0.05, 475), (1, 0.025, 558), (500, 0.05, 237_194), (500, 0.025, 278_583)]
)
def test_one_outage_is_allowed_for_where_99_9_per_cent_are_expected(outage: int, alpha: float, requests: int) -> None:
    """At 100 requests a second against outages of 5 s: 40 minutes, or 46."""
    aim = PlanningGoal(0.99, alpha, outage)
    assert aim.outages_to_expect(0.999, power=0.8) == 1
    assert aim.needed(1) == requests


def test_a_service_at_its_target_is_met_by_chance_only_however_long_the_run() -> None:
    assert all(NINETY_NINE.chance(requests, 0.99) <= 0.025 for requests in (369, 558, 1000, 10_000, 100_000))
    assert NINETY_NINE.outages_to_expect(0.99, power=0.8) is None
