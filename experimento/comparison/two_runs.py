"""Compare two single runs: find and bound the differences that sampling error does not explain.

Two runs cannot reveal run-to-run noise. `repetition` accounts for it by comparing several runs per side.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from math import inf, isfinite, log, sqrt
from statistics import NormalDist

import numpy as np

from comun.stats.intervals import Interval, exact
from experimento.comparison.tail import ALL_RANKS, USUAL_TAIL, choose_tail_rank, measure_ranks
from experimento.judgement.measures import Measures
from experimento.runs.latency import CLIENT_STAGES, PERCENTILES, pick_percentile
from experimento.stats.intervals import Flags, Floats, binomial_quantile, design_effect, is_clustered

FAMILY_ALPHA = 0.05  # family-wise error rate: probability of any false change between equivalent runs

# Minimum effective sample size for an interval. A small effective size is itself poorly estimated: with a minimum of
# 30, equivalent runs of 1,000 requests with autocorrelation 0.95 and 0.99 differed in 5 % and 8 % of pairs.
LEAST_WORTH = 50
_MAIN_RANKS = ("p50", USUAL_TAIL)
_MARGIN = 2  # of an advised sample, since the next run's requests may depend more on each other

RANKS = {name: share for name, share in PERCENTILES.items() if share < 1000}  # a maximum has no interval
_LOGGED = "measure."  # precedes the name of a `[[measure]]` in a figure's subject
_LOGGED_RANKS = {name: RANKS[name] for name in ("p50", "p95", "p99")}
_YES = ".yes"  # follows that name if its values are a yes or a no


class Change(Enum):
    """The classification of a difference from the first run to the second."""

    NONE = "none"
    BETTER = "better"
    WORSE = "worse"
    SHIFTED = "shifted"  # significant, but between single runs or in a neutral figure (the receptor's answers)
    UNKNOWN = "unknown"  # the effective sample is too small, or the figure is infinite

    @property
    def is_real(self) -> bool:
        """Whether the difference is statistically significant."""
        return self not in (Change.NONE, Change.UNKNOWN)

    @classmethod
    def of(cls, subject: str, interval: Interval) -> Change:
        """Classify the confidence interval of a difference between groups of runs."""
        if interval.low <= 0 <= interval.high:  # an unbounded interval is no evidence of equality
            return cls.NONE if isfinite(interval.low) and isfinite(interval.high) else cls.UNKNOWN
        has_risen = interval.low > 0
        successes = has_risen if subject == "service" or subject.endswith(_YES) else not has_risen
        return cls.SHIFTED if subject == "reported" else cls.BETTER if successes else cls.WORSE


@dataclass(frozen=True, slots=True)
class FigureEstimate:
    """One figure of one run with its interval."""

    value: float
    interval: Interval
    needed: int = 0  # the sample that would bound the interval, if this one is too small


@dataclass(frozen=True, slots=True)
class Figure:
    """One figure in both runs. Rates range from 0 to 1, and times are in microseconds."""

    subject: str  # service, reported or a stage
    rank: str | None  # the percentile, None for a share
    before: float
    after: float
    difference: Interval  # of after minus before; infinite where the sample is too small to say
    change: Change
    detectable: float | None = None  # difference detectable with 80 % power; repeated runs only
    request: str = ""  # name of the request, if the system under test is not the suite
    needed: int = 0  # the sample of each run that would bound the difference; 0 if that is not what it lacks


def compare_two_runs(before: Measures, after: Measures) -> list[Figure]:
    """Compare every figure that both runs have, at a family-wise error rate of FAMILY_ALPHA (Bonferroni)."""
    shares_a, times_a = extract_columns(before)
    shares_b, times_b = extract_columns(after)
    shares = {name: (flags, shares_b[name]) for name, flags in shares_a.items() if name in shares_b}
    times = {stage: (values, times_b[stage]) for stage, values in times_a.items() if stage in times_b}
    ranks = {stage: _choose_ranks(stage, *sides) for stage, sides in times.items()}
    number = len(shares) + sum(map(len, ranks.values()))
    alpha = FAMILY_ALPHA / max(1, number) / 2  # at each end of each interval
    figures = [
        _compare_figure(name, None, estimate_share(first, alpha), estimate_share(second, alpha))
        for name, (first, second) in shares.items()
    ]
    for stage, sides in times.items():
        early, late = (estimate_percentiles(values, alpha, ranks[stage]) for values in sides)
        ranked = zip(ranks[stage], early, late, strict=True)
        figures += [_compare_figure(stage, rank, first, second) for rank, first, second in ranked]
    return [replace(figure, request=after.request) for figure in figures]


def list_usual_ranks(stage: str) -> Mapping[str, int]:
    return _LOGGED_RANKS if get_measure_name(stage) else RANKS


def _choose_ranks(stage: str, before: Floats, after: Floats) -> Mapping[str, int]:
    """Return the percentiles to compare: RANKS, and the one that stands in for an infinite p99."""
    if stage not in CLIENT_STAGES:
        return list_usual_ranks(stage)
    first, second = measure_ranks(before), measure_ranks(after)
    tail_rank = choose_tail_rank({rank: (first[rank], second[rank]) for rank in ALL_RANKS})
    return {rank: share for rank, share in ALL_RANKS.items() if rank in RANKS or rank == tail_rank}


def find_stand_ins(figures: Sequence[Figure]) -> list[Figure]:
    """Return the figures that stand in for an infinite p99 of the request, or from end to end."""
    stand_ins = []
    for stage in CLIENT_STAGES:
        by_rank = {figure.rank: figure for figure in figures if figure.subject == stage and figure.rank}
        tail_rank = choose_tail_rank({rank: (figure.before, figure.after) for rank, figure in by_rank.items()})
        if tail_rank != USUAL_TAIL:
            stand_ins.append(by_rank[tail_rank])
    return stand_ins


def list_main_figures(figures: Sequence[Figure]) -> list[Figure]:
    """Return the shares, and the p50 and p99 of what a client waits for and of each measure, or the p99's stand-in."""
    stand_ins = find_stand_ins(figures)

    def is_main(figure: Figure) -> bool:
        is_hop = figure.subject not in CLIENT_STAGES and not get_measure_name(figure.subject)
        return figure.rank is None or figure in stand_ins or (figure.rank in _MAIN_RANKS and not is_hop)

    return list(filter(is_main, figures))


