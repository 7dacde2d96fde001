import json
import os
import shutil
import subprocess
import sys
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest

from benchmarks import instructions
from benchmarks.contestants import CONTESTANTS
from benchmarks.figures import COLUMNS, RATIOS, Figures
from comun.installation import ROOT
from comun.messages import Route
from experimento.exits import Exit
from tests.support.waiting import missing

WITHOUT_QUEUE = ("ceiling", "asgi")


def bench(*options: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "benchmarks", *options],
        cwd=ROOT,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
        timeout=280,
    )


@pytest.fixture
def _wrk() -> None:
    if shutil.which("wrk") is None:
        missing("wrk is not installed: apt-get install wrk")


def reported(done: subprocess.CompletedProcess[str], folder: Path) -> dict[str, Any]:
    assert done.returncode == Exit.MET, done.stdout + done.stderr
    facts: dict[str, Any] = json.loads((folder / "latest.json").read_text())
    return facts


def test_a_short_run_with_targets_gives_their_punctuality_and_memory(tmp_path: Path) -> None:
    watched = reported(bench("--quick", "--targets", "20", "--output", str(tmp_path)), tmp_path)["targets"]
    assert (watched["targets"], watched["hanging"], watched["scheduled"]) == (20, 2, 18)
    assert watched["peak_memory"] > 0


@pytest.mark.slow
def test_the_cost_of_targets_is_measured_beside_another_checkout(tmp_path: Path) -> None:
    done = bench("--quick", "--targets", "10", "--beside", str(ROOT), "--output", str(tmp_path))
    costs = reported(done, tmp_path)["costs"]
    assert [cost["contestant"] for cost in costs] == ["suite", "beside"]
    assert all(cost["peak_memory"] > 0 for cost in costs)


@pytest.mark.slow
def test_a_short_run_with_queues_gives_the_cost_of_a_probe(tmp_path: Path) -> None:
    watched = reported(bench("--quick", "--queues", "5", "--output", str(tmp_path)), tmp_path)["queues"]
    assert (watched["queues"], watched["scheduled"]) == (5, 5)
    assert min(watched["empty_task_us"], watched["probe_us"]) > 0


@pytest.mark.parametrize(
    "contestants", [(*WITHOUT_QUEUE, "suite", "hooked"), pytest.param(tuple(CONTESTANTS), marks=pytest.mark.slow)]
)
@pytest.mark.usefixtures("_wrk")
def test_a_second_of_each_contestant_gives_every_figure_and_every_ratio(
    tmp_path: Path, contestants: tuple[str, ...]
) -> None:
    only = [word for name in contestants for word in ("--only", name)]
    done = bench("--quick", "--connections", "10", "--output", str(tmp_path), *only)

    figures = reported(done, tmp_path)["figures"]
    assert [one["contestant"] for one in figures] == list(contestants)
    for one in figures:
        assert set(one) == {field.name for field in fields(Figures)}
        unknown = {name for name, value in one.items() if value is None}
        assert bool(unknown) == (one["contestant"] in WITHOUT_QUEUE), one
        assert one["http_per_second"] > 0
    for name in ("suite", "hooked"):
        suite = figures[contestants.index(name)]
        assert (suite["not_200"], suite["lost"], suite["drained"]) == (0, 0, True)
    markdown = (tmp_path / "latest.md").read_text()
    ratios = [ratio for ratio in RATIOS if {ratio.above[0], ratio.below[0]} <= set(contestants)]
    for title in [*(column.title for column in COLUMNS), *(ratio.title for ratio in ratios)]:
        assert title in done.stdout
        assert title in markdown


@pytest.mark.slow
@pytest.mark.usefixtures("_wrk")
def test_the_long_scenarios_report_growth_start_and_verify(tmp_path: Path) -> None:
    done = bench("--quick", "--startup", "--growth", "500", "--verify", "500", "--output", str(tmp_path))

    facts = reported(done, tmp_path)
    assert facts["slices"][-1]["checks"] >= 500
    assert {"broker", "api", "monitor", "platform", "callcenter", "logs"} <= facts["slices"][-1]["memory"].keys()
    assert all(seconds > 0 for seconds in [*facts["startup_seconds"], facts["verify_seconds"]])


@pytest.mark.slow
def test_each_load_generator_is_measured_by_the_requests_that_nginx_logged(tmp_path: Path) -> None:
    if shutil.which("nginx") is None:
        missing("nginx is not installed: apt-get install nginx")
    done = bench("--quick", "--generators", "--beside", str(ROOT), "--connections", "10", "--output", str(tmp_path))

    driven = reported(done, tmp_path)["generators"]
    assert [load["generator"] for load in driven] == ["load", "locust", "beside"]
    assert all(load["requests"] == pytest.approx(12_500, rel=0.01) and load["cpu"] > 0 for load in driven)
    assert "| 10 | beside |" in (tmp_path / "latest.md").read_text()


def test_without_wrk_it_says_how_to_install_it(tmp_path: Path) -> None:
    done = bench("--quick", "--output", str(tmp_path / "results"), PATH=str(tmp_path))

    assert done.returncode == Exit.UNAVAILABLE
    assert "apt install wrk" in done.stderr
    assert "brew install wrk" in done.stderr
    assert not (tmp_path / "results").exists()


def test_a_few_tasks_with_and_without_a_journal_give_the_table_of_its_cost() -> None:
    argv = [sys.executable, "-m", "benchmarks.accounting_cost", "--rounds", "2", "--tasks", "100"]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=True, timeout=280)
    rows = [line.strip("| ").split(" | ") for line in done.stdout.splitlines()]
    assert [row[0] for row in rows] == ["task", "---", "does nothing", "10 ms of CPU"]
    assert {len(row) for row in rows} == {5}


@pytest.mark.slow
@pytest.mark.timeout(1_200)
def test_the_instructions_per_check_repeat_within_one_percent():
    if shutil.which("valgrind") is None:
        missing("valgrind is not installed: apt-get install valgrind")
    first, second = instructions.compare_checkouts(ROOT, print)
    assert list(first.per_check) == ["api", *(route.task for route in Route)]
    assert min(first.per_check.values()) > 0
    assert sum(first.per_check.values()) == pytest.approx(sum(second.per_check.values()), rel=0.01)


def test_counting_instructions_without_valgrind_names_the_package(tmp_path):
    done = bench("--instructions", "--beside", str(ROOT), "--output", str(tmp_path), PATH=str(tmp_path))
    assert done.returncode == Exit.UNAVAILABLE
    assert "apt install valgrind" in done.stderr
