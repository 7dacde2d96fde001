from collections.abc import Callable
from dataclasses import replace
from itertools import count

import pytest

from comun.i18n import language
from experimento.capacity.queue_growth import QueueTrend
from experimento.capacity.report import summarize_search
from experimento.capacity.search import LoadProbe, SearchEnd, search_capacity
from experimento.limits import MAX_PROBES


def limited_at(limit: int) -> Callable[[int], LoadProbe]:
    return lambda load: LoadProbe(load, load <= limit)


@pytest.mark.parametrize("limit", [1, 2, 3, 7, 10, 11, 39, 40, 41, 123, 500, 999, 1000, 2345, 9_999])
def test_a_known_limit_is_found_within_ten_per_cent_with_twelve_probes(limit: int) -> None:
    found = search_capacity(limited_at(limit), start=10, highest=10_000)
    assert found.proven is not None
    assert found.proven <= limit <= found.proven * 1.1 + 1
    assert len(found.probes) <= MAX_PROBES == 12


def test_the_search_confirms_its_result_and_never_probes_far_above_a_load_that_passed() -> None:
    found = search_capacity(limited_at(700), start=25, highest=5_000)
    assert found.end is SearchEnd.BRACKETED
    assert found.confirmed
    assert found.moved_from is None
    assert found.probes[-1].load == found.proven
    for place, probe in enumerate(found.probes[1:], 1):
        assert probe.load <= 8 * max(before.load for before in found.probes[:place] if before.met)


def scripted(limit: int, **surprises: LoadProbe) -> Callable[[int], LoadProbe]:
    """Return a probe function for a system with this limit. `p3=` overrides the result of the third probe."""
    numbers = count(1)
    return lambda load: replace(surprises.get(f"p{next(numbers)}", LoadProbe(load, load <= limit)), load=load)


@pytest.mark.parametrize("unlucky", range(1, 15))
@pytest.mark.parametrize("decided", [False, True])
def test_one_unlucky_probe_changes_little(unlucky: int, decided: bool) -> None:
    bad_luck = {f"p{unlucky}": LoadProbe(0, False, decided=decided)}
    found = search_capacity(scripted(1_000, **bad_luck), start=25, highest=5_000)
    assert found.proven is not None
    assert 880 <= found.proven <= 1_000
    assert found.moved_from is None


def test_a_cold_start_does_not_cap_the_search() -> None:
    cold = LoadProbe(0, False, decided=False)
    found = search_capacity(scripted(1_000, p1=cold, p2=cold), start=25, highest=5_000)
    assert found.proven is not None
    assert found.proven >= 900


def test_a_limit_that_falls_during_the_search_is_tracked_and_reported() -> None:
    limits = count(1_000, -20)  # a leak: every probe leaves the system weaker
    left: list[int] = []

    def leaking(load: int) -> LoadProbe:
        left.append(next(limits))
        return LoadProbe(load, load <= left[-1])

    found = search_capacity(leaking, start=25, highest=5_000)
    assert found.proven is not None
    assert found.proven <= left[-1] <= found.proven * 1.11
    assert found.moved_from is not None
    assert found.moved_from > found.proven
    assert "El límite se mueve" in "\n".join(summarize_search(found, "threads"))


def test_an_answer_that_was_not_confirmed_says_so() -> None:
    found = search_capacity(limited_at(77), start=10, highest=10_000, most=4)
    assert not found.confirmed
    assert "sin confirmar" in "\n".join(summarize_search(found, "threads"))


def test_the_answer_says_that_the_queue_grows_above_the_capacity() -> None:
    found = search_capacity(
        lambda load: LoadProbe(load, load <= 40, queue=QueueTrend(load / 40 - 0.95 if load > 40 else 0)),
        start=25,
        highest=5_000,
    )
    assert f"con {found.refuted} la cola crece" in summarize_search(found, "rate")[0]


def test_a_system_that_meets_nothing_has_no_capacity() -> None:
    found = search_capacity(limited_at(0), start=10, highest=10_000)
    assert (found.proven, found.refuted) == (None, 1)


