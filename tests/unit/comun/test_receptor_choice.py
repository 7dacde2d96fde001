"""What was chosen to stand behind the receptor, as it is read from the store."""

import json
from typing import Any

import pytest

from comun.store.receptor_choice import Choice, decode

CHOSEN: dict[str, Any] = {
    "model": "bernoulli?p=0.5",
    "shown": "bernoulli?p=0.5",
    "expected": 0.5,
    "since": 1_795_000_000.5,
    "configured": "bernoulli",
    "portion": 8,
}


@pytest.mark.parametrize(
    "change",
    [
        {},
        {"expected": 0, "portion": 1},
        {"expected": 1, "portion": None},  # any number
        {"expected": None},  # of a component nobody knows it
        {"model": ""},  # the one of the settings
    ],
)
def test_what_was_chosen_is_read_back(change: dict[str, Any]) -> None:
    assert decode(json.dumps(CHOSEN | change)) == Choice(**(CHOSEN | change))


@pytest.mark.parametrize(
    "change",
    [
        {"model": "tcp://h:1"},  # nobody chooses another program from outside
        {"model": "bernoulli?p=2"},
        {"shown": 5},
        {"expected": 1.01},
        {"expected": -0.01},
        {"since": True},
        {"since": -1},
        {"portion": 0},
        {"portion": "8"},
    ],
)
def test_what_cannot_be_was_not_chosen(change: dict[str, Any]) -> None:
    assert decode(json.dumps(CHOSEN | change)) is None
    assert decode(None) is decode("{") is None
