"""Estimate the error rates of the capacity search on simulated systems with known limits.

    python benchmarks/simulate_capacity.py

Takes a minute or two on two cores. The test suite runs the same functions with fewer repetitions.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing import Pool
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from benchmarks.processes import Model, groups_of, independent
from benchmarks.simulate_verdicts import shown
from experimento.capacity.search import LoadProbe, search_capacity
from experimento.cli.capacity_search import count_probe_requests
from experimento.stats.requirements import parse_requirement
from experimento.stats.verdict import Verdict, decide_verdict

LIMITS = 50, 4_000  # each search draws its limit log-uniformly from this range
TARGET = 0.99
SEED = 20_241
SEARCHES = 1_000


@dataclass(frozen=True)
class System:
    """A service that meets its requirements up to a load limit, with sources of noise in single probes."""

    constant: float = 0.0  # share of requests that fail at any load
    fails: Model = independent
    beyond: float = 0.5  # share that fails above the limit
    cold: int = 0  # number of initial probes in which half of the requests fail
    hiccups: float = 0.0  # share of probes in which half of the requests fail, at any load
    leak: float = 0.0  # share of the limit that each probe uses up


SYSTEMS = {
    "nothing fails below the limit": System(),
    "0.1 % fail at any load": System(constant=0.001),
    "0.2 % fail at any load": System(constant=0.002),
    "0.1 % slow, in groups of five": System(constant=0.001, fails=groups_of(5)),
    "the first probe is cold": System(constant=0.001, cold=1),
    "one probe in twenty half fails at any load": System(constant=0.001, hiccups=0.05),
    "just broken above the limit (1.1 % fail)": System(constant=0.001, beyond=0.011),
    "broken above the limit (2 % fail)": System(constant=0.001, beyond=0.02),
    "a leak: each probe takes 1 % of the limit": System(constant=0.001, leak=0.01),
    "a leak: each probe takes 2 % of the limit": System(constant=0.001, leak=0.02),
}


@dataclass(frozen=True)
class Searched:
    """The shares of searches that ended below 90 % of the true limit, ended above it, or reported a moving limit."""

    below: float
    above: float
    moved: float
    probes: float  # on average
    most: int  # no search needed more probes
    width: float  # 90th percentile of the relative gap between the result and the load that failed


def searches(system: System, number: int, rng: np.random.Generator) -> Searched:
    """Run `number` searches. The true limit is the one in effect during the last probe."""
    below = above = moved = 0
    probes = []
    widths = []
    for _ in range(number):
        probe, truth = _planted(system, rng)
        found = search_capacity(probe, start=25, highest=5_000)
        below += (found.proven or 0) < 0.9 * truth() - 1  # a load is a whole number
        above += (found.proven or 0) > truth()
        moved += found.moved_from is not None
        probes.append(len(found.probes))
        widths.append((found.refuted or np.inf) / (found.proven or 1) - 1)
    width = float(np.quantile(widths, 0.9, method="inverted_cdf"))
    return Searched(below / number, above / number, moved / number, float(np.mean(probes)), max(probes), width)


def _planted(system: System, rng: np.random.Generator) -> tuple[Callable[[int], LoadProbe], Callable[[], float]]:
    requests = count_probe_requests([parse_requirement("service>=99%")])
    limit = np.exp(rng.uniform(*np.log(LIMITS)))
    made = 0

    def left() -> float:
        return float(limit * (1 - system.leak) ** max(0, made - 1))

    def probe(load: int) -> LoadProbe:
        nonlocal made
        made += 1
        unlucky = made <= system.cold or rng.random() < system.hiccups
        share = 0.5 if unlucky else system.constant if load <= left() else system.beyond
        verdict, found, _outage = decide_verdict(~system.fails(rng, 1, requests, share)[0], TARGET)
        return LoadProbe(load, verdict is Verdict.MET, decided=(found.ratio or 0) < TARGET)

    return probe, left


def row(name: str) -> str:
    """Return one row of the table."""
    found = searches(SYSTEMS[name], SEARCHES, np.random.default_rng(SEED))
    shares = " | ".join(shown(share, SEARCHES) for share in (found.below, found.above, found.moved))
    return f"| {name} | {shares} | {found.probes:.1f} | {found.most} | {found.width:.0%} |"


def main() -> None:
    """Print the table as Markdown."""
    print("| system | below 90 % of the truth | above it | says that it moves | probes | at most | bracket |")
    print("| --- | --- | --- | --- | --- | --- | --- |")
    with Pool(2) as pool:
        for line in pool.imap(row, SYSTEMS):
            print(line, flush=True)


if __name__ == "__main__":
    main()
