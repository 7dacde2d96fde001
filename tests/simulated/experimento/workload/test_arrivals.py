import random
from itertools import pairwise

import pytest

from comun.errors import ConfigurationError
from experimento.workload.arrivals import Arrivals, LoadSegment, iter_offsets, parse_shape


def steady(rate: float, seconds: float) -> list[LoadSegment]:
    return [LoadSegment(seconds, rate, rate)]


def test_constant_arrivals_keep_the_pace_exactly() -> None:
    times = list(iter_offsets(Arrivals.CONSTANT, steady(200, 30), random.Random(0)))
    assert len(times) == 6000
    assert times[:3] == [0, 5_000, 10_000]
    assert times[-1] == 29_995_000


@pytest.mark.parametrize(
    ("rate", "duration", "count"),
    [
        (0.5, 4, 2),  # slower than one a second
        (3, 1, 3),  # a gap that is no whole number of microseconds
        (7, 0.1, 1),  # less than one: the nearest whole number
        (1, 0.1, 0),  # none at all
    ],
)
def test_constant_arrivals_number_the_rate_times_the_duration(rate: float, duration: float, count: int) -> None:
    times = list(iter_offsets(Arrivals.CONSTANT, steady(rate, duration), random.Random(0)))
    assert len(times) == count
    assert times == sorted(set(times))


def test_poisson_arrivals_are_reproducible_and_stay_within_the_duration() -> None:
    times = list(iter_offsets(Arrivals.POISSON, steady(500, 2), random.Random(7)))
    assert times == list(iter_offsets(Arrivals.POISSON, steady(500, 2), random.Random(7)))
    assert times == sorted(times)
    assert all(0 <= time < 2_000_000 for time in times)


def test_poisson_gaps_have_the_mean_and_the_spread_of_an_exponential() -> None:
    times = list(iter_offsets(Arrivals.POISSON, steady(1000, 20), random.Random(1)))
    gaps = [after - before for before, after in pairwise(times)]
    mean = sum(gaps) / len(gaps)
    deviation = (sum((gap - mean) ** 2 for gap in gaps) / len(gaps)) ** 0.5
    assert mean == pytest.approx(1000, rel=0.03)
    assert deviation == pytest.approx(mean, rel=0.05)


def test_a_shape_is_steps_and_ramps() -> None:
    assert parse_shape("10/s..200/s 30s, 200/s 1min,600/min 500ms") == (
        LoadSegment(30, 10, 200),
        LoadSegment(60, 200, 200),
        LoadSegment(0.5, 10, 10),
    )


@pytest.mark.parametrize("text", ["", "10/s", "30s", "10/s 30s,", "fast 30s", "10/s.. 30s", "0.1/s 1s", "10/s 0s"])
def test_a_shape_that_is_none_is_refused(text: str) -> None:
    with pytest.raises(ConfigurationError, match="perfil"):
        parse_shape(text)


@pytest.mark.parametrize("arrivals", Arrivals)
def test_as_many_requests_come_in_each_part_as_its_rate_says(arrivals: Arrivals) -> None:
    parts = parse_shape("0/s..100/s 20s, 100/s 10s, 500/s 2s, 100/s..0/s 20s")
    times = list(iter_offsets(arrivals, parts, random.Random(3)))
    assert times == sorted(times)
    ends = [0, 20, 30, 32, 52]
    found = [sum(start <= time / 1e6 < end for time in times) for start, end in pairwise(ends)]
    assert found == pytest.approx([1_000, 1_000, 1_000, 1_000], rel=0.002 if arrivals is Arrivals.CONSTANT else 0.12)
    first_half = sum(time < 10_000_000 for time in times)
    assert first_half == pytest.approx(
        250, rel=0.01 if arrivals is Arrivals.CONSTANT else 0.25
    )  # a quarter: a triangle
