"""The capacity search finds limits of up to 3,000, names the saturated hop and reports its progress."""

import re
from pathlib import Path
from typing import Any

import pytest

from experimento.capacity.probing import Prober
from experimento.capacity.search import Capacity, search_capacity
from experimento.judgement.summary import summarize
from experimento.limits import MAX_PROBES
from experimento.stats.requirements import parse_requirement
from experimento.workload.execution import LoadResult
from experimento.workload.load import GeneratorStats
from experimento.workload.run import FinishedRun
from tests.support.made_run import make_run, write_run
from tests.unit.experimento.capacity.test_capacity import limited_at


def test_limits_up_to_three_thousand_are_found() -> None:
    for limit in range(1, 3_000, 17):
        found = search_capacity(limited_at(limit), start=10, highest=10_000)
        assert found.proven is not None
        assert found.refuted is not None
        assert found.proven <= limit < found.refuted
        assert found.refuted - found.proven == 1 or limit <= found.proven * 1.1
        assert len(found.probes) <= MAX_PROBES


class Refusing:
    """A fake run. Above a load of 10, its service refuses three requests in four and answers the rest slowly."""

    def __init__(self, load: int) -> None:
        self._load = load

    def carry_out(self, folder: Path) -> FinishedRun:
        folder.rmdir()
        run = make_run(400, fails=lambda number: self._load > 10 and number % 4 > 0, slowness=self._load / 10)
        fared = GeneratorStats(1.0, 0.1, 0, 0, 1, busy=False, tardy=False)
        attack = LoadResult(run.records, fared, 0, 1, interrupted=False, decided=False)
        return FinishedRun(write_run(run, folder), attack, summarize(run, [parse_requirement("service>=99%")]))


def test_the_hop_that_saturates_is_named_though_most_requests_are_refused(tmp_path: Path) -> None:
    make: Any = Refusing
    prober = Prober(make, tmp_path, "threads")
    found = Capacity((prober(10), prober(40)))
    assert (found.proven, found.refuted) == (10, 40)
    assert found.saturated_hop == "relayed"


def test_each_probe_prints_the_progress_of_the_search(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    make: Any = Refusing
    prober = Prober(make, tmp_path, "threads", 7)
    for load in (10, 40, 20):
        prober(load)
    told = [line for line in capsys.readouterr().out.splitlines() if line.startswith("Prueba")]
    assert [re.sub(r"van \d+ s", "van", line) for line in told] == [
        "Prueba 1 de 7 como mucho: 10 hilos a la vez (van)",
        "Prueba 2 de 7 como mucho: 40 hilos a la vez (van, cumple con 10)",
        "Prueba 3 de 7 como mucho: 20 hilos a la vez (van, cumple con 10, sin demostrar con 40)",
    ]


@pytest.mark.parametrize("most", [2, 3, 4, 6])
def test_the_likely_range_includes_the_proven_load(most: int) -> None:
    for limit in range(10, 3_000, 97):
        found = search_capacity(limited_at(limit), start=10, highest=10_000, most=most)
        assert found.likely[0] <= (found.proven or 0) <= found.likely[1]
