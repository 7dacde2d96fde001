import numpy as np
import pytest

from experimento.judgement.downtime import REPAIRS, Outages, find_outages, judge_time
from experimento.judgement.measures import compute_share_by_time
from experimento.stats.verdict import Verdict

SECOND = 1_000_000


def outages(total: int, *failed: int | slice) -> Outages:
    """Find those of requests a second apart."""
    served = np.ones(total, bool)
    for each in failed:
        served[each] = False
    return find_outages(np.arange(total, dtype=np.int64) * SECOND, served)


def lengths(found: Outages) -> list[tuple[float, float]]:
    return [(begin / SECOND, time / SECOND) for begin, time in zip(found.begins, found.lasted, strict=True)]


def test_an_outage_ends_with_the_first_request_that_is_served() -> None:
    found = outages(100, slice(10, 15), 16, 99)
    assert lengths(found) == [(10, 5), (16, 1), (99, 0)]  # nothing is known of the time after the last request
    assert (found.repairs, found.longest / SECOND, found.down / SECOND, found.observed / SECOND) == (2, 5, 6, 99)


def test_requests_of_one_moment_share_its_time() -> None:
    times = np.array([0, 1, 2, 3, SECOND, 2 * SECOND])
    served = np.array([True, False, False, True, True, True])
    found = find_outages(times, served)
    assert lengths(found) == [(0.25, 0.5)]
    assert compute_share_by_time(times, served) == pytest.approx(1 - found.down / found.observed)


@pytest.mark.parametrize("total", [0, 1])
def test_no_time_has_no_outage_that_lasts(total: int) -> None:
    assert outages(total, slice(0, total)).down == outages(total).observed == 0


@pytest.mark.parametrize(
    ("seconds", "size", "holds"),
    [
        (1843, 5, None),
        (1846, 5, 5),  # 31 minutes without an outage prove 99 % against outages of 5 s
        (369, 1, 1),  # as so many requests that are independent do
        (3690, 1, 10),
    ],
)
def test_a_spotless_time_holds_against_outages_as_long_as_it_can_know_of(
    seconds: int, size: int, holds: int | None
) -> None:
    proven = judge_time(outages(seconds + 1), seconds / size, 0.99)
    assert proven["verdict"] is (Verdict.MET if holds else Verdict.INCONCLUSIVE)
    assert proven["holds"] == (pytest.approx(holds * SECOND, rel=0.02) if holds else None)


def test_one_outage_refutes_nothing_unless_it_takes_a_fifth_of_the_time() -> None:
    """A system that is up for 99 % of the time has one so long in one run of twenty at most (Markov)."""
    assert judge_time(outages(1001, slice(0, 199)), 1000, 0.99)["verdict"] is Verdict.INCONCLUSIVE
    assert judge_time(outages(1001, slice(0, 200)), 1000, 0.99)["verdict"] is Verdict.NOT_MET
    scattered = [slice(at, at + 5) for at in range(0, 1000, 50)]
    assert judge_time(outages(1000, *scattered), 1000, 0.99)["verdict"] is Verdict.NOT_MET


def test_a_mean_time_to_recovery_needs_five_of_them() -> None:
    begins = range(0, 100, 10)
    for number, mean in ((REPAIRS - 1, None), (REPAIRS, 2 * SECOND)):
        found = outages(1000, *(slice(at, at + 2) for at in begins[:number]))
        assert judge_time(found, 1000, None)["mttr"] == mean
