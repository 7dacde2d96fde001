"""Record the start and end of a fault: in the store for the dashboard, and in the event log for run reports."""

import json
import sys
import time
from contextlib import suppress
from pathlib import Path

from comun import store
from comun.errors import StoreUnavailable
from experimento.runs.events import EventKind
from experimento.supervision import rollback
from experimento.supervision.event_log import EventLog, read_events
from experimento.supervision.running import read_supervised

MAX_EVENTS = 1_000  # events kept in the store; the same limit as the monitor's


def record_fault_event(broker_url: str, var_dir: Path, fault: str, kind: EventKind) -> None:
    """Record a fault event. Call it before the injection and after the undo: in between, the broker may be down."""
    EventLog(var_dir, _ignore_error).note(kind, fault)
    if not broker_url:
        return  # another system has no dashboard
    side = "begins" if kind is EventKind.INJECTED else "ends"
    event = {"at": time.time(), "kind": "fault", "text": fault, side: fault}
    with suppress(StoreUnavailable), store.translate_errors():
        pipe = store.connect(broker_url).pipeline()
        pipe.lpush(store.EVENTS, json.dumps(event))
        pipe.ltrim(store.EVENTS, 0, MAX_EVENTS - 1)
        pipe.execute()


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
