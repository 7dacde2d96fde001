"""Count the incidents that chance alone opens, with and without the window."""

import random

import pytest

from comun.messages import Status
from observatorio.watch.targets.state import TargetState, Thresholds, apply_named_answers
from observatorio.watch.targets.window import compute_window_size
from tests.support.histories import make_check

pytestmark = pytest.mark.extended
YEAR = 365 * 86_400


def count_incidents(checks, thresholds, seed):
    """Count the incidents of a target that fails 1 % of its checks at random.

    Only bursts that have enough failures for either rule are played, which makes a year take seconds.
    """
    chance = random.Random(seed)
    size = compute_window_size(thresholds.failures)
    bursts = [[]]
    for number in range(checks):
        if chance.random() < 0.01:
            if bursts[-1] and number - bursts[-1][-1] > size:
                bursts.append([])
            bursts[-1].append(number)
    count = 0
    for burst in bursts:
        spans = (last - first for first, last in zip(burst, burst[thresholds.failures - 1 :], strict=False))
        if any(span < size for span in spans):
            seconds = range(burst[0] - 1, burst[-1] + 1)
            answers = [make_check(second, "R" if second in burst else "u") for second in seconds]
            _state, flips = apply_named_answers(TargetState(), answers, thresholds, 60)
            count += sum(flip.after is Status.UNAVAILABLE for flip in flips)
    return count


@pytest.mark.parametrize(
    ("interval", "failures"),
    [(10, 3), *(pytest.param(*row, marks=pytest.mark.slow) for row in [(1, 3), (60, 3), (10, 2), (10, 4), (1, 4)])],
)
def test_a_year_of_random_failures_brings_at_most_twice_the_incidents_of_streaks_alone(interval, failures):
    streaks, both = (
        count_incidents(YEAR // interval, Thresholds(failures, 2, window), seed=1)
        for window in (0, compute_window_size(failures))
    )
    print(f"incidents: {streaks} by streaks alone, {both} with the window")  # noqa: T201 the manual quotes it
    assert streaks <= both <= 2 * streaks
