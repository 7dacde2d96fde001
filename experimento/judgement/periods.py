"""Divide a run's requests into those before, during and after its faults. Times are microseconds."""

from collections.abc import Mapping
from typing import NamedTuple

import numpy as np

from experimento.judgement.masking import DEFAULT_HOLD, flag_during_faults, list_fault_spans
from experimento.judgement.measures import Measures
from experimento.runs.events import EventKind
from experimento.runs.latency import END_TO_END
from experimento.runs.models import FaultTimes
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags, Floats


class Periods(NamedTuple):
    """Flags for each request of a run. Every request is in exactly one period."""

    before: Flags
    during: Flags
    after: Flags


def split_by_fault(run: Run, measures: Measures, times: FaultTimes) -> Periods:
    """Return the periods of a fault. If it was repeated, "after" includes the pauses between repetitions.

    A single fault's "during" lasts until its undo, for DEFAULT_HOLD or until its process is back, whichever is longest.
    """
    if run.is_repeated:
        return _split_by_repetitions(run, measures)
    during_end = max(times["undone"], times["injected"] + DEFAULT_HOLD, times["back"] or 0)
    after = measures.intended >= during_end
    before = (_compute_end_times(run, measures, times["ended"]) < times["injected"]) & ~after
    return Periods(before, ~before & ~after, after)


def find_periods(run: Run, measures: Measures) -> Periods | None:
    """Return the periods from what the run itself has stored; None if it had no fault with a known end."""
    if run.has_own_faults:
        return None
    if run.fault_times is not None:
        return split_by_fault(run, measures, run.fault_times)
    injections = [event for event in run.events if event.kind is EventKind.INJECTED]
    if run.detection or len(injections) > 1:
        return _split_by_repetitions(run, measures)
    if not injections:
        return None
    (injection,) = injections
    undos = (event.at for event in run.events if event.kind is EventKind.UNDONE and event.at >= injection.at)
    undone = next(undos, int(measures.intended.max(initial=0)) + 1)
    return split_by_fault(run, measures, {"injected": injection.at, "undone": undone, "back": 0, "ended": {}})


def _split_by_repetitions(run: Run, measures: Measures) -> Periods:
    """Return the periods of several injections. If none took place, every request came before."""
    spans = list_fault_spans(run)
    before = measures.done < (spans[0][0] if spans else np.inf)
    during = flag_during_faults(run, measures)
    return Periods(before, during, ~before & ~during)


def _compute_end_times(run: Run, measures: Measures, ended: Mapping[str, int]) -> Floats:
    """Return when each request ended; infinity for one that was accepted and has no known end.

    A task that was running when its worker was killed never ends: it belongs to the fault, whenever it was accepted.
    """
    known_ends = np.array([ended.get(record.id or "", np.inf) for record in run.counted], float)
    finished = measures.intended + measures.stages[END_TO_END]
    is_open = measures.accepted & ~measures.answered & run.reconciled
    return np.where(is_open, known_ends, np.fmax(finished, measures.done))
