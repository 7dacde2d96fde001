"""Alerts over long series of answers."""

import random

import pytest

from observatorio.watch.targets.alerts import apply_answers
from observatorio.watch.targets.state import TargetState
from tests.unit.observatorio.watch.test_alerts import DEFAULT, answers


@pytest.mark.parametrize("count", [10_000, pytest.param(100_000, marks=pytest.mark.slow)])
def test_a_receptor_of_90_percent_never_flaps_with_the_default_thresholds(count):
    chance = random.Random(0)
    text = "A" + "".join("A" if chance.random() < 0.9 else "u" for _ in range(count))
    _, flips = apply_answers(TargetState(), answers(text), DEFAULT)
    assert flips == []
