"""The figures of a history of runs."""

from math import inf
from pathlib import Path

from experimento.comparison.aspects import Aspect
from experimento.comparison.folder import read_history
from experimento.comparison.repetition import Key, select_common_figures
from tests.support.made_run import make_run, write_run


def test_a_run_in_which_everything_was_refused_leaves_the_others_their_latencies() -> None:
    usual: dict[Key, list[float]] = {("service", None): [1.0], ("reported", None): [0.9], ("GET", "p50"): [5.0]}
    refused: dict[Key, list[float]] = {("service", None): [0.0]}
    assert select_common_figures([refused, usual]) == {("service", None): [0.0, 1.0], ("GET", "p50"): [inf, 5.0]}


def test_a_run_that_was_all_maintenance_is_none_of_the_history(tmp_path: Path) -> None:
    folders = [write_run(make_run(50, maintenance=[[0, 9 * (n == 3)]]), tmp_path / str(n)) for n in range(9)]
    runs, found = read_history(folders, set(Aspect))
    assert [run.name for run in runs] == [str(n) for n in range(9) if n != 3]
    assert found
