"""Search for the highest load at which the requirements are proven.

A single run can be unlucky, so the search uses probabilistic bisection (Horstein 1963; Waeber, Frazier and Henderson
2013). It keeps a posterior distribution of the capacity limit and probes its median next.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property
from math import inf

import numpy as np

from experimento.capacity.queue_growth import QueueTrend
from experimento.limits import MAX_PROBES
from experimento.stats.intervals import Floats

HIGHEST = 100_000  # default maximum load
TOLERANCE = 0.1  # the search ends when the likely upper bound is within this fraction of the lower one
_STEP = 8  # maximum ratio between a probe and the highest load that has passed
_CONFIDENCE = 0.9  # posterior probability required of each end of the likely range
_KEPT = 0.75  # posterior probability at which a load that passed earlier still counts as proven
_GRID_SPACING = 0.025  # relative spacing of the candidate limits
_EDGE = 0.05  # prior probability that the first load fails, and also that the highest load holds
_LEAK = 0.1  # probability that the limit drops by one grid step after each probe
_LIKELIHOODS = {  # outcome → its likelihood at a load within the limit, and at a load above it
    "met": (0.78, 0.01),
    "undecided": (0.15, 0.20),  # about 20 % with failures in bursts of five; 40 % just above the limit
    "failed": (0.07, 0.79),
}


class SearchEnd(StrEnum):
    """The reason why a search finished."""

    BRACKETED = "bracketed"  # the limit is known within TOLERANCE
    HIGHEST = "highest"  # the highest load that was allowed holds
    LOWEST = "lowest"  # even a load of 1 fails
    GENERATOR = "generator"  # the load generator saturated first
    MOVED = "moved"  # the limit dropped during the search, which followed it to a load that holds
    PROBES = "probes"  # the probe budget is used up


@dataclass(frozen=True, slots=True)
class LoadProbe:
    """The result of one run at one load."""

    load: int  # users or requests a second
    met: bool  # the verdict is MET, and no queue grew; inconclusive does not count
    generator_limited: bool = False  # the generator could not deliver the load
    decided: bool = True  # False: inconclusive, and no observed value misses its requirement
    hops: Mapping[str, int] = field(default_factory=dict)  # hop → median microseconds to reach it, for the hops reached
    queue: QueueTrend = field(default_factory=QueueTrend)

    @property
    def outcome(self) -> str:
        """One of "met", "failed" and "undecided"."""
        return "met" if self.met else "failed" if self.decided else "undecided"

    def refutes(self, load: int) -> bool:
        """Return whether this probe failed at `load` or below."""
        return self.outcome == "failed" and self.load <= load


@dataclass(frozen=True)
class Capacity:
    """The state of a search, finished or not, and the conclusions drawn from its probes."""

    probes: tuple[LoadProbe, ...] = ()
    end: SearchEnd | None = None  # None: still running, or interrupted
    highest: int = HIGHEST

    @property
    def proven(self) -> int | None:
        """The highest load that met the requirements and probably still does, or None."""
        met = [probe.load for probe in self.probes if probe.met]
        still_holding = [load for load in met if self.holds(load) >= _KEPT]
        return max([*still_holding, *met[-1:]] if self.probes and self.probes[-1].met else still_holding, default=None)

    @property
    def refuted(self) -> int | None:
        """The lowest load above `proven` that did not meet the requirements, or None."""
        failed = (probe.load for probe in self.probes if not probe.met)
        return min((load for load in failed if load > (self.proven or 0)), default=None)

    @property
    def confirmed(self) -> bool:
        """Whether `proven` or a higher load has passed at least twice, including in the last probe."""
        met = [probe for probe in self.probes if probe.met and probe.load >= (self.proven or 0)]
        return len(met) > 1 and met[-1] is self.probes[-1]

    @property
    def moved_from(self) -> int | None:
        """The highest load that passed before two failures at or below it; None if the limit is stable."""
        moved = (
            probe.load
            for index, probe in enumerate(self.probes)
            if probe.met and sum(later.refutes(probe.load) for later in self.probes[index:]) > 1
        )
        return max((load for load in moved if load > (self.proven or 0)), default=None)

    def holds(self, load: int) -> float:
        """Return the posterior probability that the limit is at least `load`."""
        limits, at_least = self._posterior
        return float(at_least[np.searchsorted(limits, load * (1 - 1e-9))])

    @property
    def likely(self) -> tuple[int, int]:
        """The range of loads that probably contains the limit, widened to include `proven`."""
        low, high = self._credible_range
        return (low, high) if self.proven is None else (min(low, self.proven), max(high, self.proven))

    @property
    def _credible_range(self) -> tuple[int, int]:
        return (self.sure(_CONFIDENCE), self.sure(1 - _CONFIDENCE)) if self.probes else (0, self.highest)

    @property
    def is_narrow(self) -> bool:
        """Whether the likely range is within TOLERANCE."""
        low, high = self._credible_range
        return high <= low * (1 + TOLERANCE)

    def sure(self, chance: float) -> int:
        """Return the highest load that holds with at least this probability; 0 if there is none."""
        limits, at_least = self._posterior
        return int(limits[np.flatnonzero(at_least >= chance)[-1]] + 1e-9)

    @cached_property
    def _posterior(self) -> tuple[Floats, Floats]:
        """The candidate limits and, for each, the probability that the limit is at least that high.

        The prior is log-uniform, apart from the mass reserved for both edges.
        """
        limits = np.array([0.5, *np.geomspace(1, self.highest, 2 + int(np.log(self.highest) / _GRID_SPACING))])
        below_first_load = limits < self.probes[0].load
        chances = np.where(
            below_first_load, _EDGE / below_first_load.sum(), (1 - 2 * _EDGE) / (~below_first_load).sum()
        )
        chances[-1] += _EDGE
        for probe in self.probes:
            holds, fails = _LIKELIHOODS[probe.outcome]
            chances = chances * np.where(limits >= probe.load * (1 - 1e-9), holds, fails)
            lower = np.array([chances[0] + chances[1], *chances[2:], 0])
            chances = (1 - _LEAK) * chances + _LEAK * lower
            chances /= chances.sum()
        return limits, np.minimum(1, chances[::-1].cumsum()[::-1])

    @property
    def generator_limited(self) -> bool:
        """Whether the load generator may have been the bottleneck, so that the true limit may be higher."""
        last = {probe.load: probe for probe in self.probes}  # a repeated load counts by its latest probe
        above = last.get(self.refuted or 0)
        if above and above.queue.is_growing and not above.generator_limited:
            return False
        relevant = [probe for load, probe in last.items() if load >= (self.proven or 0)]
        # Above a load at which the system failed by itself, the generator hides nothing.
        ceiling = min(
            (probe.load for probe in relevant if probe.outcome == "failed" and not probe.generator_limited), default=inf
        )
        return any(probe.generator_limited and probe.load < ceiling for probe in relevant)

    @property
    def is_unknown(self) -> bool:
        """Whether every probe was undecided."""
        return not any(probe.decided for probe in self.probes)

    @property
    def saturated_hop(self) -> str | None:
        """The hop whose median time grew most between the lightest probe and the probe at `refuted`."""
        failed = next((probe for probe in self.probes if probe.load == self.refuted), None)
        if failed is None:
            return None
        lightest = min(self.probes, key=lambda probe: probe.load)
        growth = {hop: time - lightest.hops[hop] for hop, time in failed.hops.items() if hop in lightest.hops}
        hop = max(growth, key=growth.__getitem__, default=None)
        return hop if hop is not None and growth[hop] > 0 else None


def search_capacity(probe: Callable[[int], LoadProbe], *, start: int, highest: int, most: int = MAX_PROBES) -> Capacity:
    """Probe loads until the limit is bracketed and confirmed, or the search ends for another reason in `SearchEnd`."""
    capacity = Capacity(highest=highest)
    load = start
    limited = False
    while load:
        last = probe(load)
        capacity = replace(capacity, probes=(*capacity.probes, last))
        was_limited = limited
        limited = last.met and last.generator_limited
        if was_limited and limited:
            return replace(capacity, end=SearchEnd.GENERATOR)
        if (
            not limited
            and capacity.confirmed
            and (capacity.proven == highest or (capacity.refuted and capacity.is_narrow))
        ):
            end = (
                SearchEnd.HIGHEST
                if capacity.proven == highest
                else SearchEnd.MOVED
                if capacity.moved_from
                else SearchEnd.BRACKETED
            )
            return replace(capacity, end=end)
        if len(capacity.probes) == most:
            return replace(capacity, end=SearchEnd.PROBES)
        if not limited:  # otherwise repeat the load: the machine may have stalled briefly
            load = _choose_next_load(capacity, probes_left=most - len(capacity.probes))
    return replace(capacity, end=SearchEnd.LOWEST)


def _choose_next_load(capacity: Capacity, probes_left: int) -> int:
    """Return the next load: the posterior median, or the best answer once the range is narrow or one probe is left."""
    proven = capacity.proven or 0
    met = [probe.load for probe in capacity.probes if probe.met]
    if probes_left == 1 or (capacity.is_narrow and (capacity.refuted or proven == capacity.highest or not met)):
        return max(proven, capacity.sure(_CONFIDENCE))
    if capacity.is_narrow:
        return capacity.highest
    middle = capacity.sure(0.5)
    if not met:
        return max(1, min(middle, *(probe.load for probe in capacity.probes)))
    return min(middle + (middle == proven), _STEP * max(met), capacity.highest)
