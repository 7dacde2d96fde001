"""`request-faults.json`: which requests met a fault that the system made and logged itself."""

from pathlib import Path
from typing import TypedDict

from experimento.runs import records, stored_messages
from experimento.runs.detection import Obstacle, mask_details
from experimento.runs.validation import Integer, Text

REQUEST_FAULTS = "request-faults.json"


class UnreadPeriod(TypedDict):
    """A period whose faults may be missing. Times are microseconds since the epoch."""

    start: Integer
    end: Integer
    detail: Text  # says why


class RequestFaults(TypedDict):
    """The content of `request-faults.json`. The only whole ids in it are those of the run's requests."""

    fault: Text
    source: Text  # the key of `[[fault]]` that was read: "log", "command" or "sql"
    name: Text  # its path or program, without secrets
    faults: Integer  # all that were new
    has_ids: bool  # both the faults and the requests have one
    by_request: dict[Text, Integer]  # the number of faults, by the id of their request
    maybe_old: list[Text]  # the ids of the requests whose only faults may be from before the run
    foreign: Integer  # faults whose id no request has
    foreign_id: Text  # that of the last one, without secrets
    gaps: list[UnreadPeriod]
    obstacle: Obstacle | None  # why no fault was read


def write_request_faults(run: Path, faults: RequestFaults) -> None:
    """Write the faults to a run folder. Raises OSError."""
    records.write_document(run / REQUEST_FAULTS, stored_messages.encode(mask_details(faults)))


def read_request_faults(run: Path) -> RequestFaults | None:
    """Return a run's faults by request; None if they were not counted. Raises UnreadableRun."""
    faults: RequestFaults | None = records.read_model(run / REQUEST_FAULTS, RequestFaults)
    return faults
