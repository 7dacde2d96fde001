"""One fault at a time, whoever injects it. The fault saves a file, breaks it, and puts the saved copy back."""

import os
import sys
from contextlib import contextmanager
from subprocess import PIPE

import pytest

from comun import files
from experimento.faults import actions
from experimento.supervision import fault_history
from experimento.supervision.fault_events import FaultInProgress, lock_faults
from tests.support import forks

EXPERIMENT = """name = 'shop'
[put]
command = 'touch requested'
[[fault]]
name = 'swap'
inject = 'cp prices saved; echo broken > prices'
undo = 'sleep 0.1; cp saved prices'
"""


@pytest.fixture
def prices(tmp_path, monkeypatch):
    (tmp_path / "experiment.toml").write_text(EXPERIMENT)
    (tmp_path / "prices").write_text("good\n")
    monkeypatch.setenv("VAR_DIR", str(tmp_path / "var"))
    monkeypatch.setenv("EXPERIMENT", str(tmp_path / "experiment.toml"))
    yield tmp_path / "prices"
    actions.after_experiment_control({})


@pytest.fixture
def history(tmp_path):
    return fault_history.create(tmp_path / "var", tmp_path / "experiment.toml")


@contextmanager
def holding_lock_elsewhere(history):
    """Hold the lock through a descriptor that the steps do not know, as another process would."""
    (history / "faults").mkdir(files.OWN_DIRECTORY, exist_ok=True)
    descriptor = files.take_lock(history / "faults" / "lock")
    assert descriptor is not None
    try:
        yield
    finally:
        os.close(descriptor)


@pytest.mark.parametrize("step", ["steady", "load", "inject"])
def test_a_refused_experiment_and_its_rollback_change_nothing(prices, history, step):
    pointer = prices.with_name("pointer")
    pointer.write_text("the other's run")
    arguments = {"steady": {}, "load": {"told": str(pointer)}, "inject": {"fault": "swap"}}[step]
    with holding_lock_elsewhere(history):
        before = {path: path.read_bytes() for path in prices.parent.rglob("*") if path.is_file()}
        with pytest.raises(FaultInProgress, match="espere a que termine"):
            getattr(actions, step)(**arguments, configuration={})
        actions.end("swap", {})
    assert {path: path.read_bytes() for path in prices.parent.rglob("*") if path.is_file()} == before


def test_a_direct_call_holds_the_lock_from_inject_to_end(prices, history):
    actions.inject("swap")
    with pytest.raises(FaultInProgress), lock_faults(history):
        pass
    actions.end("swap")
    with holding_lock_elsewhere(history):
        assert prices.read_text() == "good\n"


def test_an_experiment_holds_the_lock_until_it_is_over(prices, history):
    actions.inject("swap", {})
    actions.end("swap", {})
    with pytest.raises(FaultInProgress), lock_faults(history):
        pass
    actions.after_experiment_control({})
    with holding_lock_elsewhere(history):
        assert prices.read_text() == "good\n"


def test_a_dead_holders_fault_is_undone_before_the_next_one_saves_the_file(prices):
    source = "from experimento.faults.actions import inject; inject('swap')"
    dead_holder = forks.run([sys.executable, "-c", source], env=dict(os.environ), stderr=PIPE)
    assert prices.read_text() == "broken\n", dead_holder.stderr
    actions.inject("swap")
    actions.end("swap")
    assert prices.read_text() == "good\n"
