"""Change point detection over a history of runs. Each run is one observation.

A change point is the split that explains the most variance of a figure (likelihood ratio test, Worsley 1979). Its
significance, over all splits and figures at once, comes from permuting the runs (Westfall and Young 1993). Both parts
are then split recursively, as in E-divisive (Matteson and James 2014).
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import compress, pairwise
from statistics import median_high

import numpy as np

from comun.stats.intervals import Interval
from experimento.comparison.repetition import MIN_RUNS, Figures, Key, get_primary_stage, select_stage
from experimento.comparison.tail import ALL_RANKS, USUAL_TAIL, choose_tail_rank
from experimento.comparison.two_runs import FAMILY_ALPHA, Change
from experimento.stats.intervals import Floats

MIN_HISTORY = 8  # runs; with seven, no permutation is rare enough to be significant
_PERMUTATIONS = 999
_SEED = 7
_ROUNDING = 1e-9  # tolerance for floating-point sums taken in another order


@dataclass(frozen=True, slots=True)
class Stretch:
    """Consecutive runs without a change point."""

    first: int  # index of its first run in the history
    size: int
    means: Mapping[Key, float]  # means of the primary figures; harmonic means for latencies
    changes: Mapping[Key, Change]  # changes from the previous stretch
    ranges: Mapping[Key, Interval] = field(default_factory=dict)  # each figure's lowest and highest value


def split_history(figures: Figures) -> list[Stretch]:
    """Split a history wherever a primary figure changed. Each figure needs one value per run, in time order.

    The probability of any false change is at most FAMILY_ALPHA, regardless of the number of true changes.
    """
    keys = _list_primary_keys(figures)
    series = np.array([_invert_latencies(np.array(figures[key]), key) for key in keys])
    change_points = dict(_find_change_points(series, 0, FAMILY_ALPHA))
    result: list[Stretch] = []
    for first, last in pairwise((0, *change_points, series.shape[1])):
        means = {
            key: float(_invert_latencies(row[first:last].mean(), key)) for key, row in zip(keys, series, strict=True)
        }
        changed = compress(keys, change_points.get(first, ()))
        changes = {key: _classify_change(key, means[key] - result[-1].means[key]) for key in changed}
        ranges = {key: Interval(min(figures[key][first:last]), max(figures[key][first:last])) for key in keys}
        result.append(Stretch(first, last - first, means, changes, ranges))
    return result


def _list_primary_keys(figures: Figures) -> list[Key]:
    """Return the shares, the p50, the p99 and, if that is ever infinite, what stands in for it."""
    stage = get_primary_stage(figures)
    values_by_rank = select_stage(figures, stage)
    # One run that half failed leaves only the p45 finite in all runs. So the typical run gets a stand-in too.
    medians_by_rank = {rank: [median_high(values)] for rank, values in values_by_rank.items()}
    ranks = {"p50", USUAL_TAIL, choose_tail_rank(values_by_rank), choose_tail_rank(medians_by_rank)}
    keys: list[Key] = [("service", None), ("reported", None), *((stage, rank) for rank in ALL_RANKS if rank in ranks)]
    return [key for key in keys if key in figures]


def get_latest_changes(found: Sequence[Stretch]) -> dict[Key, Change]:
    """Return the most recent change of each figure that changed."""
    return {key: change for stretch in found for key, change in stretch.changes.items()}


def _invert_latencies(values: Floats, key: Key) -> Floats:
    """Convert latencies to their reciprocals and back, so that an unanswered request is 0 instead of infinity."""
    with np.errstate(divide="ignore"):
        return values if key[1] is None else 1 / values


def _classify_change(key: Key, difference: float) -> Change:
    return Change.of(key[0], Interval(difference, difference))


def _find_change_points(series: Floats, start: int, alpha: float) -> Iterator[tuple[int, list[bool]]]:
    """Yield the index of each change point, with a flag for each figure (row) that changed there.

    Each half is tested at alpha / 2, so the error over all unchanged parts adds up to at most `alpha`.
    """
    runs = series.shape[1]
    if runs < MIN_HISTORY:
        return
    permutations = np.random.default_rng(_SEED).permuted(np.tile(np.arange(runs), (_PERMUTATIONS, 1)), axis=1)
    by_chance = (
        np.max([_compute_explained_variance(row[permutations]).max(axis=1) for row in series], axis=0) + _ROUNDING
    )
    explained = np.concatenate([_compute_explained_variance(row[None]) for row in series])
    best_split = int(explained.max(axis=0).argmax())
    significant = [
        (1 + int((by_chance >= share).sum())) / (1 + _PERMUTATIONS) <= alpha for share in explained[:, best_split]
    ]
    if any(significant):
        split = MIN_RUNS + best_split
        yield from _find_change_points(series[:, :split], start, alpha / 2)
        yield start + split, significant
        yield from _find_change_points(series[:, split:], start + split, alpha / 2)


def _compute_explained_variance(series: Floats) -> Floats:
    """Return the fraction of each row's variance explained by each split with at least MIN_RUNS runs per side."""
    runs = series.shape[1]
    before = np.arange(MIN_RUNS, runs - MIN_RUNS + 1)
    deviations = series - series.mean(axis=1, keepdims=True)
    between_variance = deviations.cumsum(axis=1)[:, before - 1] ** 2 * runs / (before * (runs - before))
    total_variance = np.broadcast_to((deviations**2).sum(axis=1, keepdims=True), between_variance.shape)
    varies = np.ptp(series, axis=1, keepdims=True) > 0
    explained: Floats = np.divide(between_variance, total_variance, out=np.zeros_like(between_variance), where=varies)
    return explained
