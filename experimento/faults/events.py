"""Telling that a fault begins and ends: the panel its store, a run's report the events of VAR_DIR."""

import json
import sys
import time
from contextlib import suppress
from pathlib import Path

from comun import store
from comun.errors import StoreUnavailable
from experimento.runs.events import Kind
from experimento.supervision import rollback
from experimento.supervision.event_log import EventLog, between
from experimento.supervision.running import supervised

KEPT = 1_000  # events in the store, as the monitor keeps


def tell(broker_url: str, var_dir: Path, fault: str, kind: Kind) -> None:
    """Tell that a fault is injected, before it is done, or undone: meanwhile the broker may not answer."""
    EventLog(var_dir, _say_nothing).note(kind, fault)
    if not broker_url:
        return  # another system has no panel of ours
    side = "begins" if kind is Kind.INJECTED else "ends"
    event = {"at": time.time(), "kind": "fault", "text": fault, side: fault}
    with suppress(StoreUnavailable), store.translated():
        pipe = store.connect(broker_url).pipeline()
        pipe.lpush(store.EVENTS, json.dumps(event))
        pipe.ltrim(store.EVENTS, 0, KEPT - 1)
        pipe.execute()


def tell_ends(var_dir: Path) -> None:
    """Tell the end of each fault that is undone and whose experiment was ended before it could say so."""
    with suppress(OSError):
        told = [each for each in between(var_dir, 0, sys.maxsize) if each.kind in (Kind.INJECTED, Kind.UNDONE)]
        for fault, kind in {each.name: each.kind for each in told}.items():
            if kind is Kind.INJECTED and not any((var_dir / rollback.FOLDER).glob(f"undo-{fault}-*")):
                suite = supervised(var_dir)
                tell(suite.store if suite else "", var_dir, fault, Kind.UNDONE)


def _say_nothing(_text: str) -> None:
    """A fault may be a full disk: what cannot be noted then is not said either."""