def find_undecided(figures: Sequence[Figure]) -> list[Figure]:
    """Return the main figures whose change is UNKNOWN.

    A time that is infinite on both sides has a stand-in, and the receptor's answers are neither better nor worse.
    """
    return [
        figure
        for figure in list_main_figures(figures)
        if figure.change is Change.UNKNOWN and figure.subject != "reported" and min(figure.before, figure.after) < inf
    ]


def bound_difference(before: FigureEstimate, after: FigureEstimate) -> Interval:
    """Return the interval of `after` minus `before`, from their separate intervals.

    Uses the square-and-add method: Newcombe (1998, method 10) for rates, and Zou and Donner (2008) in general.
    """
    if not (isfinite(before.value) and isfinite(after.value)):  # infinite estimate: subtract the bounds directly
        return Interval(
            _subtract_bounds(after.interval.low, before.interval.high, -inf),
            _subtract_bounds(after.interval.high, before.interval.low, inf),
        )
    change = after.value - before.value
    down = _add_in_quadrature(after.value - after.interval.low, before.interval.high - before.value)
    up = _add_in_quadrature(after.interval.high - after.value, before.value - before.interval.low)
    return Interval(change - down, change + up)


def estimate_share(succeeded: Flags, alpha: float) -> FigureEstimate:
    """Estimate a rate with exact bounds, using the effective sample size if failures cluster."""
    effect = design_effect(succeeded) if is_clustered(~succeeded) else 1.0
    successes = int(succeeded.sum())
    total = len(succeeded)
    effective_size = total / effect
    interval = (
        exact(successes / effect, effective_size, alpha) if effective_size >= LEAST_WORTH else Interval(-inf, inf)
    )
    return FigureEstimate(successes / total, interval, _size_sample(total, effect, LEAST_WORTH))


