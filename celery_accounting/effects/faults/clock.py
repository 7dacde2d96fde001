"""Make a skipped wait count for the keys that the proof's request has set in Redis.

A task sets a mark for 60 s, and its retry is due in 180 s. The proof runs the retry at once, so the mark is removed
just before the retry uses it. `celery_accounting.faults` describes the files.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any

from celery_accounting.effects.injection import append_event
from celery_accounting.effects.recorder import RECORDER
from celery_accounting.effects.runs import RUNS, Run
from celery_accounting.faults import ANY_TASK, CLOCK_LOG, ClockEvent, ClockEventKind, read_clock

_TOLERANCE = 2.0  # seconds by which a key's expiry may differ from the recorded one


def note_run_end(run: Run) -> None:
    """Record the keys of a run of the proof's request, and the wait that its retry skips."""
    active = RECORDER.read_fault()
    if not (active and active.covers(run.task)) or RECORDER.read_version() < 3:  # an older suite keeps no clock
        return
    for event in run.expiring_keys:
        append_event(RECORDER.folder / CLOCK_LOG, event)
    if run.skipped_wait:
        skip = ClockEvent(ClockEventKind.SKIPPED, wait=run.skipped_wait, tasks=[run.task])
        append_event(RECORDER.folder / CLOCK_LOG, skip)


def find_overdue_keys(run: Run, parent_id: str) -> None:
    """Give a starting run the keys that would be gone by now, if it or an ancestor had waited."""
    events = read_clock(RECORDER.folder) if RECORDER.read_digests() else []
    early_tasks = {task for event in events for task in event.tasks if task}
    if early_tasks.isdisjoint((run.task, parent_id, ANY_TASK)):
        return
    append_event(RECORDER.folder / CLOCK_LOG, ClockEvent(ClockEventKind.SKIPPED, tasks=[run.task]))  # for its children
    keys: dict[str, ClockEvent] = {}
    for event in events:
        if event.kind is ClockEventKind.SET:
            keys[event.key] = event
        elif event.kind is ClockEventKind.EXPIRED:
            keys.pop(event.key, None)
        else:
            keys = {digest: key._replace(wait=key.wait + event.wait) for digest, key in keys.items()}
    run.overdue_keys = {digest: key for digest, key in keys.items() if key.wait >= key.expiry}


def take_overdue_keys(words: Iterable[Any]) -> list[tuple[Any, ClockEvent]]:
    """Return those of a command's words that are overdue keys of the calling run. Each is returned only once."""
    runs = RUNS.find()
    if len(runs) != 1 or not runs[0].overdue_keys:
        return []
    digests = RECORDER.read_digests()
    pairs = [(word, runs[0].overdue_keys.pop(digests.identify(word), None)) for word in words]
    return [(word, key) for word, key in pairs if key]


def claim_expiry(key: ClockEvent, milliseconds_left: int) -> bool:
    """Record that a key is about to be removed. Return False if it is gone, or someone else has set it since."""
    expected = key.time + key.expiry - time.time()
    if milliseconds_left < 0 or abs(milliseconds_left / 1000 - expected) > _TOLERANCE:
        return False
    append_event(RECORDER.folder / CLOCK_LOG, key._replace(kind=ClockEventKind.EXPIRED))
    return True
