"""Check outage-duration claims and the predictions of `plan` against the real verdict code, by simulation.

    python benchmarks/simulate_time.py [claims | plans]

The test suite runs the same functions with fewer repetitions.
"""

import sys
from collections.abc import Iterator, Mapping
from math import ceil
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from typing import cast

from benchmarks.processes import Durations, Times
from benchmarks.simulate_verdicts import SEED, TARGET, Cell, print_table
from comun.stats.intervals import ALPHA
from experimento.judgement.judging import judge_requirements
from experimento.judgement.measures import Measures
from experimento.judgement.models import RequirementResult
from experimento.runs.models import RunPlan
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags
from experimento.stats.outage import parse_outage
from experimento.stats.planning import make_goal
from experimento.stats.requirements import parse_requirement
from experimento.stats.sequential import make_ordered_test

Load = Mapping[str, Any]  # as in `run.json`
SECOND = 1_000_000
RESPONSE = 20_000  # microseconds of a request that does not hang
_NEVER = 2**62


class Service:
    """A service that is down for a share of the time, in random outages of fixed length. Times are in µs."""

    def __init__(self, rng: np.random.Generator, share: float, length: int, horizon: float) -> None:
        count = int(3 * horizon * share / length) + 30
        begins = np.cumsum(rng.exponential(length * (1 - share) / share, count) + length) - 2 * length
        self._begins = np.concatenate(([-_NEVER], begins)).astype(np.int64)
        self._length = length

    def down_for(self, times: Times) -> Times:
        """Return the remaining outage duration at each time, or 0 where the service is up."""
        latest = self._begins[np.searchsorted(self._begins, times, "right") - 1]
        return np.asarray(np.maximum(0, latest + self._length - times))


def simulate(
    rng: np.random.Generator, load: Load, requests: int, share: float, length: int, *, hang: str = ""
) -> Durations:
    """Make a run. In an outage requests fail at once, or hang until its `end` or until a `timeout` of 10 s."""
    if rate := load.get("rate"):
        span = requests / rate * SECOND
        is_poisson = load.get("arrivals") == "poisson"
        times = (
            np.sort(rng.uniform(0, span, rng.poisson(requests))) if is_poisson else np.arange(requests) * SECOND / rate
        )
        intended = np.rint(times).astype(np.int64)
        return Durations(intended, intended + RESPONSE, Service(rng, share, length, span).down_for(intended) == 0)
    users = load["threads"]
    pause = load["pause"] * SECOND
    rounds = ceil(requests / users)
    service = Service(rng, share, length, rounds * (pause + RESPONSE))
    jitter = 0.0 if load.get("lockstep") else 0.5
    steps = (pause * rng.uniform(1 - jitter, 1 + jitter, (users, rounds))).astype(np.int64) + RESPONSE
    columns = [_one_user(service, np.cumsum(row) - row[0], hang) for row in steps]
    intended, served = (np.concatenate(column) for column in zip(*columns, strict=True))
    order = np.argsort(intended, kind="stable")
    return Durations(intended[order], intended[order] + RESPONSE, served[order])


def _one_user(service: Service, times: Times, hang: str) -> tuple[Times, Flags]:
    """Delay a user's later requests by each one that hangs."""
    start = 0
    while hang and (hit := np.flatnonzero(left := service.down_for(times[start:]))).size:
        start += int(hit[0]) + 1
        times[start:] += 10 * SECOND if hang == "timeout" else left[hit[0]]
    return times, service.down_for(times) == 0


def judged(run: Durations, load: Load, target: float = TARGET) -> RequirementResult:
    """Judge the service share as `load` does; a sequential run ends where its test decides."""
    plan = {"model": "open" if load.get("rate") else "closed", **load}
    if load.get("sequential"):
        test = make_ordered_test(target, plan)
        stopped = test.update(zip(run.intended.tolist(), run.served.tolist(), strict=True), _NEVER)
        run = run.until(int(run.intended[test.judged - 1])) if stopped else run
    nothing = np.zeros_like(run.served)
    measures = Measures(run.intended, run.intended, run.ended, run.served, run.served, nothing, nothing, {})
    return judge_requirements(
        Run("", [], plan=cast("RunPlan", plan)), measures, None, [parse_requirement(f"service>={target:.10g}")]
    )[0]


