"""`logged-values.json`: the values that a system recorded for each `[[measure]]` during a run."""

import json
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Literal, TypedDict

from comun import files
from comun.i18n.language import _
from experimento.runs import records, stored_messages
from experimento.runs.detection import mask_details
from experimento.runs.request_faults import UnreadPeriod
from experimento.runs.validation import Integer, Number, Text

LOGGED_VALUES = "logged-values.json"
MOST_VALUES = 4_000_000  # of one run; their file then stays below `files.STORED_LIMIT`
THOUSAND = 1_000  # `1,250` is so many times greater if its comma groups digits

# Why an entry may not be of the run, or not whole. "history" and "returned" are those of `LineDoubt`.
EntryDoubt = Literal["history", "returned", "buffered", "unfinished", "changed"]


class LoggedMeasure(TypedDict):
    """The entries of one `[[measure]]`, in order of arrival. `start` and `end` are microseconds since the epoch."""

    name: Text
    unit: Text  # as the file has it; "" for a yes or a no
    source: Text  # the key that was read: "log", "command" or "sql"
    source_name: Text  # its path or program, without secrets
    start: Integer
    end: Integer
    at: list[Integer]  # when each entry was read, in milliseconds from `start`
    values: list[Number | None]  # microseconds, or 1 for yes and 0 for no; None if it is unreadable
    ambiguous: list[Integer]  # the positions of the values that may be THOUSAND times greater
    doubtful: dict[EntryDoubt, list[Integer]]  # the positions of the entries that may not count
    held_back: Integer  # values that the system's buffer may still hold
    unreadable_text: Text  # these two quote the first value of their kind
    ambiguous_text: Text
    last_line: Text  # of a source without entries
    problem: Text  # why such a source could not be read
    gaps: list[UnreadPeriod]


class _StoredMeasures(TypedDict):
    measures: list[LoggedMeasure]


def write_logged_values(run: Path, measures: Sequence[LoggedMeasure]) -> None:
    """Write the values to a run folder. Raises OSError."""
    stored = [
        {
            **measure,
            "problem": stored_messages.encode(measure["problem"]),
            "gaps": stored_messages.encode(mask_details(measure["gaps"])),
        }
        for measure in measures
    ]
    files.replace(run / LOGGED_VALUES, json.dumps({"measures": stored}, separators=(",", ":")) + "\n")


def read_logged_values(run: Path) -> dict[str, LoggedMeasure]:
    """Return a run's measures by name. Raises UnreadableRun."""
    stored = records.read_model(run / LOGGED_VALUES, _StoredMeasures)
    measures = stored["measures"] if stored else []
    if any(map(_is_inconsistent, measures)):
        raise records.UnreadableRun(f"{run / LOGGED_VALUES}: " + _("el valor de «{name}» no es válido", name="values"))
    return {measure["name"]: measure for measure in measures}


def _is_inconsistent(measure: LoggedMeasure) -> bool:
    size = len(measure["values"])
    positions = chain(measure["ambiguous"], *measure["doubtful"].values())
    has_stray_position = any(not 0 <= position < size for position in positions)
    return has_stray_position or len(measure["at"]) != size or not 0 <= measure["held_back"] <= size
