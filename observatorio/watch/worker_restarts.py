"""Detect worker restarts from heartbeats, and read the send time of a queued message."""

import base64
import binascii
import json
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from comun.errors import MalformedMessage
from comun.ids import parse_id, requested_at
from comun.store.heartbeat import MAX_SILENCE
from observatorio.watch.targets.events import ROLES, Event, make_event

RESTART_GROUPING = 2.0  # seconds within which restarts of one role are reported as a single event

Beat = dict[str, Any]


class Restart(NamedTuple):
    """A worker that exited or stopped sending heartbeats, and is replaced by another."""

    role: str
    at: float  # epoch seconds; the exit time if known, otherwise the replacement's start
    gone: str  # the name of the old worker's heartbeat, to be deleted
    born: float  # epoch seconds; the old worker's start, or its exit time if the supervisor saw it
    how: str = ""  # the exit reason, if the supervisor saw it

    @property
    def event(self) -> Event:
        return make_event(self.at, "restart", role=self.role, how=self.how)


def detect_restarts(beats: Mapping[str, Beat], now: float) -> list[Restart]:
    """Return a restart for each exit that the supervisor recorded, and for each silent worker that was replaced.

    A replacement has the same role and host, and started after the silent worker's last heartbeat. A silent worker
    without a replacement is missing, not restarted.
    """
    ended = {name: beat for name, beat in beats.items() if beat.get("ended") is not None and beat["role"] in ROLES}
    detected = [Restart(beat["role"], beat["ended"], name, beat["ended"], beat["how"]) for name, beat in ended.items()]
    replacements = sorted(beats.keys() - ended.keys(), key=lambda name: float(beats[name]["started"]))
    for name in sorted(beats, key=lambda name: float(beats[name]["beat"])):
        old = beats[name]
        if name in ended or now - old["beat"] <= MAX_SILENCE or old["role"] not in ROLES:
            continue
        for other in replacements:
            new = beats[other]
            # Allow one second of overlap with the old worker's last heartbeat.
            if other != name and _has_same_role_and_host(old, new) and new["started"] >= old["beat"] - 1.0:
                detected.append(Restart(old["role"], new["started"], name, old["started"]))
                replacements.remove(other)
                break
    return detected


def is_reported(restart: Restart, events: Iterable[Event]) -> bool:
    """Return whether `events` already reports this restart. Processes of a role that restart together share an event.

    A process that started after that event and then restarts itself gets a new one.
    """
    event = restart.event
    times = [earlier["at"] for earlier in events if earlier["text"] == event["text"]]
    return any(at == event["at"] or (abs(at - event["at"]) <= RESTART_GROUPING and restart.born < at) for at in times)


def read_send_time(raw: str | None) -> int | None:
    """Return the send time of a queued message in microseconds, from its first check; None if it is unreadable."""
    try:
        envelope = json.loads(raw or "")
        args, _, _ = json.loads(base64.b64decode(envelope["body"]))
        check_id, _, *times = args[-1][0]
        last = times[-1] if times else requested_at(parse_id(check_id))
    except ValueError, KeyError, IndexError, TypeError, RecursionError, binascii.Error, MalformedMessage:
        return None
    return last if type(last) is int else None


def _has_same_role_and_host(first: Beat, second: Beat) -> bool:
    return bool(first["role"] == second["role"] and first["host"] == second["host"])
