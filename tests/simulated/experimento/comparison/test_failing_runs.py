"""Requests that fail on both sides make the p99 infinite. That hides neither a slowdown nor the served latencies."""

import json
import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner, Result
from markupsafe import Markup

from benchmarks.simulate_comparison import count_alarms, draw_failing_run
from experimento.cli.compare import command
from experimento.comparison.history import get_latest_changes, split_history
from experimento.comparison.repetition import collect_figures, compare_runs
from experimento.comparison.two_runs import Change
from experimento.exits import Exit
from experimento.judgement.measures import measure_run
from experimento.judgement.summary import summarize
from experimento.reports.judge_folder import get_default_requirements
from experimento.reports.run_report import print_report
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from tests.support.made_run import START, make_run, write_run


def make_failing_run(seed: int, failing: float, *, stalls: bool = False, size: int = 400) -> Run:
    """Make a client's view of a run in which an exact share fails. If it stalls, every fourth takes 6 s more."""
    rng = np.random.default_rng(seed)
    failed = set(rng.choice(size, round(failing * size), replace=False))
    run = make_run(size, seed=seed, fails=failed.__contains__, start=START + seed * 10**8)
    records = [
        record._replace(done=record.done + 6_000_000) if stalls and number % 4 == 0 else record
        for number, record in enumerate(run.records)
    ]
    return Run(run.name, records)


def compare(folder: Path, before: list[Run], after: list[Run], *options: str) -> Result:
    for side, runs in (("a", before), ("b", after)):
        for number, run in enumerate(runs):
            write_run(run, folder / side / f"run-{number}")
    words = [str(folder / "a"), str(folder / "b"), *options]
    return CliRunner().invoke(command, words, standalone_mode=False, catch_exceptions=False)


def read_price(folder: Path) -> str:
    page = Markup((folder / "b" / "compare.html").read_text(encoding="utf-8")).striptags()  # noqa: S704
    return page.rpartition("Tiempos de respuesta")[2].partition("Las ejecuciones")[0]


def spell(microseconds: float) -> str:
    return " ".join(format_duration(microseconds).split())


@pytest.mark.parametrize(
    ("failing", "rank"),
    [
        ((0.025, 0.025, 0.025), "p95"),
        ((0.005, 0.015, 0.0), "p95"),  # the p99 is infinite in one run a side
        ((0.07, 0.07, 0.07), "p90"),
        ((0.12, 0.12, 0.12), "p85"),
        ((0.62, 0.62, 0.62), "p35"),  # even the median is infinite
    ],
)
@pytest.mark.parametrize("stalls", [True, False])
def test_the_highest_finite_percentile_stands_by_itself(tmp_path, failing, rank, stalls):
    before = [make_failing_run(seed, share) for seed, share in enumerate(failing)]
    after = [make_failing_run(seed, share, stalls=stalls) for seed, share in enumerate(failing, 3)]
    result = compare(tmp_path, before, after)
    assert result.return_value is (Exit.NOT_MET if stalls else Exit.MET)
    assert re.search(rf"^{'✕' if stalls else '='}  GET /status, {rank} ", result.stdout, re.MULTILINE)
    assert bool(re.search(rf"GET /status, {rank} ?\d", read_price(tmp_path))) is stalls


def test_a_stall_that_ends_is_better_and_only_one_percentile_is_added(tmp_path):
    before = [make_failing_run(seed, 0.12, stalls=True) for seed in range(3)]
    after = [make_failing_run(seed, 0.12) for seed in range(3, 6)]
    figures = json.loads(compare(tmp_path, before, after, "--format", "json").stdout)["figures"]
    changes = {figure["rank"]: figure["change"] for figure in figures if figure["rank"]}
    assert list(changes) == ["p50", "p85", "p90", "p95", "p99", "p99.9"]
    assert changes["p85"] == "better"


def test_the_hop_that_stalls_is_named():
    def measure(seed, stall):
        run = measure_run(make_run(400, seed=seed, fails=lambda number: number % 40 == 1))
        extra = stall * (np.arange(400) % 4 == 0)
        stalled = {stage: run.stages[stage] + extra for stage in ("relayed", "end_to_end")}
        return replace(run, stages=run.stages | stalled)

    figures = compare_runs([measure(seed, 0) for seed in range(3)], [measure(seed, 6e6) for seed in range(3, 6)])
    assert {figure.subject for figure in figures if figure.change is Change.WORSE} == {"relayed", "end_to_end"}


