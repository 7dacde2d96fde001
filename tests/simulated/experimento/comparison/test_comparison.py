import json
import re
from dataclasses import replace
from fractions import Fraction
from math import ceil, inf, isfinite, sqrt

import numpy as np
import pytest

from benchmarks.simulate_comparison import count_share_changes
from comun.stats.intervals import Interval
from experimento.comparison.repetition import compare_runs
from experimento.comparison.report import FORMATS, render_json, render_text
from experimento.comparison.t_tests import run_arcsine_test
from experimento.comparison.two_runs import (
    Change,
    Figure,
    FigureEstimate,
    bound_difference,
    compare_two_runs,
    estimate_percentiles,
    estimate_share,
    find_undecided,
    get_order_statistics,
)
from experimento.judgement.measures import Measures, measure_run
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import Run
from tests.support.made_run import make_run


def wilson(good: int, total: int, z: float = 1.959964) -> FigureEstimate:
    centre, half = good + z * z / 2, z * sqrt(z * z / 4 + good * (total - good) / total)
    scale = total + z * z
    return FigureEstimate(good / total, Interval((centre - half) / scale, (centre + half) / scale))


def compared(before: Run, after: Run) -> dict[tuple[str, str | None], Figure]:
    return {
        (figure.subject, figure.rank): figure for figure in compare_two_runs(measure_run(before), measure_run(after))
    }


@pytest.mark.parametrize(
    ("one", "other", "low", "high"),
    [  # Newcombe (1998), table II, method 10
        ((56, 70), (48, 80), 0.0524, 0.3339),
        ((9, 10), (3, 10), 0.1705, 0.8090),
        ((10, 10), (0, 10), 0.6075, 1.0),
    ],
)
def test_a_difference_of_shares_has_the_published_interval(
    one: tuple[int, int], other: tuple[int, int], low: float, high: float
) -> None:
    assert bound_difference(wilson(*other), wilson(*one)) == pytest.approx((low, high), abs=5e-5)


@pytest.mark.parametrize(
    ("subject", "interval", "change"),
    [
        ("service", (0.01, 0.02), Change.BETTER),
        ("service", (0.0, 0.02), Change.NONE),
        ("service", (-0.02, 0.0), Change.NONE),
        ("service", (-0.02, -0.01), Change.WORSE),
        ("get", (1.0, 2.0), Change.WORSE),  # of a time less is better
        ("get", (-2.0, -1.0), Change.BETTER),
        ("reported", (0.1, 0.2), Change.SHIFTED),
        ("get", (-inf, inf), Change.UNKNOWN),
        ("get", (-1.0, inf), Change.UNKNOWN),
    ],
)
def test_a_difference_is_a_change_if_its_interval_is_on_one_side_of_zero(
    subject: str, interval: tuple[float, float], change: Change
) -> None:
    assert Change.of(subject, Interval(*interval)) is change


def test_an_end_beyond_the_sample_makes_that_end_of_the_difference_infinite() -> None:
    known, open_ended = FigureEstimate(5, Interval(4, 6)), FigureEstimate(9, Interval(8, inf))
    assert bound_difference(known, open_ended) == (4 - sqrt(2), inf)
    assert bound_difference(open_ended, known) == (-inf, -4 + sqrt(2))


def test_a_percentile_lies_between_two_values_of_the_sample() -> None:
    values = np.random.default_rng(1).permutation(np.arange(1.0, 101.0))
    p50, *_, p99, p999 = estimate_percentiles(values, alpha=0.025)
    assert p50.value == 50
    assert p50.interval == pytest.approx((40, 61), abs=2)  # Conover (1999): ranks 40 and 61 of 100, if independent
    assert p99.interval.high == p999.interval.high == inf  # 0.99 ** 100 > 2.5 %


def test_a_percentile_of_values_that_depend_on_one_another_is_known_less_well() -> None:
    mixed = np.random.default_rng(1).permutation(np.arange(1000.0))
    in_order = np.sort(mixed)
    known, vague = (estimate_percentiles(values, 0.025)[0].interval for values in (mixed, in_order))
    assert vague.high - vague.low > 3 * (known.high - known.low)


def test_two_runs_of_the_same_system_show_no_real_change() -> None:
    figures = compared(make_run(600, seed=1), make_run(600, seed=2))
    assert len(figures) == 37
    assert {figure.change for figure in figures.values()} == {Change.NONE, Change.UNKNOWN}
    assert {rank for (_, rank), figure in figures.items() if figure.change is Change.UNKNOWN} == {"p99", "p99.9"}
    undecided = find_undecided(list(figures.values()))
    assert [(figure.subject, figure.rank) for figure in undecided] == [("get", "p99"), ("end_to_end", "p99")]


