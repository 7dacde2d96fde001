"""The universal scalability law fitted to probes whose throughput scatters, and the page that draws it."""

import json
import re
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from experimento.capacity.report import fit_probes, render_page, serialise_search, summarize_search
from experimento.capacity.scalability import fit_scalability
from experimento.capacity.search import Capacity, LoadProbe, SearchEnd
from experimento.judgement.summary import summarize
from experimento.stats.requirements import parse_requirement
from experimento.workload.execution import LoadResult
from experimento.workload.load import GeneratorStats
from experimento.workload.run import FinishedRun
from tests.support.made_run import make_run

LOADS = [25, 100, 400, 1_600, 800, 1_131, 951, 1_037, 993, 1_037, 993]


def planted(users: float, contention: float = 0.001, coherency: float = 1e-6) -> float:
    return users / (1 + (users - 1) * (contention + coherency * users))


def test_the_fit_recovers_the_parameters_from_noiseless_data() -> None:
    law = fit_scalability(LOADS, [planted(load) for load in LOADS])
    assert law is not None
    assert (law.alone, law.contention, law.coherency) == pytest.approx((1, 0.001, 1e-6), rel=1e-3)
    peak = max(planted(users) for users in range(1, 3_000))
    assert law.knee == pytest.approx(peak, rel=1e-3)  # a single user makes one request a second


def test_the_band_holds_the_true_throughput_in_nineteen_of_twenty_searches() -> None:
    rng, held = np.random.default_rng(3), 0
    for _ in range(100):
        law = fit_scalability(LOADS, [planted(load) * float(np.exp(rng.normal(0, 0.03))) for load in LOADS])
        assert law is not None
        _curve, low, high = law.throughput(np.array([600.0]))
        held += bool(low[0] <= planted(600) <= high[0])
    assert held >= 88  # 95 %: fewer of a hundred have a chance of 0.2 %


def test_linear_scaling_has_no_nearby_knee_and_unusable_data_gives_no_fit() -> None:
    law = fit_scalability(LOADS, [2.0 * load for load in LOADS])
    assert law is not None
    assert law.knee > 10 * max(LOADS)
    assert fit_scalability([10, 20, 40, 40], [1, 2, 3, 3]) is None
    assert fit_scalability([10, 20, 40, 80], [1, 2, 3, 0]) is None
    assert (
        fit_scalability([100, 800, 400, 200, 300], [90, 1, 5, 60, 15]) is None
    )  # a collapse that no such law describes


def is_every(other: int, number: int) -> bool:
    return number % other == other - 1


def searched(folder: Path) -> tuple[list[FinishedRun], Capacity]:
    """Return a search whose probes fail from 60 users on."""
    done: list[FinishedRun] = []
    probes = []
    for load in (5, 20, 80, 40, 57, 60):
        every = 4 if load >= 60 else 1_000
        run = make_run(400, fails=partial(is_every, every), gap=round(1e6 / load))
        attack = LoadResult(
            run.records, GeneratorStats(1.0, 0.1, 0, 0, 1, False, False), 0, 1, interrupted=False, decided=False
        )
        done.append(
            FinishedRun(
                folder / f"{len(done) + 1:02}-{load}", attack, summarize(run, [parse_requirement("service>=99%")])
            )
        )
        probes.append(LoadProbe(load, load < 60))
    return done, Capacity(tuple(probes), SearchEnd.BRACKETED)


def test_the_page_of_a_search_draws_every_probe_and_says_why_it_ended(tmp_path: Path) -> None:
    done, found = searched(tmp_path)
    law = fit_probes(done, found, "threads")
    text = render_page("capacidad", done, found, law, "threads")
    found_data = re.search(r'<script type="application/json" id="data">(.*?)</script>', text, re.DOTALL)
    assert found_data is not None
    data = json.loads(found_data[1])
    assert [probe["load"] for probe in data["probes"]] == [5, 20, 80, 40, 57, 60]
    assert [probe["verdict"] for probe in data["requirements"][0]["probes"]] == [
        "met",
        "met",
        "not_met",
        "met",
        "met",
        "not_met",
    ]
    assert all(sentence in text for sentence in summarize_search(found, "threads"))
    assert "La búsqueda terminó: lo más probable es que el límite esté" in text
    assert 'href="03-80/report.html"' in text
    assert serialise_search(done, found, law, "threads")["scalability"].keys() == {
        "alone",
        "contention",
        "coherency",
        "knee",
    }


def test_a_search_by_rate_or_one_that_was_stopped_at_once_has_a_page_too(tmp_path: Path) -> None:
    done, found = searched(tmp_path)
    assert fit_probes(done, found, "rate") is None
    assert "los puntos dejan de subir" in render_page("capacidad", done, found, None, "rate")
    assert "no se completó ninguna prueba" in render_page("capacidad", [], Capacity(), None, "threads")