@pytest.mark.parametrize(("size", "failing"), [(400, 0.025), (80, 0.025), (400, 0.12), (400, 0.62)])
@pytest.mark.parametrize("stalls", [True, False])
def test_two_single_runs_never_hide_a_stall(tmp_path, size, failing, stalls):
    before = make_failing_run(1, failing, size=size)
    after = make_failing_run(2, failing, stalls=stalls, size=size)
    result = compare(tmp_path, [before], [after])
    assert result.return_value is Exit.INCONCLUSIVE  # without the stall, their tails have no interval
    assert bool(re.search(r"B es más lento|sube de \S+\sms a \S+\ss\)", result.stdout)) is stalls


@pytest.mark.parametrize("failing", [0.025, 0.12, 0.62])
def test_a_history_finds_the_run_where_the_stall_began(tmp_path, failing):
    for seed in range(10):
        write_run(make_failing_run(seed, failing, stalls=seed >= 6), tmp_path / f"run-{seed}")
    result = CliRunner().invoke(command, [str(tmp_path)], standalone_mode=False, catch_exceptions=False)
    assert result.return_value is Exit.NOT_MET
    assert "Desde la ejecución run-6, el p" in result.stdout


def test_one_run_that_half_failed_does_not_blind_a_history():
    runs = [make_failing_run(seed, 0.55 if seed == 2 else 0.025, stalls=seed >= 8) for seed in range(14)]
    stretches = split_history(collect_figures(map(measure_run, runs)))
    assert get_latest_changes(stretches)["get", "p95"] is Change.WORSE


@pytest.mark.parametrize("failing", [0.01, 0.05])  # the choice of the percentile varies from one comparison to the next
def test_a_stand_in_keeps_false_alarms_below_five_per_cent(failing):
    assert count_alarms(np.random.default_rng(1), 400, (failing, 0.4), stalled=0.0, runs=3) <= 20


def test_a_finite_p99_has_no_stand_in():
    rng = np.random.default_rng(1)
    before, after = ([draw_failing_run(rng, (0.0, 0.4), 0.0) for _ in range(3)] for _ in range(2))
    assert [figure.rank for figure in compare_runs(before, after)] == [None, "p50", "p90", "p95", "p99", "p99.9"]


def list_served_times(run: Run) -> list[int]:
    return sorted(record.done - record.intended for record in run.records if record.code == 200)


def test_under_load_shedding_the_page_shows_the_served_requests(tmp_path):
    before = make_run(400, seed=1, slowness=9)
    after = make_run(400, seed=2, fails=lambda number: number % 4 > 0)
    compare(tmp_path, [before], [after])
    price = read_price(tmp_path)
    all_times, served_times = list_served_times(before), list_served_times(after)
    assert re.search(f"GET /status, p50 ?{spell(all_times[199])} ?∞", price)
    assert re.search(f"GET /status, p50 de las servidas ?{spell(all_times[199])} ?{spell(served_times[49])}", price)
    assert re.search(f"GET /status, p99 de las servidas ?{spell(all_times[395])} ?{spell(served_times[98])}", price)
    assert "De extremo a extremo, p99 de las servidas" in price


def test_a_side_that_served_nothing_has_no_served_latency(tmp_path):
    before = make_run(100)
    compare(tmp_path, [before], [make_run(100, fails=lambda _number: True)])
    assert re.search(f"p50 de las servidas ?{spell(list_served_times(before)[49])} ?—", read_price(tmp_path))


def test_without_failures_nothing_is_repeated_for_the_served_requests(tmp_path):
    compare(tmp_path, [make_run(100)], [make_run(100, seed=2)])
    assert "servidas" not in read_price(tmp_path)
    assert "served_latency" not in summarize(make_run(100), get_default_requirements())


def test_the_report_of_a_run_shows_the_served_requests_too(capsys):
    run = make_run(400, fails=lambda number: number % 4 > 0)
    summary = summarize(run, get_default_requirements())
    median = list_served_times(run)[49]
    assert (summary["latency"]["get"]["p50"], summary["served_latency"]["get"]["p50"]) == (None, median)
    print_report(summary)
    assert re.search(f"GET /status +∞.*\n.*solo las servidas. +{format_duration(median)}", capsys.readouterr().out)
