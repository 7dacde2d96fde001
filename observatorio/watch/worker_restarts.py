"""Detect worker restarts and silences from heartbeats, and read the send time of a queued message."""

import base64
import binascii
import json
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from comun.errors import MalformedMessage
from comun.ids import parse_id, requested_at
from comun.store.heartbeat import MAX_SILENCE, MISSED, estimate_stop
from observatorio.watch.outages import ROLES, OutageKind, ProcessOutage

Beat = dict[str, Any]


class Restart(NamedTuple):
    """A worker that exited or stopped sending heartbeats, and is replaced by another."""

    role: str
    gone: str  # the name of the old worker's heartbeat, to be deleted
    outage: ProcessOutage | None = None  # None if the supervisor saw the exit, since it records the outage itself


def detect_restarts(beats: Mapping[str, Beat], now: float) -> list[Restart]:
    """Return a restart for each exit that the supervisor recorded, and for each silent worker that was replaced.

    A replacement has the same role and host, and started after the silent worker's last heartbeat. A silent worker
    without a replacement is missing, not restarted.
    """
    ended = {name: beat for name, beat in beats.items() if beat.get("ended") is not None and beat["role"] in ROLES}
    detected = [Restart(beat["role"], name) for name, beat in ended.items()]
    replacements = sorted(beats.keys() - ended.keys(), key=lambda name: float(beats[name]["started"]))
    for name in sorted(beats, key=lambda name: float(beats[name]["beat"])):
        old = beats[name]
        if name in ended or now - old["beat"] <= MAX_SILENCE or old["role"] not in ROLES:
            continue
        for other in replacements:
            new = beats[other]
            # Allow one second of overlap with the old worker's last heartbeat.
            if other != name and _has_same_role_and_host(old, new) and new["started"] >= old["beat"] - 1.0:
                ended_at = min(estimate_stop(old["beat"]), new["started"])
                outage = ProcessOutage(OutageKind.EXIT, old["role"], ended_at, new["started"])
                detected.append(Restart(old["role"], name, outage))
                replacements.remove(other)
                break
    return detected


def detect_silences(beats: Collection[Beat], now: float) -> list[ProcessOutage]:
    """Return an open outage for each role whose processes have all stopped beating, while another one still beats.

    Without that witness, it may be the store that takes no beats. Once it takes them again, each process needs a few
    seconds to notice, so the witness must have been steady for longer.
    """
    live_beats = [beat for beat in beats if beat.get("ended") is None and beat["role"] in ROLES]
    witnessed_times = [
        beat["beat"] for beat in live_beats if beat["beat"] - beat.get("steady_since", beat["beat"]) > MAX_SILENCE
    ]
    witnessed_at = min(now, max(witnessed_times, default=0.0))
    last_beats = {beat["role"]: beat["beat"] for beat in sorted(live_beats, key=lambda beat: beat["beat"])}
    return [
        ProcessOutage(OutageKind.SILENCE, role, estimate_stop(last_beat), witnessed_at, is_open=True)
        for role, last_beat in last_beats.items()
        if witnessed_at - last_beat > MISSED
    ]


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