def claimed(
    rng: np.random.Generator, load: Load, requests: int, share: float, *, length: int, hang: str = "", runs: int
) -> float:
    """Return how often a run is "met, against outages of up to" the true `length` or more."""
    items = (judged(simulate(rng, load, requests, share, length, hang=hang), load) for _ in range(runs))
    return sum(bool((item["groups_time"] or 0) >= length) for item in items) / runs


def promised(rng: np.random.Generator, load: Load, runs: int, hang: str = "") -> tuple[int, float, float]:
    """Return the request count that `plan` advises at a true 99.9 %, and the predicted and observed rates of MET."""
    aim = make_goal(TARGET, ALPHA, load)
    requests = aim.needed(aim.outages_to_expect(0.999, 0.8) or 0)
    length = round((parse_outage(load["outage"]).seconds or 0) * SECOND) if "outage" in load else 1_000
    items = (judged(simulate(rng, load, requests, 0.001, length, hang=hang), load) for _ in range(runs))
    return requests, aim.chance(requests, 0.999), sum(item["verdict"] == "met" for item in items) / runs


USERS = {"threads": 10, "pause": 1.0, "outage": "5s"}
POISSON = {"rate": 10.0, "arrivals": "poisson"}
CLAIMS: dict[str, tuple[Load, int, int, str]] = {  # load, requests, true outage, hang
    "10 users, requests hang until the outage ends": (USERS, 60_000, 5 * SECOND, "end"),
    "the same, `--until-decided`": ({**USERS, "sequential": True}, 60_000, 5 * SECOND, "end"),
    "10 users, requests hang until a timeout of 10 s": (USERS, 60_000, 5 * SECOND, "timeout"),
    "10 users, requests are refused": (USERS, 60_000, 5 * SECOND, ""),
    "100 users in lockstep, outages of 10 ms, none declared": (
        {"threads": 100, "pause": 1.0, "lockstep": True},
        1_000,
        10_000,
        "",
    ),
    "Poisson arrivals, 10/s": ({**POISSON, "outage": "5s"}, 60_000, 5 * SECOND, ""),
}
PLANS: dict[str, tuple[Load, str]] = {
    "`--rate 10/s --outage 5s`": ({"rate": 10.0, "outage": "5s"}, ""),
    "`--rate 10/s --outage 5s --arrivals poisson`": ({**POISSON, "outage": "5s"}, ""),
    "`--rate 1/s --outage 5s --arrivals poisson`": ({**POISSON, "rate": 1.0, "outage": "5s"}, ""),
    "`--rate 10/s --arrivals poisson`": (POISSON, ""),
    "`--threads 10 --outage 5s`": (USERS, ""),
    "the same, requests hang until a timeout of 10 s": (USERS, "timeout"),
    "`--threads 1 --outage 5s`": ({**USERS, "threads": 1}, ""),
}
RUNS = 200


def _claims(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for name, (load, requests, length, hang) in CLAIMS.items():
        runs = RUNS // 2 if load.get("sequential") else RUNS
        shares = (claimed(rng, load, requests, share, length=length, hang=hang, runs=runs) for share in (0.011, 0.001))
        yield name, f"{requests:,}", *((share, runs) for share in shares)


def _plans(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for name, (load, hang) in PLANS.items():
        requests, chance, met = promised(rng, load, RUNS, hang)
        yield name, f"{requests:,}", chance, (met, RUNS)


TABLES = {
    "claims": ("Claims about time", "| load and outages | requests | **claimed at 98.9 %** | at 99.9 % |", _claims),
    "plans": ("Promises of plan at 99.9 %", "| plan | requests | promised | **MET** |", _plans),
}


def main() -> None:
    """Print the tables that are named, all if none is."""
    for name in sys.argv[1:] or TABLES:
        title, columns, rows = TABLES[name]
        print_table(title, columns, rows(np.random.default_rng([SEED, *name.encode()])))


if __name__ == "__main__":
    main()
