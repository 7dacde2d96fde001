"""Decide which figures changed between two groups of repeated runs, such as three before an edit and three after.

`cli/compare.py` reads the runs and calls `compare_runs`. `report.py` and `page.py` then show the figures it returns.
With one run a side, `two_runs.py` does this job instead.

Each run counts as one observation, because runs of the same system differ by themselves. Medians of 50, 51 and 49 ms
against 60, 61 and 59 ms are a change. Medians of 30, 50 and 70 ms against 40, 60 and 80 ms may be chance.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf

import numpy as np

from experimento.comparison.t_tests import run_arcsine_test, run_welch_test
from experimento.comparison.tail import ALL_RANKS, choose_tail_rank, measure_ranks
from experimento.comparison.two_runs import RANKS, Change, Figure, extract_columns, get_measure_name, list_usual_ranks
from experimento.judgement.measures import Measures
from experimento.runs.latency import CLIENT_STAGES, END_TO_END, GET

Key = tuple[str, str | None]  # a figure's subject and percentile: ("GET", "p50"), or ("service", None) for a share
Figures = Mapping[Key, Sequence[float]]  # each figure's values, one per run that has it

MIN_RUNS = 3  # runs per side: two give too poor an estimate of the variance

# A test's alpha is its chance of a false alarm. These four add up to 5 %.
_SHARE_ALPHAS = {"service": 0.01, "reported": 0.005}
_LOGGED_ALPHA = _SHARE_ALPHAS["reported"]  # for all the measures of a system, which has no receptor
_BODY_ALPHA = 0.025  # for the latency of ordinary requests
_TAIL_ALPHA = 0.01  # for that of the slowest ones


@dataclass(frozen=True, slots=True)
class _RankGroup:
    """Percentiles that share an alpha. The first stands by itself, and each other one needs those before it."""

    ranks: tuple[str, ...]
    alpha: float


_Groups = Mapping[str, _RankGroup]  # the group of each percentile


def compare_runs(before: Sequence[Measures], after: Sequence[Measures]) -> list[Figure]:
    """Return each figure with its change. If the system is the same, 19 of 20 comparisons find no change at all."""
    values = _collect_comparable_figures([*before, *after])
    primary_stage = get_primary_stage(values)
    tail_rank = choose_tail_rank(select_stage(values, primary_stage))
    groups = _group_ranks(tail_rank)
    keys = [key for key in values if key[1] in (None, *RANKS) or key == (primary_stage, tail_rank)]
    figures = {key: _test_figure(key, values, groups, before, after) for key in keys}
    return [_dismiss_if_isolated(figure, figures, groups, primary_stage) for figure in figures.values()]


def _group_ranks(tail_rank: str) -> _Groups:
    """Divide the percentiles into the body and the tail, which begins at `tail_rank`.

    They are usually p50, p90, p95 and p99, p99.9. If the p99 is infinite, they may be p50, p90 and p95, p99, p99.9.
    """
    body_ranks = tuple(rank for rank, share in RANKS.items() if share < ALL_RANKS[tail_rank])
    higher_ranks = tuple(rank for rank, share in RANKS.items() if share > ALL_RANKS[tail_rank])
    body = _RankGroup(body_ranks, _BODY_ALPHA)
    tail = _RankGroup((tail_rank, *higher_ranks), _TAIL_ALPHA if body_ranks else _TAIL_ALPHA + _BODY_ALPHA)
    return {rank: group for group in (body, tail) for rank in group.ranks}


def _collect_comparable_figures(runs: Sequence[Measures]) -> Figures:
    """Return the values of the figures that can be compared, in the order of the runs."""
    figures_by_run = [collect_figures([run]) for run in runs]
    common = select_common_figures(figures_by_run)
    for run, own_figures in zip(runs, figures_by_run, strict=True):
        if run.is_unjudged:  # nobody knows how its requests ended, so a missing latency is unknown and not infinite
            common = {key: values for key, values in common.items() if key in own_figures}
    return common


def _test_figure(
    key: Key, values: Figures, groups: _Groups, before: Sequence[Measures], after: Sequence[Measures]
) -> Figure:
    """Test one figure by itself. It has changed if the interval of the difference excludes 0, as [+8; +12] ms does."""
    subject, rank = key
    values_before = np.array(values[key][: len(before)])
    values_after = np.array(values[key][len(before) :])
    alpha = _choose_alpha(key, groups, values)
    if rank is None:
        smallest_sample = min(_count_sample(run, subject) for run in (*before, *after))
        interval, detectable = run_arcsine_test(values_before, values_after, alpha, smallest_sample)
    else:
        interval, detectable = run_welch_test(values_before, values_after, alpha)
    return Figure(
        subject,
        rank,
        before=float(values_before.mean()),
        after=float(values_after.mean()),
        difference=interval,
        change=Change.of(subject, interval),
        detectable=detectable,
        request=after[0].request,
    )


def _count_sample(run: Measures, share: str) -> int:
    """Return what a share is out of. With 400 requests and 350 answers, `service` is of 400 and `reported` of 350."""
    if name := get_measure_name(share):
        return len(run.logged_answers[name])
    return int(run.answered.sum()) if share == "reported" else len(run.intended)


def _choose_alpha(key: Key, groups: _Groups, values: Figures) -> float:
    subject, rank = key
    if get_measure_name(subject):
        return _LOGGED_ALPHA / sum(bool(get_measure_name(other)) for other, _rank in values)
    return _SHARE_ALPHAS[subject] if rank is None else _choose_latency_alpha(subject, groups[rank], values)


def _choose_latency_alpha(stage: str, group: _RankGroup, values: Figures) -> float:
    """Return the alpha of a percentile. The primary stage gets that of its group whole, and the others divide it.

    The end-to-end p99 gets 1 %. Six other stages with two tail percentiles each get a twelfth of that.
    """
    primary_stage = get_primary_stage(values)
    if stage == primary_stage:
        return group.alpha
    stages = {subject for subject, percentile in values if percentile and not get_measure_name(subject)}
    other_stages = stages - {primary_stage}
    return group.alpha / (len(other_stages) * len(group.ranks))


def _dismiss_if_isolated(figure: Figure, figures: Mapping[Key, Figure], groups: _Groups, primary_stage: str) -> Figure:
    """Count a change as none unless its prerequisites changed too. Among 37 figures, one often differs by chance."""
    if not figure.change.is_real:
        return figure
    changed = {key for key, other in figures.items() if other.change.is_real}
    if changed.issuperset(_list_prerequisites(figure, groups, primary_stage)):
        return figure
    return replace(figure, change=Change.NONE)


def _list_prerequisites(figure: Figure, groups: _Groups, primary_stage: str) -> list[Key]:
    """Return the figures that must change for this one to count (fixed-sequence test, Maurer 1995)."""
    if figure.rank is None or get_measure_name(figure.subject):  # a share stands alone, and so does a measure
        return []
    ranks = groups[figure.rank].ranks
    if figure.subject != primary_stage:  # a hop's p95 needs the end-to-end p50, and its p99.9 the end-to-end p99
        return [(primary_stage, ranks[0])]
    lower_ranks = ranks[: ranks.index(figure.rank)]  # the end-to-end p95 needs its own p50 and p90
    return [(primary_stage, rank) for rank in lower_ranks]


def select_stage(figures: Figures, stage: str) -> dict[str, Sequence[float]]:
    """Return the values of one stage by percentile."""
    return {rank: values for (subject, rank), values in figures.items() if subject == stage and rank}


def get_primary_stage(figures: Figures) -> str:
    """Return the stage whose latency matters most: end to end, or the GET if only the client's view is known."""
    return END_TO_END if any(subject == END_TO_END for subject, _ in figures) else GET


