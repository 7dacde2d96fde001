"""Measure from the journals how long each task was scheduled ahead, waited in a worker, and ran."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass

from celery_accounting.event import ETA, Event
from experimento.journal.tasks import SECOND, parse_time

_ENDS = frozenset(("finished", "retried", "failed", "rejected"))


@dataclass(slots=True)
class Timing:
    """The longest times of one task, in seconds."""

    delay: float = 0.0  # from a publication to its ETA: a countdown or a retry's delay
    wait: float = 0.0  # in a worker, from the receipt or the ETA to the start
    run: float | None = None  # None: no run has ended


def measure_timings(events: Iterable[Event], etas: Mapping[str, float]) -> dict[str, Timing]:
    """Return the times by task name. `etas` has those of the messages that are still scheduled, by task id."""
    timings: dict[str, Timing] = defaultdict(Timing)
    receipts: dict[str, tuple[str, float, float]] = {}  # task id → name, first and last receipt of its next run
    starts: dict[tuple[str, str], float] = {}
    for event in events:
        time = int(event.time) / SECOND
        if event.kind == "received":
            receipts[event.task] = (event.name, receipts.get(event.task, ("", time))[1], time)
        elif event.kind == "started":
            starts[event.task, event.process] = time
            if receipt := receipts.pop(event.task, None):
                timing = timings[event.name]
                eta = _parse_eta(event.detail)
                timing.delay = max(timing.delay, eta - receipt[1])
                timing.wait = max(timing.wait, time - max(eta, receipt[2]))
        elif event.kind in _ENDS and (start := starts.pop((event.task, event.process), None)):
            timings[event.name].run = max(timings[event.name].run or 0.0, time - start)
    for task_id in receipts.keys() & etas.keys():
        name, first, _last = receipts[task_id]
        timings[name].delay = max(timings[name].delay, etas[task_id] - first)
    return dict(timings)


def _parse_eta(detail: str) -> float:
    """Return the ETA in the detail of a `started` line, in epoch seconds; 0 without one."""
    with suppress(ValueError):
        return parse_time(detail.partition(ETA)[2].partition(" ")[0]) if ETA in detail else 0.0
    return 0.0
