"""The calls of heartbeat targets. All times come from the store's clock, so the hosts' clocks need not agree."""

from collections.abc import Sequence
from typing import NamedTuple

import redis

from comun import store
from comun.causes import Cause, Code
from comun.config.durations import spoken
from comun.config.targets import Heartbeat, Target
from comun.store import TARGET_CALLS, entries

PAUSE = 5.0  # seconds beyond a target's interval after which a gap between visits counts as an outage of the suite
_FIELDS = ("called", "since", "seen")


class CallRecord(NamedTuple):
    """The stored times of a heartbeat target, in epoch seconds; 0 means never."""

    called: float = 0.0  # its last call
    since: float = 0.0  # the start of its current allowance, if the monitor was not listening before
    seen: float = 0.0  # the scheduler's last visit

    def lateness(self, heartbeat: Heartbeat, now: float) -> float:
        """Return the seconds by which the next call is overdue; negative while there is still time."""
        return now - (max(self.called, self.since) or now) - heartbeat.period - heartbeat.grace

    def is_pending(self, heartbeat: Heartbeat, now: float) -> bool:
        """Return whether the target is within its allowance without having called: neither up nor down."""
        return (not self.called or self.called < self.since) and self.lateness(heartbeat, now) <= 0

    def cause(self, heartbeat: Heartbeat, now: float) -> Cause | None:
        """Return the cause if the target is unavailable at `now`."""
        if self.lateness(heartbeat, now) <= 0:
            return None
        if not self.called:
            return Cause(Code.NO_HEARTBEAT)
        silence, allowed = _format_seconds(now - self.called), _format_seconds(heartbeat.period + heartbeat.grace)
        return Cause(Code.HEARTBEAT, f"> {allowed}" if silence == allowed else f"{silence} > {allowed}")

    def visited(self, heartbeat: Heartbeat, now: float, *, was_stopped: bool) -> "CallRecord":
        """Return the record after a visit of the scheduler.

        A new target gets a whole period for its first call. So does one whose call fell due while the suite was
        stopped, because that call could not arrive. A target that was already late stays late.
        """
        fell_due = now - max(self.called, self.since) > heartbeat.period and self.lateness(heartbeat, self.seen) <= 0
        is_new = not self.called and not self.since
        return CallRecord(self.called, now if is_new or (was_stopped and fell_due) else self.since, now)


class TargetCalls:
    """Stores each heartbeat target's `CallRecord` in one hash. Every method raises StoreUnavailable."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._visited: set[str] = set()  # keys, since this process started

    def record(self, target: Target) -> None:
        """Note a call from the target. For the API."""
        with store.translate_errors():
            seconds, microseconds = self._client.time()
            self._client.hset(TARGET_CALLS, f"{target.key}:called", f"{seconds}.{microseconds:06d}")

    def causes(self, targets: Sequence[Target]) -> list[Cause | None]:
        """Return the cause of each heartbeat target that is unavailable now, and None for the others."""
        now, records = self._read(targets)
        return [record.cause(_get_heartbeat(target), now) for target, record in zip(targets, records, strict=True)]

    def is_pending(self, target: Target) -> bool:
        """Return whether this is a heartbeat target that a check could call neither available nor unavailable."""
        if not isinstance(target.probe, Heartbeat):
            return False
        now, (record,) = self._read([target])
        return record.is_pending(target.probe, now)

    def visit(self, targets: Sequence[Target]) -> list[Target]:
        """Note the scheduler's visit and return the targets to check: those that are not pending."""
        now, records = self._read(targets)
        ready, fields = [], {}
        for target, stored in zip(targets, records, strict=True):
            heartbeat = _get_heartbeat(target)
            was_stopped = target.key not in self._visited or now - stored.seen > target.interval + PAUSE
            record = stored.visited(heartbeat, now, was_stopped=was_stopped)
            fields[f"{target.key}:since"], fields[f"{target.key}:seen"] = record.since, record.seen
            if not record.is_pending(heartbeat, now):
                ready.append(target)
        if fields:
            with store.translate_errors():
                self._client.hset(TARGET_CALLS, mapping=fields)  # type: ignore[arg-type]
        self._visited.update(target.key for target in targets)
        return ready

    def _read(self, targets: Sequence[Target]) -> tuple[float, list[CallRecord]]:
        if not targets:
            return 0.0, []
        pipe = self._client.pipeline(transaction=False)
        pipe.hmget(TARGET_CALLS, [f"{target.key}:{name}" for target in targets for name in _FIELDS])
        pipe.time()
        with store.translate_errors():
            texts, (seconds, microseconds) = pipe.execute()
        times = [(text and entries.decode_single(TARGET_CALLS, text, _parse_time)) or 0.0 for text in texts]
        size = len(_FIELDS)
        return seconds + microseconds / 1e6, [CallRecord(*times[at : at + size]) for at in range(0, len(times), size)]


def _parse_time(text: str) -> float:
    return float(text) and entries.parse_time(float(text))


def _get_heartbeat(target: Target) -> Heartbeat:
    if not isinstance(target.probe, Heartbeat):
        raise TypeError(f"{target.name} is not a heartbeat target")
    return target.probe


def _format_seconds(seconds: float) -> str:
    return f"{round(seconds, 1):g} s" if seconds < 120 else spoken(seconds)