def collect_figures(runs: Iterable[Measures]) -> dict[Key, list[float]]:
    """Return each figure's value in each run that has it, such as {("service", None): [0.99, 1.0, 0.98]}.

    The request and the end-to-end time have every percentile that may have to stand in for an infinite p99.
    """
    figures: dict[Key, list[float]] = {}
    for run in runs:
        shares, times = extract_columns(run)
        for name, flags in shares.items():
            figures.setdefault((name, None), []).append(float(flags.mean()))
        for stage, values in times.items():
            percentiles = measure_ranks(values)
            for rank in ALL_RANKS if stage in CLIENT_STAGES else list_usual_ranks(stage):
                figures.setdefault((stage, rank), []).append(percentiles[rank])
    return figures


def select_common_figures(runs: Sequence[Figures]) -> dict[Key, list[float]]:
    """Return the figures that all runs have. A run that served nothing gets infinite latencies."""
    serving_runs = [run for run in runs if any(run.get(("service", None), ()))]
    timed_runs = serving_runs or runs
    common = {}
    for key in timed_runs[0]:
        subject, rank = key
        is_latency = rank and not get_measure_name(subject)
        required_in = timed_runs if is_latency else runs  # a missing latency can stand as infinite, but a share cannot
        if all(key in run for run in required_in):
            common[key] = [run[key][0] if key in run else inf for run in runs]
    return common
