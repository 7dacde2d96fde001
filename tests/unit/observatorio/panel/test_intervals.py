"""The dashboard's confidence intervals agree with SciPy's, without loading it."""

import random
import subprocess
import sys

import pytest

from comun.installation import ROOT
from comun.stats import intervals as reference
from observatorio.panel.intervals import compute_exact_interval


def samples():
    chance = random.Random(0)
    yield from ((good, total) for total in range(25) for good in range(total + 1))
    for _ in range(500):
        total = 10 ** chance.uniform(-1, 10)  # the error budget passes effective, fractional sizes
        few = min(total, 10 ** chance.uniform(-3, 3))
        yield from ((good, total) for good in (0, few, total * chance.random(), total - few, total))


def test_the_bounds_are_those_of_scipy():
    for good, total in samples():
        assert compute_exact_interval(good, total) == pytest.approx(reference.exact(good, total), abs=1e-9), (
            good,
            total,
        )


def test_the_panel_and_the_budget_load_neither_scipy_nor_numpy():
    code = (
        "import sys; from observatorio.panel import api, availability, budget, runs_api;"
        "share = availability.Share(9, 10); share.as_json(); budget.estimate_failure_rate([share]);"
        "assert not {'scipy', 'numpy'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)