@pytest.mark.parametrize("failing", [0, 0.025, 0.12])
def test_calm_runs_with_too_little_data_get_the_load_that_compares_them(failing):
    def conclude(size):
        runs = [make_run(size, seed=seed, fails=lambda number: number * failing % 1 < failing) for seed in (1, 2)]
        plan = {"model": "closed", "threads": 20}
        return json.loads(render_json("a", "b", compare_two_runs(*map(measure_run, runs)), plan=plan))["conclusion"]

    too_short = conclude(100)
    requests_per_thread = int(too_short.rpartition("use --requests ")[2])

    assert too_short.startswith("No se puede decir, por falta de datos: ")
    assert conclude(20 * requests_per_thread).startswith("Ningún cambio demostrado. El mayor cambio observado")


def test_a_pause_that_only_the_p99_shows_is_not_denied():
    calm = measure_run(make_run(400))
    pause = 8e6 * (np.arange(400) // 20 == 10)
    paused = replace(calm, stages=calm.stages | {"end_to_end": calm.stages["end_to_end"] + pause})

    conclusion = render_text("a", "b", compare_two_runs(calm, paused)).splitlines()[-1]

    assert conclusion.startswith("No se puede decir, por falta de datos: ")
    assert re.search(r"sin demostrar: De extremo a extremo, p99 \(sube de \S+\sms a 8,01\ss\)", conclusion)


def test_a_slightly_faster_hop_does_not_hide_a_pause_or_the_advice():
    calm = measure_run(make_run(400))
    pause = 8e6 * (np.arange(400) // 20 == 10)
    changed = {"end_to_end": calm.stages["end_to_end"] + pause, "relayed": calm.stages["relayed"] / 2}

    figures = compare_two_runs(calm, replace(calm, stages=calm.stages | changed))
    conclusion = render_text("a", "b", figures).splitlines()[-1]

    assert conclusion.startswith("No se puede decir, por falta de datos: ")
    assert conclusion.index("p99 (sube de") < conclusion.index("B es más rápido") < conclusion.index("Hacen falta")


def test_of_one_long_outage_it_says_that_the_service_cannot_be_told() -> None:
    """400 requests that fail in a row are one event: the sample is worth too little to claim a change, or none."""
    figures = compared(make_run(1000, seed=1), make_run(1000, seed=2, fails=lambda number: 300 <= number < 700))
    assert figures["service", None].change is Change.UNKNOWN
    assert figures["service", None] in find_undecided(list(figures.values()))
    assert "por falta de datos: Disponibilidad del servicio" in render_text("A", "B", list(figures.values()))


def test_two_single_runs_may_differ_but_neither_is_said_to_be_better_or_worse() -> None:
    normal, slow = make_run(600, seed=1), make_run(600, seed=2, slowness=2, fails=lambda number: number % 20 == 0)
    figures = compared(normal, slow)
    assert figures["service", None].change is Change.SHIFTED
    assert figures["end_to_end", "p50"].change is Change.SHIFTED
    assert figures["relayed", "p90"].change is Change.SHIFTED
    assert figures["end_to_end", "p50"].difference.low > 0
    assert figures["end_to_end", "p99.9"].change is Change.UNKNOWN  # too few requests to tell
    assert not isfinite(figures["end_to_end", "p99.9"].difference.high)
    everything = {*figures.values(), *compared(slow, normal).values()}
    assert {figure.change for figure in everything} == {Change.NONE, Change.SHIFTED, Change.UNKNOWN}


def test_a_request_that_was_never_answered_took_longer_than_any_time() -> None:
    """Its slowest 20 % time out: of those that remain every percentile is lower, and no figure may say so."""
    whole = make_run(1_000, seed=1)
    slowest = sorted(whole.trails.values(), key=lambda trail: (trail.times[-1] or 0) - (trail.times[0] or 0))[-200:]
    late = {id(trail) for trail in slowest}
    cut = Run(
        "cortada",
        [
            record._replace(id=None, done=None, outcome=RequestOutcome.UNKNOWN, code=None)
            if id(whole.trails.get(record.id or "")) in late
            else record
            for record in whole.records
        ],
        whole.trails,
        whole.reconciliation,
    )
    figures = compared(whole, cut)
    assert figures["end_to_end", "p90"].after == inf
    assert figures["end_to_end", "p90"].difference.low == inf
    assert all(figure.difference.high >= 0 for (_, rank), figure in figures.items() if rank)
    assert "∞" in render_text("a", "b", list(figures.values()))


@pytest.mark.parametrize("size", range(100, 1_100, 50))
def test_a_rank_is_computed_with_whole_numbers(size: int) -> None:
    values = np.random.default_rng(1).permutation(np.arange(1.0, size + 1))
    shares = (500, 900, 950, 990, 999)
    expected = [-(-size * share // 1000) for share in shares]
    assert [estimate.value for estimate in estimate_percentiles(values, 0.025)] == expected


@pytest.mark.parametrize(("low", "high", "size", "total"), [(49, 7, 7, 49), (3, 29, 29, 1_000)])
def test_a_rank_of_a_smaller_sample_is_scaled_with_whole_numbers(low: int, high: int, size: int, total: int) -> None:
    found = get_order_statistics(np.arange(1.0, total + 1), size, min(low, size), high)
    assert found.low == ceil(Fraction(min(low, size) * total, size))


def test_dependent_requests_worth_fewer_than_thirty_claim_no_interval() -> None:
    waves = np.repeat(np.random.default_rng(1).standard_normal(10), 100)
    assert estimate_percentiles(waves, 0.025)[0].interval == (-inf, inf)


@pytest.mark.parametrize(("size", "known"), [(49, False), (50, True)])
def test_fifty_independent_requests_are_the_fewest_that_can_be_compared(size: int, *, known: bool) -> None:
    times = np.arange(1.0, size + 1) * np.resize([1, -1], size)  # above and below the median in turn
    assert isfinite(estimate_percentiles(times, 0.025)[0].interval.low) is known
    assert isfinite(estimate_share(np.arange(size) % 10 != 5, 0.025).interval.low) is known


def sides(**changes: float) -> tuple[list[Measures], list[Measures]]:
    """Four runs a side that scatter by 2 %."""
    factors = (1.0, 1.02, 0.98, 1.01)
    return tuple(  # type: ignore[return-value]
        [
            measure_run(make_run(300, seed=10 * side + n, slowness=f * (changes["slower"] if side else 1)))
            for n, f in enumerate(factors)
        ]
        for side in (0, 1)
    )


def test_several_runs_a_side_say_what_is_worse_and_what_they_could_have_seen() -> None:
    figures = {(figure.subject, figure.rank): figure for figure in compare_runs(*sides(slower=1.5))}
    found = figures["end_to_end", "p50"]
    assert found.change is Change.WORSE
    assert found.detectable is not None
    assert 0 < found.detectable < found.after - found.before
    assert figures["relayed", "p50"].change is Change.WORSE  # where the whole way is, its parts are looked at
    assert figures["service", None].change is Change.NONE
    text = render_text("a", "b", list(figures.values()))
    assert "Cambio que se vería cuatro de cada cinco veces" in text
    assert text.splitlines()[-1].startswith("Empeora: ")


@pytest.mark.parametrize("slower", [1.0, 1.5])
def test_a_terminal_leads_with_what_differs_and_counts_the_rest(slower):
    figures = compare_runs(*sides(slower=slower))
    whole, folded = (render_text("a", "b", figures, folds=folds) for folds in (False, True))
    all_signs, signs = (re.findall("^([=✓✕≠?])  ", text, re.MULTILINE) for text in (whole, folded))
    assert signs == [sign for sign in all_signs if sign not in "=?"] + ["=", "="]
    assert f"{all_signs.count('=') - 2} sin cambio demostrado y {all_signs.count('?')} sin datos" in folded
    assert folded.splitlines()[-1] == whole.splitlines()[-1]


def test_a_part_of_the_way_is_not_blamed_where_the_whole_is_as_fast() -> None:
    before, after = sides(slower=1.0)
    other = [replace(run, stages={**run.stages, "relayed": 2 * run.stages["relayed"]}) for run in after]
    assert {figure.change for figure in compare_runs(before, other)} == {Change.NONE}


def test_a_higher_percentile_is_looked_at_only_if_the_one_before_it_changed() -> None:
    def tailed(run: Measures) -> Measures:
        way = run.stages["end_to_end"]
        return replace(run, stages={**run.stages, "end_to_end": np.where(way > np.median(way) * 1.2, 3 * way, way)})

    before, after = sides(slower=1.0)
    figures = {figure.rank: figure.change for figure in compare_runs(before, [tailed(run) for run in after])
               if figure.subject == "end_to_end"}  # fmt: skip
    assert [figures[rank] for rank in ("p50", "p90", "p95")] == [Change.NONE] * 3
    assert figures["p99"] is Change.WORSE  # the tail has an error of its own


def test_an_outage_of_every_run_of_a_side_is_worse_though_neither_side_scatters() -> None:
    good = [measure_run(make_run(300, seed=n)) for n in range(3)]
    down = [measure_run(make_run(300, seed=n, fails=lambda number: number % 10 == 0)) for n in range(3)]
    figures = {(figure.subject, figure.rank): figure for figure in compare_runs(good, down)}
    assert figures["service", None].change is Change.WORSE


def test_several_runs_of_one_system_show_no_change() -> None:
    assert {figure.change for figure in compare_runs(*sides(slower=1.0))} == {Change.NONE}


def test_another_receptor_is_neither_better_nor_worse() -> None:
    figures = compared(make_run(600, seed=1, available=0.9), make_run(600, seed=2, available=0.6))
    assert figures["reported", None].change is Change.SHIFTED
    assert figures["service", None].change is Change.NONE


def test_only_what_both_runs_have_is_compared() -> None:
    whole = make_run(100)
    unreconciled = Run("sin conciliar", whole.records)
    assert {subject for subject, _ in compared(whole, unreconciled)} == {"service", "get"}
    assert compared(whole, Run("vacía", [])) == {}


def test_the_table_says_what_changed_and_by_how_much() -> None:
    slow = make_run(600, seed=2, slowness=2)
    text = render_text("antes", "después", compare_two_runs(measure_run(make_run(600)), measure_run(slow)))
    assert text.startswith("A: antes\nB: después\n")
    assert text.splitlines()[-1].startswith(
        "Difiere más de lo que explica el muestreo: B es más lento en GET /status (p50"
    )
    assert "≠  De extremo a extremo, p50" in text
    assert "[-∞; +∞]" in text


def test_the_comment_for_a_pull_request_folds_what_did_not_change() -> None:
    figures = compare_two_runs(measure_run(make_run(1_500)), measure_run(make_run(1_500, seed=2)))
    text = FORMATS["markdown"]("antes", "después", figures)
    assert text.startswith("## Ningún cambio demostrado\n")
    assert text.count("\n| =") + text.count("\n| ?") == len(figures)
    assert text.index("<details>") < text.index("| = |")


def test_the_json_has_every_figure_and_null_for_infinity() -> None:
    figures = compare_two_runs(measure_run(make_run(1_500)), measure_run(make_run(1_500, seed=2)))
    document = json.loads(render_json("antes", "después", figures), parse_constant=pytest.fail)
    assert [(row["before"], row["after"]) for row in document["figures"]] == [(f.before, f.after) for f in figures]
    assert any(row["high"] is None for row in document["figures"])
    assert document["text"] == render_text("antes", "después", figures)
    assert document["conclusion"] == document["text"].splitlines()[-1]


def test_runs_without_a_common_figure_say_so() -> None:
    assert "no tienen ninguna cifra en común" in render_text("a", "b", [])


def test_each_main_time_without_an_interval_is_undecided_however_little_it_moved() -> None:
    def figure(rank: str, before: float, after: float) -> Figure:
        return Figure("end_to_end", rank, before, after, Interval(-inf, inf), Change.UNKNOWN)

    main = [figure("p50", 28.3, 28.4), figure("p99", 28.3, 2_050.0), figure("p99", 28.3, inf)]
    assert find_undecided([*main, figure("p99.9", 28.3, 2_050.0), figure("p50", inf, inf)]) == main


def test_three_runs_a_side_show_what_a_retry_buys() -> None:
    assert count_share_changes(np.random.default_rng(1), 200, (0.9, 0.999, 0.0, 3)) >= 198


def test_shares_that_vary_beyond_sampling_raise_few_false_alarms() -> None:
    assert count_share_changes(np.random.default_rng(2), 500, (0.9, 0.9, 1.0, 3)) <= 7  # 2.5 are expected


@pytest.mark.parametrize(("before", "after"), [(0.9, 0.999), (0.5, 0.6), (1.0, 0.998), (0.0, 1.0)])
def test_the_interval_of_two_shares_covers_their_true_difference(before: float, after: float) -> None:
    shares = np.random.default_rng(3).binomial(400, [[before], [after]], (300, 2, 3)) / 400
    intervals = [run_arcsine_test(first, second, 0.01, 400)[0] for first, second in shares]
    assert sum(low <= after - before <= high for low, high in intervals) >= 297
