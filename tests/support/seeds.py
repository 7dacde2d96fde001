"""The seeds and the cases that a test tries."""

import os

import pytest


def read_seeds(default: str) -> list[int]:
    """Return the seeds of the variable `SEEDS`, such as `0-9,31`."""
    seeds = []
    for span in os.environ.get("SEEDS", default).split(","):
        first, _dash, last = span.partition("-")
        seeds += range(int(first), int(last or first) + 1)
    return seeds


def mark_slow(cases, *, but):
    """Return the parameters of a test of which CI runs only the cases in `but`."""
    assert set(but) <= set(cases)
    return [pytest.param(case, marks=() if case in but else pytest.mark.slow) for case in cases]
