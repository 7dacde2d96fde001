"""Select the requests that an injected fault could have affected. Their served share shows whether it was masked."""

from dataclasses import replace

import numpy as np

from experimento.judgement.measures import Measures
from experimento.runs.events import Kind
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags, Interval, exact
from experimento.stats.verdict import Estimate, estimate

SHORTEST = 5_000_000  # microseconds that a single fault counts as active, even if it is instantaneous
NOTHING = "nothing"  # the name of the baseline, which injects no fault


def fault_spans(run: Run) -> list[tuple[int, int]]:
    """Return the start and end (microseconds) of each period in which a fault was active."""
    if run.observations is not None:
        return [(each["failure"]["start"], each["recovery"]["end"]) for each in run.observations["repetitions"]]
    last = max((record.intended + 1 for record in run.records), default=0)
    spans = []
    for index, event in enumerate(run.events):
        if event.kind is Kind.INJECTED and event.name != NOTHING:
            undone = (later.at for later in run.events[index:] if (later.kind, later.name) == (Kind.UNDONE, event.name))
            spans.append((event.at, max(next(undone, last), event.at + SHORTEST)))
    return spans


def during_faults(run: Run, measures: Measures) -> Flags:
    """Flag the requests that were in progress, or started, while a fault was active."""
    during = np.zeros(len(measures.intended), bool)
    for start, end in fault_spans(run):
        during |= (measures.done >= start) & (measures.intended < end)
    return during


def masked_share(served: Flags, outage: int = 1) -> Estimate:
    """Estimate the share served during the faults.

    The lower bound allows for clustered failures, as for any share. The upper bound does not: an outage that coincides
    with an injected fault is its effect, and no chance event.
    """
    share = estimate(served, outage)
    return replace(share, interval=Interval(share.interval.low, exact(share.good, share.total).high))
