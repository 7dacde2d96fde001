"""The times at which targets are checked, on a simulated clock."""

from collections import Counter, defaultdict
from itertools import pairwise

import pytest

from comun.config.receptor_model import parse
from comun.config.targets import Target
from observatorio.watch.targets.timetable import Timetable, compute_in_flight_limit

MODEL = parse("bernoulli")


def make(count, interval):
    return [Target(f"t{number}", MODEL, interval=interval) for number in range(count)]


def run(timetable, start, end):
    """Poll ten times a second; return the times at which each target was taken."""
    times = defaultdict(list)
    for tick in range(start * 10, end * 10):
        for target in timetable.take(tick / 10):
            times[target.name].append(tick / 10)
    return times


def busiest_tick(times):
    return max(Counter(time for each in times.values() for time in each).values())


def test_a_thousand_targets_keep_their_interval_at_an_even_rate():
    times = run(Timetable(make(1_000, 10), 0), 0, 61)
    assert len(times) == 1_000
    assert all(len(each) >= 6 and abs(each[5] - each[0] - 50) < 0.11 for each in times.values())
    assert busiest_tick(times) <= 11


def test_a_few_targets_start_at_once_whatever_their_interval():
    assert len(run(Timetable(make(5, 3_600), 0), 0, 1)) == 5


def test_each_target_has_its_own_interval():
    targets = [Target("fast", MODEL, interval=0.5), Target("slow", MODEL, interval=7)]
    assert {name: len(each) for name, each in run(Timetable(targets, 0), 0, 70).items()} == {"fast": 140, "slow": 10}


@pytest.mark.parametrize("pause", [5, 600])
def test_a_pause_causes_no_burst_and_no_catching_up(pause):
    timetable = Timetable(make(1_000, 10), 0)
    run(timetable, 0, 20)
    times = run(timetable, 20 + pause, 51 + pause)
    assert len(times) == 1_000
    assert busiest_tick(times) <= 220  # those of the pause's last two seconds
    assert all(later - earlier > 7.8 for each in times.values() for earlier, later in pairwise(each))


def test_a_late_poll_takes_a_fast_target_once():
    timetable = Timetable(make(1, 0.1), 0)
    assert len(timetable.take(1.5)) == 1
    assert timetable.take(1.5) == []


@pytest.mark.parametrize(("interval", "timeout", "limit"), [(10, 2, 2), (1, 2, 3), (0.1, 20, 10)])
def test_a_hanging_target_may_have_a_timeout_of_checks_in_flight(interval, timeout, limit):
    assert compute_in_flight_limit(Target("a", MODEL, interval=interval, timeout=timeout)) == limit
