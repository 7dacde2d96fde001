"""A fault waits for the load's first request."""

from unittest.mock import Mock

import pytest

from comun.errors import SuiteError
from experimento.faults.load import Load
from experimento.runs.records import RECORDS


def wait_for_load(folder, monkeypatch, run_at, request_at):
    """Wait in simulated time for a load that creates its run, and records its first request, at those seconds."""
    pointer = folder / "pointer"
    clock = Mock()
    clock.monotonic.return_value = 0

    def tick(_seconds):
        clock.monotonic.return_value += 1
        if clock.monotonic() == run_at:
            pointer.write_text(str(folder))
        if clock.monotonic() == request_at:
            (folder / RECORDS).write_text("{}\n")

    clock.sleep = tick
    monkeypatch.setattr("experimento.processes.waiting.time", clock)
    Load(Mock(makes_own_faults=False), pointer).wait_for_start()
    return clock.monotonic()


def test_a_slow_start_does_not_use_up_the_time_for_the_first_request(tmp_path, monkeypatch):
    assert wait_for_load(tmp_path, monkeypatch, run_at=50, request_at=55) == 55


def test_a_started_load_that_completes_no_request_ends_the_experiment(tmp_path, monkeypatch):
    with pytest.raises(SuiteError, match="ninguna petición en 1 min 30 s"):
        wait_for_load(tmp_path, monkeypatch, run_at=2, request_at=100)