def test_the_search_stops_at_the_highest_load() -> None:
    found = search_capacity(limited_at(10**9), start=10, highest=100)
    assert (found.proven, found.refuted) == (100, None)
    assert [probe.load for probe in found.probes][-2:] == [100, 100]
    assert not found.generator_limited


@pytest.mark.parametrize("highest", range(1, 12))
def test_no_load_above_the_highest_is_tried_however_low_that_is(highest: int) -> None:
    found = search_capacity(limited_at(100), start=1, highest=highest)
    assert max(probe.load for probe in found.probes) == found.proven == highest
    assert found.end is SearchEnd.HIGHEST


def test_the_search_stops_when_the_load_generator_saturates() -> None:
    found = search_capacity(lambda load: LoadProbe(load, True, generator_limited=load >= 160), start=10, highest=10_000)
    assert found.proven == 640  # eight times a load that held
    assert found.end is SearchEnd.GENERATOR
    assert found.generator_limited


def test_a_single_stall_of_the_load_generator_does_not_end_the_search() -> None:
    loads: list[int] = []

    def probe(load: int) -> LoadProbe:
        loads.append(load)
        return LoadProbe(load, load <= 300, generator_limited=len(loads) == 1)

    found = search_capacity(probe, start=10, highest=10_000)
    assert loads[:2] == [10, 10]
    assert found.proven is not None
    assert found.proven > 200
    assert found.end is SearchEnd.BRACKETED
    assert not found.generator_limited


def test_a_failure_with_a_saturated_generator_marks_the_result_as_generator_limited() -> None:
    found = search_capacity(
        lambda load: LoadProbe(load, load <= 50, generator_limited=load > 50), start=10, highest=1_000
    )
    assert found.proven is not None
    assert found.generator_limited


def test_a_generator_that_saturates_far_above_the_limit_does_not_mark_the_result_as_generator_limited() -> None:
    found = search_capacity(
        lambda load: LoadProbe(load, load <= 80, generator_limited=load > 150), start=25, highest=5_000
    )
    assert any(probe.generator_limited for probe in found.probes)
    assert not found.generator_limited


def test_the_saturated_hop_is_the_one_that_grew_most() -> None:
    def probe(load: int) -> LoadProbe:
        return LoadProbe(
            load, load <= 30, hops={"relayed": 1_000 + load, "answered": 200 + 50 * load, "received": 5_000}
        )

    assert search_capacity(probe, start=10, highest=1_000).saturated_hop == "answered"


def test_no_hop_is_named_when_none_was_measured_or_none_grew() -> None:
    assert search_capacity(limited_at(30), start=10, highest=1_000).saturated_hop is None
    flat = search_capacity(lambda load: LoadProbe(load, load <= 30, hops={"relayed": 5}), start=10, highest=1_000)
    assert flat.saturated_hop is None


def test_the_search_summary_is_translated_into_english() -> None:
    found = search_capacity(limited_at(1), start=1, highest=10_000, most=3)
    with language.use_language("en"):
        assert summarize_search(found, "rate") == [
            "Capacity: 1 request per second; at 8 it is no longer proven.",
            "Probe limit reached (--probes): the capacity is most likely between 1 and 727, "
            "as one probe can fail by chance.",
        ]


def test_a_search_in_which_no_probe_failed_states_no_upper_bound():
    found = search_capacity(limited_at(1_000), start=2, highest=500, most=2)
    assert summarize_search(found, "rate")[-1].endswith("sin que fallara ninguna: el límite puede ser mucho mayor.")


def test_a_search_that_could_judge_nothing_does_not_say_that_a_load_fails() -> None:
    found = search_capacity(lambda load: LoadProbe(load, met=False, decided=False), start=10, highest=100)
    assert found.is_unknown
    assert (
        summarize_search(found, "threads")[0]
        == "Capacidad: no se sabe; con ninguna carga se pudo juzgar lo que se exige."
    )
