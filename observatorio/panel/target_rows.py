"""Convert the targets' states into the JSON of the target list."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from comun.causes import Obstacle
from comun.i18n.language import current
from comun.store.monitoring import list_notices
from observatorio.panel import responses
from observatorio.panel.availability import Share
from observatorio.watch.incidents import Incident
from observatorio.watch.targets.roster import WatchedTarget
from observatorio.watch.targets.state import TargetState

PANEL_TARGETS = 50  # targets in the panel's state
PANEL_INCIDENTS = 20


class Entry(NamedTuple):
    """A target with its current state."""

    target: WatchedTarget
    state: TargetState


class Overview(NamedTuple):
    """The panel's part of the target list and of the incidents. `shares` is the availability of each of `shown`."""

    entries: Sequence[Entry] = ()
    shown: Sequence[Entry] = ()
    shares: Sequence[Share] = ()
    incidents: Sequence[Incident] = ()
    refusal: Mapping[str, str] = {}  # the errors in an edit of the targets file, by language
    versions: Mapping[str, str] = {}  # of the processes' targets, if they differ


def sort_by_urgency(entries: Iterable[Entry]) -> list[Entry]:
    """Return the targets that are down, then those that are failing, then the rest, each in the given order."""
    return sorted(entries, key=lambda entry: (entry.state.label != "down", not entry.state.failing))


def list_open_incidents(entries: Iterable[Entry]) -> list[Incident]:
    return [state.incident for _target, state in entries if state.incident and state.incident.is_open]


def count_states(entries: Sequence[Entry], now: float) -> responses.TargetCounts:
    """Count the targets by state. A stale target also counts under its last state."""
    by_state = Counter(entry.state.label for entry in entries)
    stale = sum(target.is_stale(state, now) for target, state in entries)
    up, down, unknown = (by_state[name] for name in responses.TARGET_STATES)
    return {"total": len(entries), "up": up, "down": down, "unknown": unknown, "stale": stale}


def build_row(entry: Entry, share: Share, now: float) -> responses.TargetRow:
    """Return a target as JSON. `share` is its availability over the last 24 hours."""
    target, state = entry
    row: responses.TargetRow = {
        "name": target.name,
        "default": target.is_default,
        "kind": target.kind,
        "address": target.address,
        "interval": target.interval,
        "period": target.period,
        "cron": target.cron,
        "maintenance_until": target.maintenance_until,
        "state": state.label,
        "since": None if state.label == "unknown" else state.since / 1e6,
        "checked": state.checked / 1e6 or None,
        "stale": target.is_stale(state, now),
        "failing": state.failing,
        "threshold": target.thresholds.failures,
        "cause": state.cause.as_json() if state.cause else None,
        "failed": state.failed / 1e6 or None,
        "latency_ms": None if state.latency is None else state.latency / 1e3,
        "availability": share.ratio,
        "recent": state.outcomes,
        "incident": state.incident.as_json() if state.incident else None,
    }
    if state.queue_length is not None and state.queue_wait is not None:
        row["queue"] = {"length": state.queue_length, "wait_ms": state.queue_wait / 1e3}
        if obstacle := next((known for known in Obstacle if known == state.queue_obstacle), None):
            row["queue"]["no_probe"] = {"code": obstacle.name.lower(), "text": obstacle.describe()}
    if state.queue_obstacle == Obstacle.PARTLY_READ:
        row["partly_read"] = True
    return row


def build_rows(entries: Sequence[Entry], shares: Sequence[Share], now: float) -> list[responses.TargetRow]:
    return [build_row(entry, share, now) for entry, share in zip(entries, shares, strict=True)]


def _is_idle_simulation(entry: Entry) -> bool:
    return entry.target.is_simulated and not entry.target.interval and entry.state.status is None


def build_summary(overview: Overview, now: float) -> responses.TargetSummary:
    """Return the `targets` and `incidents` of the panel's state."""
    has_idle_default = len(overview.entries) > 1 and _is_idle_simulation(overview.entries[-1])
    fresh = Counter(state.label for target, state in overview.entries if not target.is_stale(state, now))
    return {
        "targets": {
            **count_states(overview.entries, now),
            "fresh": {"up": fresh["up"], "down": fresh["down"], "unknown": fresh["unknown"]},
            "items": build_rows(overview.shown, overview.shares, now),
            "idle_default": has_idle_default,
            "notices": list_notices(overview.refusal.get(current(), ""), overview.versions),
        },
        "incidents": {
            "open": len(list_open_incidents(overview.entries)),
            "items": [incident.as_json() for incident in overview.incidents],
        },
    }
