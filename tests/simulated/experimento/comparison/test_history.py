"""Where a history of runs changed, how often one of a single system seems to, and how that is told."""

import json
from math import inf

import numpy as np
import pytest

from benchmarks.simulate_comparison import split
from experimento.comparison.history import MIN_HISTORY, get_latest_changes, split_history
from experimento.comparison.history_report import FORMATS, render_json, render_text
from experimento.comparison.two_runs import Change
from experimento.runs.run_folder import Run

P50, P99, SERVICE = ("end_to_end", "p50"), ("end_to_end", "p99"), ("service", None)


def scattered(*factors: float) -> list[float]:
    """Return a time of each run that scatters by 1 %."""
    noise = np.random.default_rng(3).normal(1, 0.01, len(factors))
    return list(10_000 * np.array(factors) * noise)


def runs(number: int, commits: str) -> list[Run]:
    return [Run(f"run-{n}", [], plan={"made_with": {"commit": commits[n] * 40}}) for n in range(number)]


def test_a_slower_half_begins_with_its_first_run() -> None:
    before, after = split_history(
        {SERVICE: [1.0] * 12, P50: scattered(*[1] * 7, *[1.2] * 5), P99: scattered(*[1] * 12)}
    )
    assert (before.first, before.size, after.first, after.size) == (0, 7, 7, 5)
    assert after.changes == {P50: Change.WORSE}
    assert after.means[P50] == pytest.approx(1.2 * before.means[P50], rel=0.02)


def test_a_regression_that_was_mostly_repaired_is_two_changes_and_the_last_one_counts() -> None:
    found = split_history({P50: scattered(*[1] * 10, *[1.5] * 10, *[1.2] * 10)})
    assert [(stretch.first, dict(stretch.changes)) for stretch in found] == [
        (0, {}),
        (10, {P50: Change.WORSE}),
        (20, {P50: Change.BETTER}),
    ]
    assert get_latest_changes(found) == {P50: Change.BETTER}


def test_runs_whose_slowest_requests_were_never_answered_are_worse() -> None:
    found = split_history({P50: scattered(*[1] * 12), P99: [*scattered(*[1] * 6), *[inf] * 6]})
    assert found[1].changes == {P99: Change.WORSE}
    assert found[1].means[P99] == inf


def test_figures_that_never_change_and_histories_that_are_too_short_have_no_change() -> None:
    assert len(split_history({SERVICE: [0.999] * 20, P50: [7.0] * 20})) == 1
    assert len(split_history({P50: scattered(*[1] * 3, *[9] * (MIN_HISTORY - 4))})) == 1


def test_a_part_of_a_history_has_half_of_the_error_so_all_have_five_per_cent_together() -> None:
    weak = scattered(*[1] * 6, *[1.02] * 6)  # one of 25 orders of the same runs changes as much
    assert len(split_history({P50: weak})) == 2
    assert [stretch.first for stretch in split_history({P50: [*weak, *(3 * time for time in weak)]})] == [0, 12]


def test_the_commit_is_told_in_a_sentence_and_in_a_table() -> None:
    found = split_history({SERVICE: [1.0] * 6 + [0.9] * 6, P50: scattered(*[1] * 6, *[1.25] * 6)})
    text = render_text(runs(12, "aaabbbcccddd"), found)
    assert text.splitlines()[-1] == (
        "Desde el commit cccccccccccc, la disponibilidad del servicio es 10,00\u202fpp peor; el p50 de extremo a "
        "extremo es un 25\u202f% peor."
    )
    assert "run-6               cccccccccccc            6" in text
    assert FORMATS["markdown"](runs(12, "aaabbbcccddd"), found).startswith("## Desde el commit cccccccccccc, ")


def test_the_json_lists_the_runs_and_changes_of_each_stretch() -> None:
    found = split_history({SERVICE: [1.0] * 6 + [0.9] * 6, P50: scattered(*[1] * 12)})
    _, second = json.loads(render_json(runs(12, "aaabbbcccddd"), found))["stretches"]
    assert second["runs"] == [f"run-{number}" for number in range(6, 12)]
    assert second["figures"][0] == {"subject": "service", "rank": None, "mean": pytest.approx(0.9), "change": "worse"}


def test_a_change_within_one_commit_is_not_blamed_on_it() -> None:
    found = split_history({P50: scattered(*[1] * 6, *[0.5] * 6)})
    told = render_text(runs(12, "aaaaabbbbbbb"), found).splitlines()[-1]
    assert told.startswith(
        "Desde la ejecución run-6, que es del mismo commit que la anterior, el p50 de extremo a extremo"
    )
    assert told.endswith("mejor.")


@pytest.mark.parametrize("scatter", [0.0, 0.05])
def test_a_history_of_one_system_hardly_ever_seems_to_change(scatter: float) -> None:
    assert (
        split(np.random.default_rng(5), 60, scatter).found <= 0.1
    )  # at 5 %, seven or more of 60 have a chance of 3.5 %


def test_a_change_in_the_middle_is_found_where_it_is() -> None:
    found = split(np.random.default_rng(5), 30, 0.02, slower=1.2)
    assert found.near >= 0.8
