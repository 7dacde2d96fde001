"""Compare two groups of repeated runs. Each run is one observation, so run-to-run noise is accounted for."""

from collections.abc import Iterable, Mapping, Sequence
from math import inf, isfinite, sqrt

import numpy as np

from experimento.comparison.two_runs import RANKS, Change, Figure, extract_columns
from experimento.judgement.measures import Measures
from experimento.runs.latency import END_TO_END, GET, pick_percentile
from experimento.stats.intervals import Floats, Interval

Key = tuple[str, str | None]  # subject and percentile of a figure; the percentile is None for a rate
Figures = Mapping[Key, Sequence[float]]  # each figure's values, one per run that has it

MIN_RUNS = 3  # runs per side: two give too poor an estimate of the variance
POWER = 0.8
_TAIL = ("p99", "p99.9")
# The family-wise error rate of 5 % is split among the primary figures; the others are gated by those.
_BODY_ALPHA = 0.025
_TAIL_ALPHA = 0.01
_SERVICE_ALPHA = 0.01
_REPORTED_ALPHA = 0.005


def compare_runs(before: Sequence[Measures], after: Sequence[Measures]) -> list[Figure]:
    """Compare the per-run figures with Welch's t test (1947), at a family-wise error rate of 5 %.

    The error is split among service availability, reported availability, and the end-to-end p50 and p99 (those of the
    GET in unreconciled runs). Each further end-to-end percentile is tested at the same level, only if the preceding one
    is significant (fixed-sequence test, Maurer 1995). Hop percentiles are tested only if their primary percentile is
    significant, and share its error level.
    """
    runs = [*before, *after]
    common = select_common_figures([collect_figures([run]) for run in runs])
    for unjudged in (collect_figures([run]) for run in runs if run.is_unjudged):  # what it lacks is not infinite
        common = {key: values for key, values in common.items() if key in unjudged}
    primary_stage = get_primary_stage(common)
    other_stages = len({subject for subject, rank in common if rank and subject != primary_stage})
    significant: dict[
        tuple[bool, bool], bool
    ] = {}  # (is tail, is primary rather than latest in sequence) → significant
    requests = min(len(run.intended) for run in (*before, *after))
    figures = []
    for (subject, rank), values in sorted(
        common.items(), key=lambda item: item[0][0] != primary_stage
    ):  # primary stage first
        is_tail = rank in _TAIL
        number = sum(name in _TAIL for name in RANKS) if is_tail else len(RANKS) - len(_TAIL)
        alpha = _TAIL_ALPHA if is_tail else _BODY_ALPHA
        is_testable = True
        if rank is None:
            alpha = _SERVICE_ALPHA if subject == "service" else _REPORTED_ALPHA
        elif subject == primary_stage:
            is_testable = significant.get((is_tail, False), True)
        else:
            alpha = alpha / max(1, other_stages * number)
            is_testable = significant.get((is_tail, True), False)
        values_before = np.array(values[: len(before)])
        values_after = np.array(values[len(before) :])
        least = [
            _compute_sampling_variance(side, requests) if rank is None else 0.0
            for side in (values_before, values_after)
        ]
        interval, detectable = run_welch_test(values_before, values_after, alpha, least)
        change = Change.of(subject, interval)
        if change.is_real and not is_testable:
            change = Change.NONE
        if rank and subject == primary_stage:
            significant.setdefault((is_tail, True), change.is_real)
            significant[is_tail, False] = change.is_real
        means = float(values_before.mean()), float(values_after.mean())
        figures.append(Figure(subject, rank, *means, interval, change, detectable, after[0].request))
    return sorted(figures, key=lambda figure: list(common).index((figure.subject, figure.rank)))


def run_welch_test(
    one: Floats, other: Floats, alpha: float, least: Sequence[float] = (0.0, 0.0)
) -> tuple[Interval, float]:
    """Return the interval for the difference of means, and the difference detectable with probability POWER.

    `least` is a floor on each side's variance, such as the sampling variance of a rate. Both results are infinite if
    any value is infinite, or if the variance is zero, which says nothing about the next run.
    """
    from scipy.special import stdtrit  # noqa: PLC0415

    parts = [
        max(float(side.var(ddof=1)), floor) / len(side) if np.isfinite(side).all() else inf
        for side, floor in zip((one, other), least, strict=True)
    ]
    error = sqrt(sum(parts))
    if not error or not isfinite(error):
        return Interval(-inf, inf), inf
    degrees = sum(parts) ** 2 / sum(part**2 / (len(side) - 1) for part, side in zip(parts, (one, other), strict=True))
    change = float(other.mean() - one.mean())
    critical_value = float(-stdtrit(degrees, alpha / 2))
    return Interval(change - critical_value * error, change + critical_value * error), (
        critical_value + float(stdtrit(degrees, POWER))
    ) * error


def _compute_sampling_variance(shares: Floats, requests: int) -> float:
    """Return the sampling variance of a rate. Laplace smoothing keeps it above zero at 100 %."""
    share = (float(shares.mean()) * requests + 1) / (requests + 2)
    return share * (1 - share) / max(1, requests)


def get_primary_stage(figures: Figures) -> str:
    """Return the primary stage: end to end, or the GET for unreconciled runs."""
    return END_TO_END if any(subject == END_TO_END for subject, _ in figures) else GET


def collect_figures(runs: Iterable[Measures]) -> dict[Key, list[float]]:
    """Return each figure's value in each run that has it."""
    figures: dict[Key, list[float]] = {}
    for run in runs:
        shares, times = extract_columns(run)
        for name, flags in shares.items():
            figures.setdefault((name, None), []).append(float(flags.mean()))
        for stage, values in times.items():
            ordered = np.sort(values)
            for rank, share in RANKS.items():
                figures.setdefault((stage, rank), []).append(float(pick_percentile(ordered, share)))  # type: ignore[arg-type]
    return figures


def select_common_figures(runs: Sequence[Figures]) -> dict[Key, list[float]]:
    """Return the figures that all runs have. A run that served nothing gets infinite latencies."""
    served = [run for run in runs if run.get(("service", None), [0])[0]] or runs
    common = [key for key in served[0] if all(key in run for run in served)]
    keys = [key for key in common if key[1] or all(key in run for run in runs)]
    return {key: [run.get(key, [inf])[0] for run in runs] for key in keys}