def estimate_percentiles(values: Floats, alpha: float, ranks: Mapping[str, int] = RANKS) -> list[FigureEstimate]:
    """Estimate each percentile in `ranks`. `values` must be in time order, to measure their autocorrelation."""
    ordered = np.sort(values)
    shares = np.array(list(ranks.values()))
    estimates = [float(pick_percentile(ordered, share)) for share in ranks.values()]  # type: ignore[arg-type]
    effects = [design_effect(values > value if isfinite(value) else np.isinf(values)) for value in estimates]
    sizes = (len(ordered) / np.array(effects)).astype(int)
    lows, highs = (binomial_quantile(chance, sizes, shares / 1000) for chance in (alpha, 1 - alpha))
    results = []
    for value, effect, share, size, low, high in zip(
        estimates, effects, shares / 1000, sizes.tolist(), lows, highs + 1, strict=True
    ):
        interval = (
            get_order_statistics(ordered, size, int(low), int(high)) if size >= LEAST_WORTH else Interval(-inf, inf)
        )
        least_worth = _count_values_to_bound(share, float(np.isfinite(values).mean()), alpha)
        results.append(FigureEstimate(value, interval, _size_sample(len(values), effect, least_worth)))
    return results


def _count_values_to_bound(share: float, finite_share: float, alpha: float) -> float:
    """Return how many independent values give a percentile an interval, if only `finite_share` of them are finite."""
    # The largest of n values is a bound once the chance that all lie below the percentile, share ** n, is alpha.
    least = max(LEAST_WORTH, log(alpha) / log(max(share, 1 - share)))
    if not share < finite_share < 1:
        return least
    deviations = NormalDist().inv_cdf(1 - alpha)  # the upper bound must also stay clear of the infinite values
    return max(least, share * (1 - share) * (deviations / (finite_share - share)) ** 2)


def _size_sample(total: int, effect: float, least_worth: float) -> int:
    """Return a round number of values that are worth so many independent ones; 0 if `total` already are."""
    if int(total / effect) >= least_worth:
        return 0
    return int(float(f"{_MARGIN * effect * least_worth:.2g}"))


def get_order_statistics(ordered: Floats, size: int, low: int, high: int) -> Interval:
    """Return the order statistics at two ranks, scaled to an effective sample of `size`; infinite if out of range.

    The number of values below the true percentile is binomial for any distribution (Conover 1999, 3.2). Woodruff (1952)
    substitutes the effective sample size for dependent values.
    """
    first = ordered[-(-low * len(ordered) // size) - 1] if low >= 1 else -inf
    last = ordered[-(-high * len(ordered) // size) - 1] if high <= size else inf
    return Interval(float(first), float(last))


def extract_columns(run: Measures) -> tuple[dict[str, Flags], dict[str, Floats]]:
    """Return a run's success flags and latencies by name. An unanswered request has infinite latency."""
    shares = {} if run.is_unjudged else {"service": run.served}
    if not run.request:  # only the suite has a receptor
        shares["reported"] = run.available[run.answered]
    shares |= {f"{_LOGGED}{name}{_YES}": answers for name, answers in run.logged_answers.items()}
    times = {stage: np.where(np.isnan(times), inf, times) for stage, times in run.stages.items()}
    times |= {f"{_LOGGED}{name}": values for name, values in run.logged_times.items()}
    return (
        {name: flags for name, flags in shares.items() if len(flags)},
        {stage: values for stage, values in times.items() if np.isfinite(values).any()},
    )


def get_measure_name(subject: str) -> str:
    """Return the name of the `[[measure]]` that a figure is about; "" if it is about the requests."""
    return subject.removeprefix(_LOGGED).removesuffix(_YES) if subject.startswith(_LOGGED) else ""


def _compare_figure(subject: str, rank: str | None, before: FigureEstimate, after: FigureEstimate) -> Figure:
    interval = bound_difference(before, after)
    change = Change.of(subject, interval)
    if change.is_real:  # single runs cannot rule out run-to-run noise
        change = Change.SHIFTED
    is_finite = isfinite(before.value) and isfinite(after.value)
    needed = max(before.needed, after.needed) if is_finite else 0
    return Figure(subject, rank, before.value, after.value, interval, change, needed=needed)


def _subtract_bounds(first: float, second: float, unknown: float) -> float:
    return unknown if first == second and not isfinite(first) else first - second


def _add_in_quadrature(first: float, second: float) -> float:
    return sqrt(first**2 + second**2) if isfinite(first) and isfinite(second) else inf
