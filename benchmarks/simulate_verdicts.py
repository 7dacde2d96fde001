"""Estimate the error rates of the verdicts with seeded in-memory simulations.

    python benchmarks/simulate_verdicts.py [NAME of a table …]

All tables take about ten minutes on one core. The test suite runs the same functions with fewer repetitions.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from math import sqrt
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from typing import cast

from benchmarks import processes
from benchmarks.processes import Durations, Model, Rows, bursts_of, drifting, independent, outages_of
from comun.stats.intervals import ALPHA, exact
from experimento.comparison.two_runs import RANKS, estimate_percentiles
from experimento.judgement.downtime import find_outages, judge_time
from experimento.judgement.judging import judge_requirements
from experimento.judgement.measures import Measures
from experimento.runs.models import RunPlan
from experimento.runs.run_folder import Run
from experimento.stats.intervals import MIN_EFFECTIVE_SIZE, Flags
from experimento.stats.requirements import parse_requirement
from experimento.stats.sequential import OrderedTest, SequentialTest, make_ordered_test
from experimento.stats.verdict import (
    PLAIN_FAILURE,
    Verdict,
    WideMargin,
    compare_with_target,
    count_requests_needed,
    decide_verdict,
    estimate_rate,
    failures_p_value,
    judge_rate,
    judge_together,
    mark_refuting,
    measure_progress,
)
from experimento.workload.load import ClosedModel
from observatorio.panel.availability import Sample, Share, judge_sample

TARGET = 0.99
SEED = 20_240
_FEWER_RUNS = 2_000
LOAD = ClosedModel(threads=100, requests=10, pause=1.0)  # the defaults of `load`

Cell = str | float | tuple[float, int]  # text, a share, or a share and its number of replications


@dataclass(frozen=True)
class Rates:
    """Shares of experiments that ended in MET and in NOT MET, and the mean share of the requests they used."""

    met: float
    not_met: float
    used: float = 1.0

    @property
    def inconclusive(self) -> float:
        return max(0.0, 1 - self.met - self.not_met)

    @classmethod
    def of(cls, verdicts: Iterable[Verdict], used: float = 1.0) -> Rates:
        found = list(verdicts)
        return cls(found.count(Verdict.MET) / len(found), found.count(Verdict.NOT_MET) / len(found), used)


def fixed(failed: Rows, target: float = TARGET) -> Rates:
    """Judge whole runs, as `experimento report` does."""
    return Rates.of(decide_verdict(~row, target)[0] for row in failed)


def planned(rng: np.random.Generator, model: Model, outage: int, share: float, runs: int) -> Rates:
    """Judge whole runs sized for outages of up to `outage` requests, with room for one such outage."""
    requests = -(-count_requests_needed(outage, TARGET, outage) // 20) * 20  # `drifting` needs a multiple of 20
    batches = (model(rng, 100, requests, share) for _ in range(runs // 100))  # all at once would fill the memory
    return Rates.of(decide_verdict(~row, TARGET, outage=outage)[0] for batch in batches for row in batch)


def together(rng: np.random.Generator, shares: Sequence[float], runs: int) -> tuple[Rates, float]:
    """Judge several requirements at once, each with its own failure rate.

    The second value is the share of runs with any single NOT MET, before correcting for multiple testing.
    """
    verdicts = []
    alone = 0
    for rows in zip(*(independent(rng, runs, 1_000, share) for share in shares), strict=True):
        found = [decide_verdict(~row, TARGET) for row in rows]
        items = [
            {
                "verdict": verdict.value,
                "chance": failures_p_value(failures, TARGET, outage),
                "reason": "",
            }
            for verdict, failures, outage in found
        ]
        alone += any(item["verdict"] == Verdict.NOT_MET for item in items)
        verdicts.append(judge_together(mark_refuting(items)))
    return Rates.of(verdicts), alone / runs


def fixed_unaware(failed: Rows, target: float = TARGET) -> Rates:
    """Judge whole runs by the exact interval alone, as if failures never clustered."""
    total = failed.shape[1]
    return Rates.of(compare_with_target(exact(total - int(row.sum()), total), target) for row in failed)


def student(failed: Rows, target: float = TARGET) -> Rates:
    """Judge by the plain percentage, as most load scripts do."""
    return Rates.of(Verdict.MET if 1 - row.mean() >= target else Verdict.NOT_MET for row in failed)


def sequential(failed: Rows, target: float = TARGET, outage: int = 1) -> Rates:
    """Stop when the sequential test decides, else judge the whole run. `outage` is the declared outage length."""
    verdicts = []
    used = 0
    for row in failed:
        test = SequentialTest(target, outage)
        for number, failure in enumerate(row.tolist(), 1):  # noqa: B007 - used after the loop
            if verdict := test.update(not failure):
                break
        used += number
        verdicts.append(verdict or decide_verdict(~row, target, outage=outage)[0])
    return Rates.of(verdicts, used / failed.size)


def until_decided(failed: Rows, load: ClosedModel = LOAD, target: float = TARGET) -> Rates:
    """Judge runs whose failures hang until the timeout, stopping early as `--until-decided` does."""
    plan = {"sequential": True, "planned": load.planned, **asdict(load)}
    verdicts = []
    used = 0
    for row in failed:
        run = processes.with_durations(load, row)
        made = run.until(_stopped_at(run, make_ordered_test(target, plan)))
        used += len(made.served)
        verdicts.append(_judged(made, plan, target))
    return Rates.of(verdicts, used / failed.size)


def stop_on_plain_failure(failed: Rows, rate: float, target: float = TARGET) -> Rates:
    """Test for a plain failure after every request, as `--until-decided` does, without its betting test."""
    planned = failed.shape[1]
    sizes = np.arange(1, planned + 1)
    progress = np.array([measure_progress(size, planned, size * 1e6 / rate) for size in sizes.tolist()])
    spent = np.cumsum(failed, axis=1) / sizes * progress / (1 - target)
    is_plain = (spent.round(6) >= PLAIN_FAILURE) & (sizes >= MIN_EFFECTIVE_SIZE)
    used = np.where(is_plain.any(axis=1), is_plain.argmax(axis=1) + 1, planned)
    return Rates(0.0, float(is_plain.any(axis=1).mean()), float(used.mean()) / planned)


def as_they_end(failed: Rows, load: ClosedModel = LOAD, target: float = TARGET) -> Rates:
    """Like `until_decided`, but feed the test in completion order: a biased method, shown for comparison."""
    verdicts = []
    used = 0.0
    for row in failed:
        run = processes.with_durations(load, row)
        order = np.argsort(run.ended, kind="stable")
        found = sequential(~run.served[order][None], target)
        verdicts.append(Verdict.MET if found.met else Verdict.NOT_MET if found.not_met else Verdict.INCONCLUSIVE)
        used += found.used
    return Rates.of(verdicts, used / len(failed))


def watched(failed: Rows, judged: Callable[[int, int], str], window: int = 3_600) -> tuple[float, float]:
    """Return the shares of days on which a sliding window, judged every second, ever shows MET and NOT MET.

    A row is a day and a column is a second with one check. `judged(good, total)` returns a window's verdict.
    """
    sums = np.cumsum(np.pad(failed, ((0, 0), (1, 0))), axis=1, dtype=np.int32)
    failures = sums[:, window:] - sums[:, :-window]
    words = np.array([judged(window - bad, window) for bad in range(int(failures.max()) + 1)])[failures]
    return float((words == "met").any(axis=1).mean()), float((words == "not_met").any(axis=1).mean())


def by_panel(good: int, total: int) -> str:
    """Judge an hour as the panel does."""
    return judge_sample(Sample(Share(good, total), busiest=1), TARGET)


def by_interval(good: int, total: int) -> str:
    """Judge an hour with a fixed-sample interval, which is not valid for continuous monitoring."""
    return compare_with_target(exact(good, total), TARGET).value


def repeated(failed: Rows, tries: int, target: float = TARGET) -> float:
    """Return how often a run is eventually MET when it may be tried up to `tries` times."""
    verdicts = [decide_verdict(~row, target)[0] is Verdict.MET for row in failed]
    return float(np.reshape(verdicts, (-1, tries)).any(axis=1).mean())


def settled(failed: Rows, first: int, target: float = TARGET) -> tuple[float, float, int]:
    """Evaluate the advice given after an inconclusive first `first` requests.

    Return the share of such runs that the advised extra requests decide, the mean number advised and the number of such
    runs.
    """
    found = []
    advised = []
    for row in failed:
        judgement = judge_rate(~row[:first], target)
        if judgement.verdict is not Verdict.INCONCLUSIVE or judgement.lone_outage:
            continue
        more = judgement.needed - first if judgement.needed else judgement.more
        if more is None or first + more > len(row):
            found.append(False)
            continue
        advised.append(more)
        found.append(decide_verdict(~row[: first + more], target)[0] is not Verdict.INCONCLUSIVE)
    return float(np.mean(found)), float(np.mean(advised)), len(found)


def by_time(failed: Rows, target: float = TARGET, *, declared: int | None = None) -> Rates:
    """Judge time-based availability at one arrival per second, assuming outages of `declared` seconds if given."""
    seconds = np.arange(failed.shape[1], dtype=np.int64) * 1_000_000
    verdicts = []
    for row in failed:
        worth = len(row) / declared if declared else estimate_rate(~row).worth
        verdicts.append(cast("Verdict", judge_time(find_outages(seconds, ~row), worth, target)["verdict"]))
    return Rates.of(verdicts)


def by_variance(failed: Rows, target: float = TARGET) -> float:
    """Return how often an F interval for the ratio of downtime to uptime gives MET.

    This is the textbook method for exponential times, with degrees of freedom fitted to the observed variance of the
    repair times.
    """
    from scipy.stats import f  # noqa: PLC0415

    met = 0
    for row in failed:
        lasted = find_outages(np.arange(len(row)) * 1_000_000, ~row).lasted / 1e6
        if len(lasted) > 1:
            repairs = 2 * lasted.sum() ** 2 / len(lasted) / max(lasted.var(ddof=1), 1e-9)
            met += row.sum() / (~row).sum() / f.ppf(ALPHA, repairs, 2 * len(lasted)) <= 1 / target - 1
    return met / len(failed)


def coverage(rng: np.random.Generator, runs: int, requests: int, memory: float) -> dict[str, tuple[float, float]]:
    """For each percentile, return how often a 95 % interval exists and how often it covers the true value."""
    from scipy.stats import norm  # noqa: PLC0415

    given = dict.fromkeys(RANKS, 0)
    held = dict.fromkeys(RANKS, 0)
    for row in processes.waves(rng, runs, requests, memory):
        for (rank, share), found in zip(RANKS.items(), estimate_percentiles(row, ALPHA), strict=True):
            low, high = found.interval
            known = bool(np.isfinite([low, high]).all())
            given[rank] += known
            held[rank] += known and low <= norm.ppf(share / 1000) <= high
    return {rank: (given[rank] / runs, held[rank] / given[rank] if given[rank] else 1.0) for rank in RANKS}


def _stopped_at(run: Durations, test: OrderedTest) -> int:
    order = np.argsort(run.ended, kind="stable")
    ended = run.ended[order]
    collected = 0
    for moment in run.looks().tolist():
        until = int(np.searchsorted(ended, moment, side="right"))
        new = order[collected:until]
        collected = until
        if test.update(
            zip(run.intended[new].tolist(), run.served[new].tolist(), strict=True), run.ended_before(moment)
        ):
            return int(moment)
    return int(run.ended.max())


def _judged(run: Durations, plan: Mapping[str, Any], target: float) -> Verdict:
    nothing: Flags = np.zeros_like(run.served)
    measures = Measures(run.intended, run.intended, run.ended, run.served, run.served, nothing, nothing, {})
    (item,) = judge_requirements(
        Run("", [], plan=cast("RunPlan", plan)), measures, None, [parse_requirement(f"service>={target:.10g}")]
    )
    return Verdict(item["verdict"])


def shown(share: float, replications: int) -> str:
    """Write a share with its Monte Carlo standard error, in percentage points."""
    return f"{share:.1%} ± {100 * sqrt(share * (1 - share) / replications):.1f}"


def print_table(title: str, columns: str, rows: Iterable[tuple[Cell, ...]]) -> None:
    """Print a table as Markdown, each row as soon as there is one."""
    print(f"\n### {title}\n\n{columns}\n|{' --- |' * (columns.count('|') - 1)}")
    for row in rows:
        cells = (
            shown(*cell) if isinstance(cell, tuple) else f"{cell:.1%}" if isinstance(cell, float) else cell
            for cell in row
        )
        print(f"| {' | '.join(cells)} |", flush=True)


PROCESSES: dict[str, Model] = {
    "independent": independent,
    "drifting over 20 stretches of time": drifting,
    "bursts of 1.5 on average": bursts_of(1.5),
    "bursts of 2": bursts_of(2),
    "bursts of 3": bursts_of(3),
    "bursts of 5": bursts_of(5),
    "bursts of 10": bursts_of(10),
    "outages: 5 of 10 in a row": processes.scattered_outages,
    "Gilbert-Elliott: 50 % of 50": processes.gilbert_elliott,
    "bursts of 200": bursts_of(200),
    "one block": processes.one_block,
}


def _whole(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for name, model in PROCESSES.items():
        for requests, runs in ((1_000, 10_000), (10_000, 2_000)):
            if requests > 1_000 and model in (drifting, PROCESSES["bursts of 2"], PROCESSES["bursts of 3"]):
                continue
            bad = model(rng, runs, requests, 0.011)
            good = model(rng, runs, requests, 0.001)
            unseen = float((~bad.any(axis=1)).mean())
            healthy = fixed(good)
            (other_rng,) = rng.spawn(1)
            at_limit, best, poor, worst = (
                fixed(model(other_rng, _FEWER_RUNS, requests, share)) for share in (0.01, 0.0001, 0.1, 0.27)
            )
            yield (
                *(name, f"{requests:,}", f"{runs:,}", student(bad).met, (fixed_unaware(bad).met, runs)),
                *((fixed(bad).met, runs), unseen, (healthy.met, runs), (at_limit.not_met, _FEWER_RUNS)),
                *((best.inconclusive, _FEWER_RUNS), (healthy.inconclusive, runs)),
                *((poor.inconclusive, _FEWER_RUNS), (worst.inconclusive, _FEWER_RUNS)),
            )


_LOOSE_TARGETS = (0.98, 0.95, 0.9, 0.75, 0.5)
_SHORT_RUN = 200  # requests
_MARGINS = {
    "2 budgets and a tenth, or 15 points": WideMargin(least=0.1, budgets=2, shortfall=0.15),
    "2 budgets and a fifth, or 25 points": WideMargin(budgets=2),
    "**3 budgets and a fifth, or 25 points**": WideMargin(),
    "3 budgets and a fifth": WideMargin(shortfall=1),
    "5 budgets and a fifth, or 40 points": WideMargin(budgets=5, shortfall=0.4),
}


def _wide(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    models = {"independent": independent, **{f"bursts of {size}": bursts_of(size) for size in (10, 100)}}
    for name, model in models.items():
        for requests in (_SHORT_RUN, 2_000):
            cells = []
            for target in _LOOSE_TARGETS:
                at_limit = fixed(model(rng, _FEWER_RUNS, requests, 1 - target), target)
                healthy = fixed(model(rng, _FEWER_RUNS, requests, (1 - target) / 5), target)
                cells.append(f"{shown(at_limit.not_met, _FEWER_RUNS)} ({healthy.not_met:.1%})")
            yield name, f"{requests:,}", *cells


def _margins(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    model = bursts_of(10)
    failed_shares = {target: model(rng, 20_000, _SHORT_RUN, 1 - target).mean(axis=1) for target in _LOOSE_TARGETS}
    for name, margin in _MARGINS.items():
        cells = []
        for target, shares in failed_shares.items():
            threshold = margin.compute_threshold(target)
            cells.append(f"{np.mean(shares >= threshold):.1%} (from {threshold:.0%})")
        yield name, *cells


def _plain(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for seconds in (1, 10, 60, 300):
        model = bursts_of(20 * seconds)
        runs = 2_000
        limit, bad = (stop_on_plain_failure(model(rng, runs, 12_000, share), rate=20) for share in (0.01, 0.73))
        yield f"{seconds} s", (limit.not_met, runs), (bad.not_met, runs), f"{bad.used * 600:.0f} s"


OUTAGES: dict[str, tuple[Model, int]] = {  # how requests fail, and the outage that is declared
    "independent": (independent, 1),
    **{f"outages of {size}": (outages_of(size, size), size) for size in (2, 5, 20, 100)},
    "outages: 5 of 10 in a row": (processes.scattered_outages, 10),
    "drifting over 20 stretches of time": (drifting, 1),
    "bursts of 5 on average": (bursts_of(5), 10),
    "Gilbert-Elliott: 50 % of 50": (processes.gilbert_elliott, 100),
}


def _outages(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for name, (model, outage) in OUTAGES.items():
        undeclared = fixed(model(rng, 1_000, 1_000, 0.0101))
        wrong, right = (planned(rng, model, outage, share, 1_000) for share in (0.0101, 0.001))
        needed = f"{count_requests_needed(outage, TARGET, outage):,}"
        yield name, (undeclared.met, 1_000), f"{outage}", needed, (wrong.met, 1_000), (right.met, 1_000)


def _several(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    cases = {
        "one, at its limit": [0.01],
        "five, all at their limit": [0.01] * 5,
        "five, one of them at 98.9 %": [0.011, *[0.001] * 4],
        "five, one of them at 97 %": [0.03, *[0.001] * 4],
    }
    for name, shares in cases.items():
        rates, alone = together(rng, shares, 2_000)
        yield name, (rates.met, 2_000), (alone, 2_000), (rates.not_met, 2_000)


def _percentile(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for requests, runs in ((1_000, 1_000), (10_000, 400)):
        for memory in (0.0, 0.5, 0.8, 0.95, 0.99):
            bad, good = (processes.late(memory)(rng, runs, requests, share) for share in (0.011, 0.001))
            unaware = fixed_unaware(bad).met
            met = fixed(bad).met
            yield f"{memory:g}", f"{requests:,}", (unaware, runs), (met, runs), (fixed(good).met, runs)


def _coverage(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for requests, runs in ((100, 300), (1_000, 300), (10_000, 200)):
        for memory in (0.0, 0.5, 0.8, 0.95, 0.99):
            found = coverage(rng, runs, requests, memory)
            cells = ((found[rank][0], (found[rank][1], round(runs * found[rank][0]))) for rank in ("p50", "p90", "p99"))
            shown_cells = ["—" if not number[1] else f"{given:.0%}: {shown(*number)}" for given, number in cells]
            yield f"{memory:g}", f"{requests:,}", *shown_cells


def _scatter(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for scatter in (0.0, 0.2, 0.5, 1.0):
        model = processes.scattering(scatter)
        rates = [fixed(model(rng, 2_000, 1_000, share)) for share in (0.011, 0.001)]
        longer = fixed(model(rng, 200, 100_000, 0.011))
        yield f"{scatter:g}", (rates[0].met, 2_000), (longer.met, 200), (rates[1].met, 2_000)


def _stopping(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for share in (0, 0.001, 0.005, 0.01, 0.011, 0.02, 0.05, 0.1):
        rates = sequential(independent(rng, 1_000, 5_000, share))
        yield f"{1 - share:.2%}", (rates.met, 1_000), (rates.not_met, 1_000), f"{rates.used * 5_000:,.0f}"


def _declared(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for name, (model, outage) in OUTAGES.items():
        runs = 200 if outage < 100 else 40
        undeclared = sequential(model(rng, 200, 1_000, 0.011))
        wrong, right = (sequential(model(rng, runs, 1_000 * outage, share), outage=outage) for share in (0.011, 0.001))
        used = f"{right.used * 1_000 * outage:,.0f}"
        shares = (wrong.met, right.not_met, right.met)
        yield name, (undeclared.met, 200), f"{outage}", *((share, runs) for share in shares), used


def _watching(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for share in (0.0, 0.001, 0.005, 0.01, 0.011, 0.02):
        days = independent(rng, 200, 86_400, share)
        found = (*watched(days, by_interval), *watched(days, by_panel))
        yield f"{1 - share:.2%}", *((rate, 200) for rate in found)


def _durations(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for share in (0.0, 0.001, 0.005, 0.01, 0.0101, 0.011, 0.02, 0.05, 0.1):
        runs = 1 if not share else 100
        failed = independent(rng, runs, LOAD.planned, share)
        before = as_they_end(failed)
        now = until_decided(failed)
        requests = (f"{rates.used * LOAD.planned:.0f}" for rates in (before, now))
        yield f"{1 - share:.2%}", (before.met, runs), (now.met, runs), (now.not_met, runs), *requests


def _repeated(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for share in (0.01, 0.0101, 0.011, 0.015):
        failed = independent(rng, 50_000, 1_000, share)
        yield f"{1 - share:.2%}", *((repeated(failed, tries), 50_000 // tries) for tries in (1, 5, 10))


def _downtime(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for name, repairs in processes.REPAIRS.items():
        model = processes.repaired(repairs, 5)
        runs = 500
        for outages in (3, 10, 30):
            bad, limit, good = (model(rng, runs, 500 * outages, share) for share in (0.011, 0.01, 0.001))
            yield (
                *(name, str(outages), (by_time(bad).met, runs), (by_time(bad, declared=10).met, runs)),
                *((by_variance(bad), runs), (by_time(limit).not_met, runs), (by_time(good).met, runs)),
            )


def _advice(rng: np.random.Generator) -> Iterator[tuple[Cell, ...]]:
    for share in (0.001, 0.003, 0.006, 0.02):
        share_settled, advised, cases = settled(independent(rng, 300, 50_000, share), 300)
        yield f"{1 - share:.2%}", (share_settled, cases), f"{advised:,.0f}"
    for share in (0.05, 0.1):
        share_settled, advised, cases = settled(bursts_of(20)(rng, 300, 200_000, share), 1_000)
        yield f"{1 - share:.2%} in bursts of 20, after 1,000 requests", (share_settled, cases), f"{advised:,.0f}"


Table = tuple[str, str, Callable[[np.random.Generator], Iterator[tuple[Cell, ...]]]]

TABLES: dict[str, Table] = {
    "whole": (
        "Whole runs, requirement 99 %",
        "| failures | requests | runs | plain percentage says MET at 98.9 % | exact interval alone says MET at 98.9 % "
        "| **MET at 98.9 %** | no failure at all at 98.9 % | **MET at 99.9 %** | **NOT MET at 99 %** "
        "| **inconclusive at 99.99 %** | **at 99.9 %** | **at 90 %** | **at 73 %** |",
        _whole,
    ),
    "wide": (
        "NOT MET for a service exactly at a requirement below 99 % (and for one that spends a fifth of its budget)",
        "| failures | requests | 98 % | 95 % | 90 % | 75 % | 50 % |",
        _wide,
    ),
    "margins": (
        "Runs beyond each wide margin, for a service exactly at the requirement: 200 requests, bursts of 10",
        "| margin | 98 % | 95 % | 90 % | 75 % | 50 % |",
        _margins,
    ),
    "plain": (
        "Stopping on a plain failure, ten minutes planned at 20 requests a second",
        "| mean outage | **NOT MET at 99 %** | NOT MET at 27 % | mean length at 27 % |",
        _plain,
    ),
    "outages": (
        "Runs planned for the outages that come, requirement 99 %",
        "| failures | MET at 98.99 %, 1,000 requests, nothing declared | outage declared | requests "
        "| **MET at 98.99 %** | **MET at 99.9 %** |",
        _outages,
    ),
    "several": (
        "Several requirements of 99 % judged at once, 1,000 requests",
        "| requirements | all MET | one of them alone NOT MET | **the whole NOT MET** |",
        _several,
    ),
    "percentile": (
        "A requirement on p99, latencies that remember their past (AR(1))",
        "| memory | requests | exact interval alone says MET, 98.9 % within | **MET, 98.9 % within** "
        "| **MET, 99.9 % within** |",
        _percentile,
    ),
    "coverage": (
        "Intervals of 95 % of a percentile: how often one is given, and how often that holds the truth",
        "| memory | requests | p50 | p90 | p99 |",
        _coverage,
    ),
    "scatter": (
        "Runs whose share of failures scatters by a log-normal factor",
        "| scatter | MET, on average 98.9 %, 1,000 requests | the same, 100,000 requests | MET, on average 99.9 % |",
        _scatter,
    ),
    "stopping": (
        "Stopping early, independent failures, at most 5,000 requests",
        "| true availability | MET | NOT MET | requests |",
        _stopping,
    ),
    "declared": (
        "Stopping early where requests fail in outages, at most 1,000 requests times the declared one",
        "| failures | MET at 98.9 %, nothing declared | outage declared | **MET at 98.9 %** | **NOT MET at 99.9 %** "
        "| **MET at 99.9 %** | requests at 99.9 % |",
        _declared,
    ),
    "watching": (
        "Looking at an hour's window each second of a day, a check a second",
        "| true availability | ever MET by the interval | ever NOT MET by the interval "
        "| **ever MET** | **ever NOT MET** |",
        _watching,
    ),
    "durations": (
        "Stopping early where successes take 20 ms and failures hang for 10 s",
        "| true availability | MET in the order of the ends | **MET** | NOT MET "
        "| requests in the order of the ends | **requests** |",
        _durations,
    ),
    "repeated": (
        "A run of 1,000 requests repeated until it is MET",
        "| true availability | one run | at most 5 | at most 10 |",
        _repeated,
    ),
    "downtime": (
        "The time of open arrivals, outages of 5 s on average",
        "| repairs | outages at 99 % | **MET at 98.9 %** | the same, outages of 10 s declared "
        "| F interval says MET at 98.9 % | NOT MET at 99 % | **MET at 99.9 %** |",
        _downtime,
    ),
    "advice": (
        "Following the advice after 300 requests",
        "| true availability | settled | requests advised, on average |",
        _advice,
    ),
}


def main() -> None:
    """Print the tables that are named, all if none is."""
    for name in sys.argv[1:] or TABLES:
        title, columns, rows = TABLES[name]
        print_table(title, columns, rows(np.random.default_rng([SEED, *name.encode()])))


if __name__ == "__main__":
    main()
