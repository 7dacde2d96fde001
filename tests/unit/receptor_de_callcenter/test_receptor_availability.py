import hashlib
import math

import pytest

from comun.causes import SIMULATED
from comun.config.receptor_model import Model, parse
from comun.draws import count_draws, draw_number
from comun.ids import new_id
from comun.simulation import MALFORMED, SimulatedResponse, is_up, latency_quantile, simulate_response
from receptor_de_callcenter.tasks import is_available

IDS = [new_id(1_790_000_000_000_000 + 137 * n, n * 2_654_435_761) for n in range(1_000)]


def toss(availability, seed, ids=IDS):
    return [is_available(check_id, availability, seed) for check_id in ids]


@pytest.mark.parametrize(("availability", "answer"), [(0.0, False), (1.0, True)])
def test_never_and_always_have_no_exception(availability: float, answer: bool) -> None:
    assert set(toss(availability, 3)) == {answer}


def test_the_answer_depends_on_seed_and_id_alone() -> None:
    first = toss(0.5, 1)
    assert toss(0.5, 1, reversed(IDS)) == first[::-1]  # whatever came before
    assert toss(0.5, 2) != first


def test_the_answers_stay_the_same_from_version_to_version() -> None:
    assert toss(0.5, 0, IDS[:12]) == [0, 1, 1, 1, 1, 0, 0, 0, 1, 0, 1, 1]


def test_a_task_that_asks_again_gets_new_numbers_and_the_next_task_gets_the_same_ones():
    def run_task():
        with count_draws(IDS[:1]):
            return [draw_number(IDS[0], 0) for _attempt in range(3)]

    assert run_task() == run_task() == pytest.approx([0.94061327, 0.1050702, 0.32492782])


@pytest.mark.parametrize("availability", [0.0, 0.001, 0.1, 0.5, 0.9, 0.999, 1.0])
def test_the_tasks_draw_gives_the_released_answers(availability):
    digests = (hashlib.blake2b(check_id.encode(), digest_size=8, key=bytes(8)).digest() for check_id in IDS)
    released = [int.from_bytes(digest, "big") < int(availability * 2**64) for digest in digests]
    assert [is_available(check_id, availability, 0) for check_id in IDS] == released


def test_a_higher_availability_only_ever_turns_answers_to_available() -> None:
    assert all(high >= low for low, high in zip(toss(0.3, 5), toss(0.6, 5), strict=True))


NOON = 1_790_000_000.0 // 86_400 * 86_400 + 43_200


def model(text: str) -> Model:
    found = parse(text)
    assert isinstance(found, Model)
    return found


def test_a_coin_with_an_id_behaves_the_same_whenever_it_is_asked() -> None:
    coin = model("bernoulli?p=0.5&seed=0&latency=lognormal(5ms,0.5)&hang=10%&malformed=10%")
    assert [simulate_response(coin, each, NOON, NOON) for each in IDS] == [
        simulate_response(coin, each, NOON + 7e6, NOON) for each in IDS
    ]
    plain = [simulate_response(model("bernoulli?p=0.5&seed=0"), each, NOON, NOON).cause is None for each in IDS]
    assert plain == toss(0.5, 0)


def test_a_schedule_is_down_when_it_says_from_when_it_was_set() -> None:
    schedule = model("schedule?down=10s-20s,60s-61s")
    times = (0, 9.9, 10, 19.9, 20, 59.9, 60, 61)
    down = [simulate_response(schedule, IDS[0], NOON + after, NOON).cause is SIMULATED for after in times]
    assert down == [False, False, True, True, False, False, True, False]


def test_an_answer_that_never_comes_or_that_nobody_can_read_is_one_of_so_many() -> None:
    assert {simulate_response(model("bernoulli?hang=100%"), each, NOON, NOON).seconds for each in IDS} == {math.inf}
    assert {simulate_response(model("bernoulli?malformed=100%"), each, NOON, NOON).cause for each in IDS} == {MALFORMED}
    assert {simulate_response(model("bernoulli?p=1&hang=0"), each, NOON, NOON) for each in IDS} == {
        SimulatedResponse(None, 0)
    }


def test_outages_are_the_same_for_whoever_asks_and_in_whatever_order() -> None:
    outages = model("outages?mtbf=20s&mttr=5s&seed=7")
    times = [NOON + step * 0.5 for step in range(1_000)]
    seen = [is_up(outages, time) for time in times]
    assert [is_up(outages, time) for time in reversed(times)] == seen[::-1]
    assert set(seen) == {True, False}
    assert seen != [is_up(model("outages?mtbf=20s&mttr=5s&seed=8"), time) for time in times]


@pytest.mark.parametrize(
    ("text", "quantiles"),
    [
        ("20ms", (0.02, 0.02, 0.02)),
        ("uniform(10ms,30ms)", (0.015, 0.02, 0.025)),
        ("exponential(100ms)", (0.028768, 0.069315, 0.138629)),
        ("lognormal(5ms,0.5)", (0.003569, 0.005, 0.007005)),
    ],
)
def test_a_latency_has_the_quantiles_of_its_distribution(text: str, quantiles: tuple[float, ...]) -> None:
    latency = model(f"bernoulli?latency={text}").latency
    assert [latency_quantile(latency, chance) for chance in (0.25, 0.5, 0.75)] == pytest.approx(quantiles, rel=1e-3)
