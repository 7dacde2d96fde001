"""Count a run's requests by the value that `[request] count_by` read from their responses."""

from collections import Counter
from dataclasses import replace

import numpy as np

from comun.text import clean
from experimento.judgement.masking import list_fault_spans
from experimento.judgement.measures import measure_run
from experimento.judgement.models import Tally, ValueCounts, ValueRow
from experimento.judgement.periods import find_periods
from experimento.runs.records import NoValue, Record
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags

MOST_LISTED = 12  # values; the rest share one row
_MOST_STEPS = 120
_LEAST_PER_STEP = 8  # requests, on average

RowKey = tuple[str | None, NoValue | None]  # a value, or the reason why there is none


def count_values(run: Run) -> ValueCounts | None:
    """Return a row for each value and each reason for lacking one; None for a run without `count_by`.

    Every request is in exactly one row, also those of a maintenance window.
    """
    if not (pointer := run.plan.get("count_by")):
        return None
    run = replace(run, plan={**run.plan, "maintenance": ()})
    measures = measure_run(run)
    periods = find_periods(run, measures)
    start = int(measures.intended[0]) if run.records else 0
    span = max(1, int(measures.intended.max(initial=0)) - start)
    steps = min(_MOST_STEPS, max(1, len(run.records) // _LEAST_PER_STEP))
    step_of_request = np.minimum((measures.intended - start) * steps // span, steps - 1)

    def tally(flags: Flags) -> Tally:
        return {"count": int(flags.sum()), "unserved": int((flags & ~measures.served).sum())}

    def count_by_step(flags: Flags) -> list[int]:
        return [int(number) for number in np.bincount(step_of_request[flags], minlength=steps)]

    rows: list[ValueRow] = []
    for (value, no_value), flags in _group_requests(run.counted).items():
        row: ValueRow = {
            "value": None if value is None else clean(value),
            "no_value": None if no_value is None else no_value.value,
            "whole": tally(flags),
            "steps": count_by_step(flags),
            "unserved_steps": count_by_step(flags & ~measures.served),
        }
        if periods is not None:
            row["periods"] = {name: tally(flags & period) for name, period in periods._asdict().items()}
        rows.append(row)
    faults = [[first, last] for first, last in list_fault_spans(run)]
    return {"pointer": clean(pointer), "start": start, "span": span, "faults": faults, "rows": rows}


def _group_requests(records: list[Record]) -> dict[RowKey, Flags]:
    """Flag the requests of each row: the most frequent values in alphabetical order, and then each `NoValue`."""
    frequencies = Counter(record.value for record in records if record.value is not None)
    listed = {value for value, _count in frequencies.most_common(MOST_LISTED)}
    keys: list[RowKey] = [*((value, None) for value in sorted(listed)), *((None, reason) for reason in NoValue)]
    positions = {key: position for position, key in enumerate(keys)}
    row_of_request = np.array([positions[_choose_row(record, listed)] for record in records], int)
    groups = {key: row_of_request == position for key, position in positions.items()}
    return {key: flags for key, flags in groups.items() if flags.any()}


def _choose_row(record: Record, listed: set[str]) -> RowKey:
    if record.value is not None:
        return (record.value, None) if record.value in listed else (None, NoValue.OTHER)
    if record.no_value is not None:
        return None, record.no_value
    return None, NoValue.NO_RESPONSE if record.code is None else NoValue.UNRECORDED
