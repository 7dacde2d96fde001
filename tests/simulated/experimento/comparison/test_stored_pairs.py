"""Judge the stored pairs of tactics and placebos again, and compare what the page claims with their systems' logs."""

from dataclasses import replace

import pytest

from experimento.comparison.judged import judge_sides
from experimento.stats.metrics import Benefit
from tests.support.students.claims import iter_false_claims
from tests.support.students.pairs import draw_pair
from tests.support.students.stored import load_pair


@pytest.mark.parametrize("seed", range(30), ids=lambda seed: f"{seed}-{draw_pair(seed).title}")
def test_each_tactic_and_no_placebo_is_credited_and_the_figures_are_those_of_the_logs(seed):
    comparison, logs = load_pair(seed)

    assert not list(iter_false_claims(draw_pair(seed), judge_sides(comparison), logs))


@pytest.mark.parametrize(("seed", "benefit"), [(0, Benefit.MASKING), (7, Benefit.DETECTION), (9, Benefit.RECOVERY)])
def test_the_check_rejects_a_credited_placebo_and_figures_of_other_logs(seed, benefit):
    pair = draw_pair(seed)
    comparison, logs = load_pair(seed)
    test = judge_sides(comparison)

    assert pair.benefit is benefit
    assert next(iter_false_claims(replace(pair, benefit=None), test, logs)).startswith("a placebo is credited")
    assert any("the page says" in claim for claim in iter_false_claims(pair, test, logs[::-1]))
