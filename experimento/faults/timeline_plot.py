"""Lay out the chart of a fault's requests over time, which templates/plots.html draws."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from experimento.faults.runner import FaultRun
from experimento.judgement.masking import list_fault_spans
from experimento.judgement.measures import measure_run
from experimento.judgement.wording import format_setting
from experimento.reports.plots import choose_ticks, scale_to_axis
from experimento.stats.intervals import Flags, Floats

_SLOTS = 120  # most columns
_PER_SLOT = 8  # least mean requests in a column, so that its height shows the rate and not the rounding


def build_timeline(played: FaultRun) -> Mapping[str, Any] | None:
    """Return the axes, the periods of the fault, and each column's served, unavailable and unserved requests."""
    if played.run is None or played.result is None:
        return None
    measures = measure_run(replace(played.run, plan={**played.run.plan, "maintenance": ()}))
    start = int(measures.intended[0])
    span = max(1, int(measures.intended[-1]) - start)
    columns = min(_SLOTS, max(10, len(measures.intended) // _PER_SLOT))
    unavailable = measures.served & measures.answered & ~measures.available
    # Each layer is drawn over the one before it, from the axis up.
    layers = {
        "served": np.ones(len(measures.intended), bool),
        "unavailable": unavailable | ~measures.served,
        "unserved": ~measures.served,
    }
    rates = {name: _compute_rates(measures.intended - start, flags, span, columns) for name, flags in layers.items()}
    if not unavailable.any():
        del rates["unavailable"]
    high = float(rates["served"].max()) or 1.0
    is_repeated = played.run.observations is not None
    spans = (list_fault_spans(played.run) if is_repeated else []) or [(played.result.injected, played.result.undone)]
    return {
        "x": [(scale_to_axis(tick, span / 1e6), format_setting(tick)) for tick in choose_ticks(span / 1e6)],
        "y": [(100 - scale_to_axis(tick, high), format_setting(tick)) for tick in choose_ticks(high, 3)],
        "columns": [
            (
                scale_to_axis(slot, columns),
                [(name, scale_to_axis(float(rate[slot]), high)) for name, rate in rates.items()],
            )
            for slot in range(columns)
        ],
        "column": round(90 / columns, 2),
        "spans": [(scale_to_axis(first - start, span), scale_to_axis(last - start, span)) for first, last in spans],
        "has_unavailable": "unavailable" in rates,
        "seconds": round(span / 1e6),
    }


def _compute_rates(times: NDArray[np.int64], flags: Flags, span: int, columns: int) -> Floats:
    """Return the flagged requests per second in each column. `times` and `span` are microseconds.

    A request is spread over the time until the next one. Whole requests would give a constant rate as 8, 8, 9, 8, 8, 9.
    """
    earlier_requests: Floats = np.cumsum(flags, dtype=float) - flags
    requests_at_borders = np.interp(np.linspace(0, span, columns + 1), times, earlier_requests)
    requests_at_borders[0] = 0  # several may start at the first instant
    return np.diff(requests_at_borders) * columns / (span / 1e6)
