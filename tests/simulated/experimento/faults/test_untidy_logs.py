"""A system's own faults count once each, however their logs are trimmed, emptied or printed again."""

import random

import pytest

from experimento.faults.detect.log_events import SECOND, Standing
from experimento.faults.detect.newness import drop_reprints
from experimento.faults.detect.pairing import PairingRules, pair_lines
from experimento.sources import Gap
from experimento.sources.blocks import Arrival
from tests.support.self_failing import SelfFailing


def make_voter(**changes):
    return SelfFailing(**{"has_ids": True, "tick": 0.5, "fails": 0.3, "lag": 0.05, "seconds": 75} | changes)


def list_outcomes(system, folder):
    observations = system.observe(folder)
    assert observations["false_alarms"] == []
    return [repetition["failure"]["outcome"] for repetition in observations["repetitions"]]


def test_the_old_lines_of_a_trimmed_log_do_not_count_again(tmp_path):
    system = make_voter(misses=0.5, has_earlier_run=True, trims_to=400)
    outcomes = list_outcomes(system, tmp_path)
    assert len(system.lags) - 1 <= len(outcomes) <= len(system.lags)  # one may be in the gap
    assert system.missed - 2 <= outcomes.count("missed") <= system.missed


def test_an_alarm_that_is_emptied_away_is_unobserved_and_not_missed(tmp_path):
    outcomes = list_outcomes(make_voter(empties_every=1), tmp_path)
    assert set(outcomes) == {"seen", "unobserved"}


def test_equal_alarms_whose_ending_comes_with_the_next_are_each_seen_in_time(tmp_path):
    system = make_voter(has_ids=False, tick=2.0, ends_line_late=True, has_same_text=True, fails=0.1, seconds=200)
    repetitions = system.observe(tmp_path)["repetitions"]
    assert {repetition["failure"]["outcome"] for repetition in repetitions} == {"seen"}
    assert max(repetition["failure"]["at"] - repetition["failure"]["start"] for repetition in repetitions) < SECOND / 5


def arrive(seconds, name):
    return Arrival(round((seconds - 0.01) * SECOND), round(seconds * SECOND), str(name))


@pytest.mark.parametrize("order", [1, -1])
def test_reprinted_rows_count_once_and_old_ones_never(order):
    old_ids = ["a", "b", "c"]
    lines = [arrive(second, name) for second in range(1, 61) for name in [*old_ids, *range(second // 3)][::order]]
    assert [line.id for line in drop_reprints(lines, old_ids)] == list(map(str, range(20)))


@pytest.mark.parametrize("together", [1, 20])  # the second is a buffered log
def test_the_faults_of_a_few_components_are_no_reprints(together):
    draw = random.Random(1)
    lines = [arrive(number // together * 2, f"engine-{draw.randrange(3)}") for number in range(100)]
    assert drop_reprints(lines, ()) == lines


@pytest.mark.parametrize("has_ids", [True, False])  # whether the alarms have them too
@pytest.mark.parametrize("changes", [{"other_reading": "recurring"}, {"lasts": 3 * SECOND}])
def test_an_id_that_is_logged_again_later_is_one_fault_by_one_reading_or_by_lasts(has_ids, changes):
    faults = sorted(arrive(10 * number + delay, number) for number in range(1, 21) for delay in (0, 2, 4))
    alarms = [arrive(10 * number + 0.1, number if has_ids else "") for number in range(1, 21)]
    pairing = pair_lines(faults, alarms, PairingRules(0, 210 * SECOND, 230 * SECOND, has_ids, **changes))
    assert [fault.answer for fault in pairing.faults] == alarms


@pytest.mark.parametrize("has_ids", [True, False])
def test_an_id_that_is_logged_again_without_an_alarm_is_in_doubt(has_ids):
    faults = sorted(arrive(10 * number + delay, number) for number in range(1, 21) for delay in (0, 2, 4))
    alarms = [arrive(10 * number + 0.1, number if has_ids else "") for number in range(1, 21)]
    pairing = pair_lines(faults, alarms, PairingRules(0, 210 * SECOND, 230 * SECOND, has_ids))
    assert [fault.answer for fault in pairing.faults[::3]] == alarms
    assert (len(pairing.faults), pairing.doubts["recurring"]) == (60, 40)


def pair_two_lives(alarms):
    """Faults 1 to 20 come a second apart from second 1, and again from second 101."""
    faults = [arrive(start + number, number) for start in (0, 100) for number in range(1, 21)]
    return pair_lines(faults, sorted(alarms), PairingRules(0, 130 * SECOND, 150 * SECOND, has_ids=True))


def test_the_alarms_after_a_restart_answer_no_fault_from_before_it():
    alarms = [arrive(100.1 + number, number) for number in range(1, 21)]
    assert [fault.answer for fault in pair_two_lives(alarms).faults] == [None] * 20 + alarms


@pytest.mark.parametrize(
    ("second", "standing"),
    [(9, Standing.IGNORED), (60, Standing.DISTANT), (128, Standing.DISTANT)],  # only the first is surely a reminder
)
def test_where_ids_are_reused_an_alarm_long_after_its_fault_may_be_false(second, standing):
    alarms = [arrive(start + number + 0.1, number) for start in (0, 100) for number in range(1, 21)]
    pairing = pair_two_lives([*alarms, arrive(second, 7)])
    assert [fault.answer for fault in pairing.faults] == alarms
    others = [alarm.standing for alarm in pairing.alarms if alarm.standing is not Standing.PAIRED]
    assert others == ([] if standing is Standing.IGNORED else [standing])


def test_faults_that_a_gap_hid_leave_no_false_alarm_among_the_close_ones_that_follow():
    alarms = [arrive(number / 10 + 0.01, "") for number in range(100, 200)]
    faults = [arrive(number / 10, "") for number in range(100, 200) if not 120 <= number < 125]
    gaps = [Gap(12 * SECOND, round(12.5 * SECOND), "rotated")]
    pairing = pair_lines(faults, alarms, PairingRules(0, 30 * SECOND, 40 * SECOND, fault_gaps=gaps))
    assert Standing.ALONE not in [alarm.standing for alarm in pairing.alarms]
