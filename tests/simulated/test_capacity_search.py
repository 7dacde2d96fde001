"""How often a capacity search is wrong: fewer repetitions of the simulation in benchmarks/README.md."""

import numpy as np
import pytest

from benchmarks.simulate_capacity import SYSTEMS, searches

LEAK = "a leak: each probe takes 2 % of the limit"


@pytest.mark.parametrize("count", [20, pytest.param(60, marks=pytest.mark.slow)])
@pytest.mark.parametrize("name", SYSTEMS)
def test_a_search_with_unlucky_probes_ends_near_the_truth_and_not_above(name: str, count: int) -> None:
    found = searches(SYSTEMS[name], count, np.random.default_rng(7))
    assert found.most <= 12
    assert found.below <= (0.42 if name == LEAK else 0.15)  # 22 % and at most 4.5 % in 200 searches
    assert found.above <= 0.05


def test_a_leak_is_reported_as_a_moving_limit() -> None:
    found = searches(SYSTEMS[LEAK], 60, np.random.default_rng(7))
    assert found.moved > 0.33  # 55 %: fewer of 60 have a chance of 0.1 %
