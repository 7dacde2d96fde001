"""Compute the latency percentiles and the time series of a run's summary, for its tables and charts."""

from collections.abc import Mapping
from typing import cast

import numpy as np
from numpy.typing import NDArray

from comun.stats.intervals import lower_bounds, upper_bounds
from experimento.judgement.measures import Measures, flag_untimed
from experimento.judgement.models import Latency, Timeline
from experimento.runs.latency import CLIENT_STAGES, END_TO_END, GET, PERCENTILES, compute_percentiles, pick_percentile
from experimento.runs.run_folder import Run
from experimento.stats.intervals import MIN_EFFECTIVE_SIZE, Flags, Floats

_STEPS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 30, 60, 300, 600, 1800, 3600)  # possible timeline steps, in seconds
_POINTS = 200  # maximum timeline points
_RANKS_OVER_TIME = ("p50", "p99")
_NEVER = 2**62  # microseconds: longer than any request can take


def summarize_latencies(run: Run, measures: Measures) -> dict[str, Latency]:
    """Return the percentiles of each stage: the GET, each hop, and end to end."""
    has_hop_times = run.reconciled and run.has_end_times
    latencies = {}
    for stage, times in measures.stages.items():
        is_known = stage == GET or has_hop_times  # the client times the GET itself
        latencies[stage] = _summarize_latency(times[~flag_untimed(measures, stage)], is_known)
    return latencies


def summarize_served_latencies(measures: Measures, latencies: Mapping[str, Latency]) -> dict[str, dict[str, int]]:
    """Return the served requests' percentiles of the GET and end to end, wherever `latencies` has an infinite p99."""
    served_latencies = {}
    for stage in CLIENT_STAGES:
        is_infinite = "p99" in latencies[stage] and latencies[stage]["p99"] is None
        if is_infinite and (percentiles := compute_served_percentiles(measures, stage)):
            served_latencies[stage] = percentiles
    return served_latencies


def compute_served_percentiles(measures: Measures, stage: str) -> dict[str, int]:
    """Return a stage's percentiles over the served requests only; an empty dict if none of them was timed.

    Show them, but never judge them: they improve when the slowest requests fail.
    """
    times = measures.stages[stage][measures.served]
    return compute_percentiles(times[~np.isnan(times)].astype(np.int64).tolist())


def _summarize_latency(values: Floats, known: bool) -> Latency:
    """Return percentiles over all intended requests. Unanswered ones count as infinitely slow, shown as None."""
    if not known or not len(values):
        return {"count": 0, "unanswered": None}
    missing = int(np.isnan(values).sum())
    by_rank = compute_percentiles(np.nan_to_num(values, nan=_NEVER).astype(np.int64).tolist())
    ranks = {rank: None if value == _NEVER else value for rank, value in by_rank.items()}
    return cast("Latency", {"count": len(values) - missing, "unanswered": missing / len(values), **ranks})


def build_timeline(measures: Measures, effect: float) -> Timeline:
    """Count intended and served requests per step, with the cumulative served share and its interval.

    `effect` is the design effect of the whole run, so the last interval equals the verdict's (approximately, if an
    outage is declared).
    """
    if not len(measures.intended):
        return Timeline(start=0, step=_STEPS[0], total=[], good=[], ratio=[], low=[], high=[], latency={})
    start = int(measures.intended[0])
    span = (int(measures.intended[-1]) - start) / 1e6
    step = next((step for step in _STEPS if span / step < _POINTS), max(_STEPS[-1], (span + 1) / _POINTS))
    slot = (measures.intended - start) // round(step * 1e6)
    total = np.bincount(slot)
    good = np.bincount(slot, measures.served).astype(int)
    cumulative_total = np.cumsum(total)
    served = np.cumsum(good)
    known = cumulative_total / effect >= MIN_EFFECTIVE_SIZE
    low = np.where(known, lower_bounds(served / effect, cumulative_total / effect), 0.0)
    high = np.where(known, upper_bounds(served / effect, cumulative_total / effect), 1.0)
    latency = {
        stage: _compute_step_percentiles(measures.stages[stage], slot, flag_untimed(measures, stage))
        for stage in (GET, END_TO_END)
    }
    timeline: Timeline = {
        "start": start,
        "step": step,
        "total": total.tolist(),
        "good": good.tolist(),
        "ratio": (served / cumulative_total).tolist(),
        "low": low.tolist(),
        "high": high.tolist(),
        "latency": latency,
    }
    if (unavailable := measures.served & measures.answered & ~measures.available).any():
        timeline["unavailable"] = np.bincount(slot, unavailable).astype(int).tolist()
    return timeline


def _compute_step_percentiles(values: Floats, slot: NDArray[np.int64], excluded: Flags) -> dict[str, list[int | None]]:
    """Return percentiles per step: None for an empty step or a percentile that falls on an unanswered request."""
    if np.isnan(values).all():
        return {}
    borders = np.searchsorted(slot[~excluded], np.arange(1, slot[-1] + 1))
    steps = np.split(np.nan_to_num(values[~excluded], nan=_NEVER), borders)
    ordered = [np.sort(step) for step in steps]
    return {rank: [_pick_percentile(step, PERCENTILES[rank]) for step in ordered] for rank in _RANKS_OVER_TIME}


def _pick_percentile(ordered: Floats, thousandths: int) -> int | None:
    value = pick_percentile(ordered, thousandths) if len(ordered) else _NEVER  # type: ignore[arg-type]
    return int(value) if value < _NEVER else None
