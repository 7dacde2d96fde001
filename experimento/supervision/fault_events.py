"""Allow one fault at a time, and record its start and end.

The events go to the store for the dashboard, and to the event log for run reports.
"""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from comun import files, store
from comun.errors import StoreUnavailable, SuiteError
from comun.i18n.language import _
from comun.store import timeline
from experimento.runs.events import EventKind
from experimento.supervision import rollback
from experimento.supervision.event_log import EventLog, read_events
from experimento.supervision.running import read_supervised

_LOCK = "lock"  # in the folder of the undo records
_held_locks: dict[Path, int] = {}  # this process's descriptors, by the resolved history folder


class FaultInProgress(SuiteError):
    """Raised when another experiment holds the lock of the same system."""


def record_fault_event(broker_url: str, var_dir: Path, fault: str, kind: EventKind) -> None:
    """Record a fault event. Call it before the injection and after the undo: in between, the broker may be down."""
    EventLog(var_dir, _ignore_error).note(kind, fault)
    if not broker_url:
        return  # another system has no dashboard
    side = "begins" if kind is EventKind.INJECTED else "ends"
    with suppress(StoreUnavailable):
        timeline.record_fault(store.connect(broker_url), time.time(), **{side: fault})


def record_start(var_dir: Path, process: str, fault: str) -> None:
    """Record that the undo of a fault, and not the system itself, starts a process again."""
    EventLog(var_dir, _ignore_error).note(EventKind.STARTED, process, detail=fault)


def record_missing_ends(var_dir: Path) -> None:
    """Record the missing end event of each fault that was undone after its experiment was killed."""
    with suppress(OSError):
        fault_events = [
            event
            for event in read_events(var_dir, 0, sys.maxsize)
            if event.kind in (EventKind.INJECTED, EventKind.UNDONE)
        ]
        for fault, kind in {event.name: event.kind for event in fault_events}.items():
            if kind is EventKind.INJECTED and not any((var_dir / rollback.FOLDER).glob(f"undo-{fault}-*")):
                suite = read_supervised(var_dir)
                record_fault_event(suite.store if suite else "", var_dir, fault, EventKind.UNDONE)


def _ignore_error(_text: str) -> None:
    """Ignore event log errors, since the injected fault may be a full disk."""


@contextmanager
def lock_faults(var_dir: Path) -> Iterator[None]:
    """Hold the lock that allows one fault at a time. A second fault would save the first one's changes as the state to
    restore.

    Raises FaultInProgress. The lock ends with the last process that has its descriptor, so none is ever stale.
    """
    folder = var_dir / rollback.FOLDER
    folder.mkdir(files.OWN_DIRECTORY, exist_ok=True)
    if (lock := files.take_lock(folder / _LOCK)) is None:
        raise FaultInProgress(
            _("Otro «faults run», «chaos run» o «diagnose» está inyectando un fallo aquí: espere a que termine.")
        )
    history = var_dir.resolve()
    _held_locks[history] = lock
    try:
        record_missing_ends(var_dir)  # for faults of a killed run that have since been undone
        yield
    finally:
        del _held_locks[history]
        os.close(lock)


def get_held_lock(var_dir: Path) -> int | None:
    """Return the descriptor of a history folder's lock, if this process holds it."""
    return _held_locks.get(var_dir.resolve())
