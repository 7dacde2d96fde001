"""The bounds and chances are those of the distributions as scipy has them."""

import numpy as np
import pytest
import scipy  # loads `stats` on first use

from comun.stats.intervals import exact
from experimento.judgement.downtime import bound_poisson_mean, judge_time
from experimento.stats.intervals import binomial_quantile
from experimento.stats.verdict import judge_rate
from tests.unit.experimento.judgement.test_downtime import SECOND, outages
from tests.unit.experimento.stats.test_verdict import outcomes, spread


@pytest.mark.parametrize(("good", "total"), [(990, 1000), (3, 7), (99_990, 100_000)])
def test_each_bound_is_where_the_data_would_just_be_too_unlikely(good: int, total: int) -> None:
    low, high = exact(good, total, alpha=0.05)
    assert scipy.stats.binom.sf(good - 1, total, low) == pytest.approx(0.05)
    assert scipy.stats.binom.cdf(good, total, high) == pytest.approx(0.05)


@pytest.mark.parametrize("share", [0.0, 0.001, 0.1, 0.5, 0.99, 1.0])
def test_a_binomial_quantile_is_that_of_scipys_distribution(share: float) -> None:
    sizes = np.arange(1, 3_000)
    for chance in (0.005, 0.025, 0.975, 0.995):
        assert binomial_quantile(chance, sizes, share).tolist() == scipy.stats.binom.ppf(chance, sizes, share).tolist()


def test_not_met_tells_the_chance_of_so_many_failures_where_the_target_is_just_met() -> None:
    assert judge_rate(spread(1000, 18), 0.99).chance == pytest.approx(scipy.stats.binom.sf(17, 1000, 0.01))
    assert judge_rate(spread(1000, 100), 0.99, outage=20).chance == pytest.approx(
        scipy.stats.poisson.sf(4, 0.5)
    )  # five outages
    assert judge_rate(spread(1000, 0), 0.99).chance == judge_rate(~outcomes(20), 0.9).chance == 1
    assert judge_rate(~outcomes(20), 0.99).chance == pytest.approx(0.01)  # Markov's bound


def test_the_mean_time_between_outages_has_the_bounds_of_the_chi_square_distribution() -> None:
    """Those of a test that ends after a time: 2 T / chi2(2 r + 2) and 2 T / chi2(2 r)."""
    found = judge_time(outages(1001, 100, 200, 300), 1000, None)
    up = 997 * SECOND
    assert found["mtbf"] == pytest.approx(up / 3)
    assert found["mtbf_low"] == pytest.approx(2 * up / scipy.stats.chi2.ppf(0.975, 8))
    assert found["mtbf_high"] == pytest.approx(2 * up / scipy.stats.chi2.ppf(0.025, 6))
    spotless = judge_time(outages(1001), 1000, None)
    assert (spotless["mtbf"], spotless["mtbf_high"]) == (None, None)
    assert spotless["mtbf_low"] == pytest.approx(1000 * SECOND / bound_poisson_mean(0)[1])
