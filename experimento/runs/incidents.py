"""`incidents.json`: the incidents that the suite's monitor recorded during a run. Timestamps are microseconds."""

from collections.abc import Sequence
from pathlib import Path
from typing import NotRequired

from typing_extensions import TypedDict

from experimento.runs import records
from experimento.runs.validation import Integer, Text

INCIDENTS = "incidents.json"


class MonitorIncident(TypedDict):
    """A period in which the monitor considered a target to be down."""

    target: Text
    status: Text  # "unavailable" or "unanswered"
    cause: Text | None  # as `comun.causes.Cause.packed`
    first_failure: Integer
    detected: Integer | None
    recovered: Integer | None  # None: still open at the end of the run
    # Durations as in `comun.incidents.Incident`; older runs lack them.
    unobserved: NotRequired[Integer | None]
    uptime_before: NotRequired[Integer | None]


class _IncidentsFile(TypedDict):
    incidents: list[MonitorIncident]


def write_incidents(run: Path, incidents: Sequence[MonitorIncident]) -> None:
    """Write a run's incidents to its folder. Raises OSError."""
    records.write_document(run / INCIDENTS, {"incidents": list(incidents)})


def read_incidents(run: Path) -> list[MonitorIncident] | None:
    """Return a run's incidents; None if the monitor was not asked or did not answer. Raises UnreadableRun."""
    document = records.read_model(run / INCIDENTS, _IncidentsFile)
    return None if document is None else document["incidents"]
