"""Choose the periods that the chart of a fault marks. `reports/timeline_plot.py` lays the chart out."""

from collections.abc import Mapping
from typing import Any

from experimento.faults.runner import FaultRun
from experimento.reports.timeline_plot import build_timelines


def build_timeline(played: FaultRun) -> Mapping[str, Any] | None:
    """Return the chart of a fault's requests over time; None if the fault could not be run, or had no load."""
    if played.run is None or played.result is None or not played.run.records:
        return None
    span = None if played.fault.is_own else (played.result.injected, played.result.undone)
    (timeline,) = build_timelines([(played.run, span)])
    return timeline
