"""Lay out the charts of requests over time, which templates/plots.html draws."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from experimento.judgement.masking import list_fault_spans
from experimento.judgement.measures import Measures, flag_unjudged, measure_run
from experimento.judgement.models import Summary
from experimento.judgement.wording import format_setting
from experimento.reports.plots import choose_ticks, scale_to_axis
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags, Floats

FaultSpan = tuple[int, int]  # when a fault was injected and undone, in microseconds

_SLOTS = 120  # most columns across a page
_PER_SLOT = 8  # least mean requests in a column, so that its height shows the rate and not the rounding


def build_timelines(runs: Sequence[tuple[Run, FaultSpan | None]]) -> list[Mapping[str, Any]]:
    """Return a chart for each run, all on the same axes. A run needs a request, and comes with its fault, if known."""
    whole_runs = [replace(run, plan={**run.plan, "maintenance": ()}) if run.windows else run for run, _fault in runs]
    measured = [measure_run(run) for run in whole_runs]
    span = max(1, *(int(np.ptp(measures.intended)) for measures in measured))
    columns = _count_columns(whole_runs, span)
    layers = [_compute_layers(run, measures, span, columns) for run, measures in zip(whole_runs, measured, strict=True)]
    high = max(float(rates["served"].max()) for rates in layers) or 1.0
    axes = {
        "x": [(scale_to_axis(tick, span / 1e6), format_setting(tick)) for tick in choose_ticks(span / 1e6)],
        "y": [(100 - scale_to_axis(tick, high), format_setting(tick)) for tick in choose_ticks(high, 3)],
        "column": round(90 / columns, 2),
        "seconds": round(span / 1e6),
        "span": span,
    }
    return [
        {
            **axes,
            "columns": _place_columns(rates, high),
            "spans": _place_faults(run, fault, span),
            "has_unavailable": "unavailable" in rates,
            "has_unobserved": "unobserved" in rates,
        }
        for (run, fault), rates in zip(runs, layers, strict=True)
    ]


def place_outages(summary: Summary, picture: Mapping[str, Any]) -> list[tuple[float, float]]:
    """Return where each time without service starts and ends on a timeline's axis."""
    figure = summary.get("time_without_service")
    gaps = figure["gaps"] if figure and "unmeasured" not in figure else []
    started = summary["run"]["started"]
    spans = [
        (gap["start"], summary["run"]["ended"] if gap["duration"] is None else gap["start"] + gap["duration"])
        for gap in gaps
        if gap["duration"] != 0
    ]
    return [
        (scale_to_axis(first - started, picture["span"]), min(100.0, scale_to_axis(last - started, picture["span"])))
        for first, last in spans
    ]


def _count_columns(runs: Sequence[Run], span: int) -> int:
    """Return the number of columns. Users who pause for 1 s send in bursts, which narrower columns show as spikes."""
    requests = max(len(run.records) for run in runs)
    columns = min(_SLOTS // len(runs), requests // _PER_SLOT)
    if pause := max(run.plan.get("pause") or 0 for run in runs):
        columns = min(columns, int(span / 1e6 / pause))
    return max(10, columns)


def _compute_layers(run: Run, measures: Measures, span: int, columns: int) -> dict[str, Floats]:
    """Return each layer's height in each column. A layer is drawn over the one before it, from the axis up."""
    unavailable = measures.served & measures.answered & ~measures.available
    unjudged = flag_unjudged(run, measures) & ~measures.served
    layers = {"served": np.ones(len(measures.intended), bool)}
    if unavailable.any():
        layers["unavailable"] = unavailable | ~measures.served
    layers["unserved"] = ~measures.served
    if unjudged.any():
        layers["unobserved"] = unjudged
    times = measures.intended - measures.intended[0]
    return {name: _compute_rates(times, flags, span, columns) for name, flags in layers.items()}


def _place_columns(rates: Mapping[str, Floats], high: float) -> list[tuple[float, list[tuple[str, float]]]]:
    columns = len(rates["served"])
    return [
        (scale_to_axis(slot, columns), [(name, scale_to_axis(float(rate[slot]), high)) for name, rate in rates.items()])
        for slot in range(columns)
    ]


def _place_faults(run: Run, fault: FaultSpan | None, span: int) -> list[tuple[float, float]]:
    """Return where each injection starts and ends on the axis. Of a repeated fault, `fault` is only the last one."""
    periods = list_fault_spans(run)
    if fault and not (run.is_repeated or run.has_own_faults):
        periods = [fault]
    start = min(record.intended for record in run.records)
    return [(scale_to_axis(first - start, span), scale_to_axis(last - start, span)) for first, last in periods]


def _compute_rates(times: NDArray[np.int64], flags: Flags, span: int, columns: int) -> Floats:
    """Return the flagged requests per second in each column. `times` and `span` are microseconds.

    A request is spread over the time until the next one. Whole requests would give a constant rate as 8, 8, 9, 8, 8, 9.
    """
    earlier_requests: Floats = np.cumsum(flags, dtype=float) - flags
    requests_at_borders = np.interp(np.linspace(0, span, columns + 1), times, earlier_requests)
    requests_at_borders[0] = 0  # several may start at the first instant
    return np.diff(requests_at_borders) * columns / (span / 1e6)
