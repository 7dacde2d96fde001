"""The search for the highest load at which the requirements are still proven. Pure: a probe is an argument.

Probabilistic bisection (Horstein 1963; Waeber, Frazier and Henderson 2013): one run alone can be unlucky, so no probe
is believed for certain. What all of them say is kept as the chance of each limit, and the next one asks for the load
that leaves the limit as likely above as below.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property

import numpy as np

from experimento.stats.intervals import Floats

MAX_PROBES = 12
HIGHEST = 100_000  # load that may be asked for
TOLERANCE = 0.1  # a search ends by itself when the limit is hardly farther than this share above the answer
_STEP = 8  # no load is tried that is more than so many times one that held
_SURE = 0.9  # chance with which the answer that is asked for at last holds, and with which more than the limit does not
_KEPT = 0.75  # chance from which on a load that met the requirements is still said to
_GRAIN = 0.025  # by which a possible limit exceeds the one before
_EDGE = 0.05  # chance that not even the first load holds, and that the highest one does
_LEAK = 0.1  # chance that a probe leaves the limit a grain lower
_LIKELY = {  # outcome → how likely it is at a load that holds, and at one that does not
    "met": (0.78, 0.01),
    "undecided": (0.15, 0.20),  # failures in groups of five make one in five so, and a limit just passed four in ten
    "failed": (0.07, 0.79),
}


class End(StrEnum):
    """Why a search came to its end by itself."""

    BRACKETED = "bracketed"  # the limit is enclosed
    HIGHEST = "highest"  # the highest load that was allowed holds
    LOWEST = "lowest"  # not even a load of 1 does
    GENERATOR = "generator"  # it holds all that the generator can put on
    MOVED = "moved"  # it went down after a limit that moves, to a load that holds
    PROBES = "probes"  # there were no more probes


@dataclass(frozen=True, slots=True)
class Probe:
    """What one run at one load showed."""

    load: int  # users or requests a second
    met: bool  # the requirements are proven, not merely not refuted
    generator_limited: bool = False  # the load was not really put on
    decided: bool = True  # False: the run was inconclusive, though what it saw meets them
    hops: Mapping[str, int] = field(default_factory=dict)  # hop → median microseconds to reach it, where one did

    @property
    def outcome(self) -> str:
        """Return what it says of its load, in a word."""
        return "met" if self.met else "failed" if self.decided else "undecided"

    def refutes(self, load: int) -> bool:
        """Tell whether it clearly failed at that load or a lower one."""
        return self.outcome == "failed" and self.load <= load


@dataclass(frozen=True)
class Capacity:
    """What the probes of a search, complete or not, say together."""

    probes: tuple[Probe, ...] = ()
    end: End | None = None  # None: it goes on, or was stopped
    highest: int = HIGHEST

    @property
    def proven(self) -> int | None:
        """The highest load that met the requirements and still does, as far as is known; None: none did."""
        met = [probe.load for probe in self.probes if probe.met]
        still = [load for load in met if self.holds(load) >= _KEPT]
        return max([*still, *met[-1:]] if self.probes and self.probes[-1].met else still, default=None)

    @property
    def refuted(self) -> int | None:
        """The lowest load above that one that did not; None: none was reached."""
        failed = (probe.load for probe in self.probes if not probe.met)
        return min((load for load in failed if load > (self.proven or 0)), default=None)

    @property
    def confirmed(self) -> bool:
        """Tell whether the answer met the requirements when it was asked last, and not for the first time."""
        met = [probe for probe in self.probes if probe.met and probe.load >= (self.proven or 0)]
        return len(met) > 1 and met[-1] is self.probes[-1]

    @property
    def moved_from(self) -> int | None:
        """The highest load that was met before two clear failures at or below it; None: the limit stands."""
        moved = (
            probe.load
            for place, probe in enumerate(self.probes)
            if probe.met and sum(later.refutes(probe.load) for later in self.probes[place:]) > 1
        )
        return max((load for load in moved if load > (self.proven or 0)), default=None)

    def holds(self, load: int) -> float:
        """Return the chance that the limit is this load or a higher one."""
        limits, at_least = self._chances
        return float(at_least[np.searchsorted(limits, load * (1 - 1e-9))])

    @property
    def likely(self) -> tuple[int, int]:
        """The loads between which the limit probably is."""
        return (self.sure(_SURE), self.sure(1 - _SURE)) if self.probes else (0, self.highest)

    @property
    def is_narrow(self) -> bool:
        """Tell whether the limit is known well enough."""
        low, high = self.likely
        return high <= low * (1 + TOLERANCE)

    def sure(self, chance: float) -> int:
        """Return the highest load that holds with such a chance; 0: none does."""
        limits, at_least = self._chances
        return int(limits[np.flatnonzero(at_least >= chance)[-1]] + 1e-9)

    @cached_property
    def _chances(self) -> tuple[Floats, Floats]:
        """Possible limits, all orders of size equally likely at first, and the chance of each or a higher one."""
        limits = np.array([0.5, *np.geomspace(1, self.highest, 2 + int(np.log(self.highest) / _GRAIN))])
        cold = limits < self.probes[0].load
        chances = np.where(cold, _EDGE / cold.sum(), (1 - 2 * _EDGE) / (~cold).sum())
        chances[-1] += _EDGE
        for probe in self.probes:
            holds, fails = _LIKELY[probe.outcome]
            chances = chances * np.where(limits >= probe.load * (1 - 1e-9), holds, fails)
            lower = np.array([chances[0] + chances[1], *chances[2:], 0])
            chances = (1 - _LEAK) * chances + _LEAK * lower
            chances /= chances.sum()
        return limits, np.minimum(1, chances[::-1].cumsum()[::-1])

    @property
    def generator_limited(self) -> bool:
        """Tell whether the generator, not the system, may have set the limit: the true one can be higher."""
        last = {probe.load: probe for probe in self.probes}  # a load that was asked again counts as it was then
        return any(probe.generator_limited for load, probe in last.items() if load >= (self.proven or 0))

    @property
    def is_unknown(self) -> bool:
        """Tell whether no probe could be judged at all."""
        return not any(probe.decided for probe in self.probes)

    @property
    def saturated_hop(self) -> str | None:
        """Name the hop whose median time grew most from the lightest load tried to the first that failed."""
        failed = next((probe for probe in self.probes if probe.load == self.refuted), None)
        if failed is None:
            return None
        lightest = min(self.probes, key=lambda probe: probe.load)
        growth = {hop: time - lightest.hops[hop] for hop, time in failed.hops.items() if hop in lightest.hops}
        hop = max(growth, key=growth.__getitem__, default=None)
        return hop if hop is not None and growth[hop] > 0 else None


def search(probe: Callable[[int], Probe], *, start: int, highest: int, most: int = MAX_PROBES) -> Capacity:
    """Ask where the limit may be until it is known well enough and the answer confirmed, or no probe is left."""
    found, load, limited = Capacity(highest=highest), start, False
    while load:
        last = probe(load)
        found = replace(found, probes=(*found.probes, last))
        was_limited, limited = limited, last.met and last.generator_limited
        if was_limited and limited:
            return replace(found, end=End.GENERATOR)
        if not limited and found.confirmed and (found.proven == highest or (found.refuted and found.is_narrow)):
            end = End.HIGHEST if found.proven == highest else End.MOVED if found.moved_from else End.BRACKETED
            return replace(found, end=end)
        if len(found.probes) == most:
            return replace(found, end=End.PROBES)
        if not limited:  # else the machine may have stood still for a moment: the same is asked again
            load = _next(found, left=most - len(found.probes))
    return replace(found, end=End.LOWEST)


def _next(found: Capacity, left: int) -> int:
    """Return the load to ask: the answer if the limit is known or this is the last probe, else where it may be."""
    proven, met = found.proven or 0, [probe.load for probe in found.probes if probe.met]
    if left == 1 or (found.is_narrow and (found.refuted or proven == found.highest or not met)):
        return max(proven, found.sure(_SURE))
    if found.is_narrow:
        return found.highest
    middle = found.sure(0.5)
    if not met:
        return max(1, min(middle, *(probe.load for probe in found.probes)))
    return min(middle + (middle == proven), _STEP * max(met), found.highest)
