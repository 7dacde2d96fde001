"""A history of runs of one system: where it changed, and whether for the better. Pure; the run is the unit.

A change stands at the split that explains most of a figure's variance (the likelihood ratio test of Worsley 1979).
How much a split explains by chance, over all splits and figures at once, is what the same runs show in other orders
(Westfall and Young 1993). Each part is then split again, as E-divisive does (Matteson and James 2014).
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import compress, pairwise

import numpy as np

from experimento.comparison.repetition import LEAST, Figures, Key, leader
from experimento.comparison.two_runs import FAMILY_ALPHA, Change
from experimento.stats.intervals import Floats, Interval

SHORTEST = 8  # runs: of seven no order is rare enough
_ORDERS = 999
_SEED = 7
_ROUNDING = 1e-9  # of what the same runs explain when they are added up in another order


@dataclass(frozen=True, slots=True)
class Stretch:
    """Runs that follow one another without a change."""

    first: int  # its place in the history
    size: int
    means: Mapping[Key, float]  # of the leading figures; of times the harmonic one
    changes: Mapping[Key, Change]  # what changed with the first run


def stretches(figures: Figures) -> list[Stretch]:
    """Split a history, in the order of time, where a leading figure changed; each figure has a value of every run.

    The chance of any false change is FAMILY_ALPHA at most, however many true ones there are.
    """
    stage = leader(figures)
    leading: tuple[Key, ...] = ("service", None), ("reported", None), (stage, "p50"), (stage, "p99")
    keys = [key for key in leading if key in figures]
    series = np.array([_inverse(np.array(figures[key]), key) for key in keys])
    found = dict(_changes(series, 0, FAMILY_ALPHA))
    made: list[Stretch] = []
    for first, last in pairwise((0, *found, series.shape[1])):
        means = {key: float(_inverse(row[first:last].mean(), key)) for key, row in zip(keys, series, strict=True)}
        changed = compress(keys, found.get(first, ()))
        changes = {key: _change(key, means[key] - made[-1].means[key]) for key in changed}
        made.append(Stretch(first, last - first, means, changes))
    return made


def latest(found: Sequence[Stretch]) -> dict[Key, Change]:
    """Return how each figure that changed did so for the last time."""
    return {key: change for stretch in found for key, change in stretch.changes.items()}


def _inverse(values: Floats, key: Key) -> Floats:
    """Turn times into speeds and back, so that a request that was never answered is a 0 and not an infinity."""
    with np.errstate(divide="ignore"):
        return values if key[1] is None else 1 / values


def _change(key: Key, difference: float) -> Change:
    return Change.of(key[0], Interval(difference, difference))


def _changes(series: Floats, start: int, alpha: float) -> Iterator[tuple[int, list[bool]]]:
    """Yield the place of each change, and which figures (rows) it is one of.

    Each part has half of the error of the whole: so it adds up to `alpha` over all parts in which nothing changed.
    """
    runs = series.shape[1]
    if runs < SHORTEST:
        return
    orders = np.random.default_rng(_SEED).permuted(np.tile(np.arange(runs), (_ORDERS, 1)), axis=1)
    by_chance = np.max([_explained(row[orders]).max(axis=1) for row in series], axis=0) + _ROUNDING
    found = np.concatenate([_explained(row[None]) for row in series])
    place = int(found.max(axis=0).argmax())
    real = [(1 + int((by_chance >= share).sum())) / (1 + _ORDERS) <= alpha for share in found[:, place]]
    if any(real):
        split = LEAST + place
        yield from _changes(series[:, :split], start, alpha / 2)
        yield start + split, real
        yield from _changes(series[:, split:], start + split, alpha / 2)


def _explained(series: Floats) -> Floats:
    """Return the share of each row's variance that a change explains, at every split with LEAST runs a side."""
    runs = series.shape[1]
    before = np.arange(LEAST, runs - LEAST + 1)
    apart = series - series.mean(axis=1, keepdims=True)
    between = apart.cumsum(axis=1)[:, before - 1] ** 2 * runs / (before * (runs - before))
    whole = np.broadcast_to((apart**2).sum(axis=1, keepdims=True), between.shape)
    varies = np.ptp(series, axis=1, keepdims=True) > 0
    explained: Floats = np.divide(between, whole, out=np.zeros_like(between), where=varies)
    return explained
