"""Lay out the chart of a fault's requests over time for faults.html. Positions are percentages of the axes."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from experimento.faults.runner import Played
from experimento.judgement.masking import fault_spans
from experimento.judgement.measures import measure
from experimento.judgement.wording import number
from experimento.reports.plots import position, ticks

_SLOTS = 120  # most columns
_PER_SLOT = 8  # least mean requests in a column, so that its height shows the rate and not the rounding


def timeline(played: Played) -> Mapping[str, Any] | None:
    """Return the axes, the periods of the fault, and each column's served, unavailable and unserved requests."""
    if played.run is None or played.result is None:
        return None
    measures = measure(replace(played.run, plan={**played.run.plan, "maintenance": ()}))
    start = int(measures.intended[0])
    span = max(1, int(measures.intended[-1]) - start)
    columns = min(_SLOTS, max(10, len(measures.intended) // _PER_SLOT))
    slots = np.minimum((measures.intended - start) * columns // span, columns - 1)
    unavailable = measures.served & measures.answered & ~measures.available
    # Each layer is drawn over the one before it, from the axis up.
    layers = {
        "served": np.ones(len(slots)),
        "unavailable": unavailable | ~measures.served,
        "unserved": ~measures.served,
    }
    rates = {name: np.bincount(slots, flags, columns) * columns / (span / 1e6) for name, flags in layers.items()}
    if not unavailable.any():
        del rates["unavailable"]
    high = float(rates["served"].max())
    is_repeated = played.run.observations is not None
    spans = (fault_spans(played.run) if is_repeated else []) or [(played.result.injected, played.result.undone)]
    return {
        "x": [(position(tick, span / 1e6), number(tick)) for tick in ticks(span / 1e6)],
        "y": [(100 - position(tick, high), number(tick)) for tick in ticks(high, 3)],
        "columns": [
            (position(slot, columns), [(name, position(float(rate[slot]), high)) for name, rate in rates.items()])
            for slot in range(columns)
        ],
        "column": round(90 / columns, 2),
        "spans": [(position(first - start, span), position(last - start, span)) for first, last in spans],
        "has_unavailable": "unavailable" in rates,
        "seconds": round(span / 1e6),
    }
