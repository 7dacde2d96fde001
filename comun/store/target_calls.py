"""The calls of heartbeat targets. All times come from the store's clock, so the hosts' clocks need not agree."""

import math
from collections.abc import Iterator, Sequence
from itertools import cycle
from typing import NamedTuple

import redis

from comun import store
from comun.causes import Cause, Code
from comun.config.durations import spoken
from comun.config.targets import Heartbeat, Target
from comun.errors import StoreUnavailable
from comun.store import TARGET_CALLS, Command, entries, listening
from comun.store.listening import Listening
from comun.store.script import Script

PAUSE = 5.0  # seconds beyond a target's interval after which a gap between visits counts as an outage of the suite
JITTER = 0.25  # seconds by which a punctual call may be late, at least
CLOCK_SKEW = 2.0  # seconds by which a cron job's clock may be ahead
START, FAIL = "start", "fail"  # what a job can report besides its exit status
UNRECORDED = Listening()

# Arguments: TARGET_CALLS, the prefix of the target's fields, and what the job reports.
_RECORD = f"""
local time = redis.call('TIME')
local now, hash, key, report = string.format('%d.%06d', time[1], time[2]), unpack(ARGV)
if report == '{START}' then return redis.call('HSET', hash, key .. 'started', now) end
local previous = redis.call('HGET', hash, key .. 'called') or 0
redis.call('HSET', hash, key .. 'called', now, key .. 'previous', previous)
if report ~= '0' then redis.call('HSET', hash, key .. 'failed', now, key .. 'exit', tonumber(report) or 0) end
"""


class CallRecord(NamedTuple):
    """The stored times of a heartbeat target, in epoch seconds; 0 means never."""

    called: float = 0.0  # its last call that ended a run
    since: float = 0.0  # the start of its first allowance
    seen: float = 0.0  # the scheduler's last visit
    previous: float = 0.0  # the call before the last
    started: float = 0.0  # its last `/start`
    failed: float = 0.0  # its last report of a failure
    exit: float = 0.0  # the exit status in that report, if any
    answered: float = 0.0  # the value of `failed` that a check has carried

    @property
    def has_failed(self) -> bool:
        """Whether the last run failed, or an earlier one that no check has carried yet."""
        return bool(self.failed) and (self.failed == self.called or self.failed != self.answered)

    def lateness(self, heartbeat: Heartbeat, now: float, heard: Listening = UNRECORDED) -> float:
        """Return the seconds by which the next call is overdue; negative while there is still time.

        Only the time in which the monitor is known to have listened counts.
        """
        gaps = [(start, min(end, now)) for start, end in heard.gaps]
        deadline = self._find_deadline(heartbeat, max(self.called, self.since) or now, gaps)
        run_limit = self.started + heartbeat.grace
        if self.started > self.called and not any(start < run_limit and self.started < end for start, end in gaps):
            deadline = min(deadline, run_limit)
        return min(now, heard.until) - deadline

    def is_pending(self, heartbeat: Heartbeat, now: float, heard: Listening = UNRECORDED) -> bool:
        """Return whether the target is neither up nor down: it has not called yet, or its call may have been lost."""
        if self.has_failed or self.lateness(heartbeat, now, heard) > 0:
            return False
        return not self.called or self.called < self.since or self.lateness(heartbeat, now) > 0

    def cause(self, heartbeat: Heartbeat, now: float, heard: Listening = UNRECORDED) -> Cause | None:
        """Return the cause if the target is unavailable at `now`."""
        if self.has_failed:
            return Cause(Code.REPORTED, f"exit {self.exit:.0f}" if self.exit else f"/{FAIL}")
        if self.lateness(heartbeat, now, heard) <= 0:
            return None
        if self.started > self.called:
            return Cause(Code.HEARTBEAT, f"/{START}: {_compare_seconds(now - self.started, heartbeat.grace)}")
        if not self.called:
            return Cause(Code.NO_HEARTBEAT)
        allowed = _find_due(heartbeat, self.called) + heartbeat.grace - self.called
        return Cause(Code.HEARTBEAT, _compare_seconds(now - self.called, allowed))

    def visited(self, heartbeat: Heartbeat, now: float, *, was_stopped: bool) -> "CallRecord":
        """Return the record after a visit of the scheduler. A new target gets a whole period for its first call.

        `was_stopped` stands in for a missing record of listening: a call that fell due meanwhile gets a new period.
        """
        is_new = not self.called and not self.since
        is_excused = (
            was_stopped
            and now > _find_due(heartbeat, max(self.called, self.since))
            and self.lateness(heartbeat, self.seen) <= 0
        )
        return self._replace(since=now if is_new or is_excused else self.since, seen=now)

    def _find_deadline(self, heartbeat: Heartbeat, base: float, gaps: Sequence[tuple[float, float]]) -> float:
        """Return the time by which the call after `base` must arrive, given the monitor's interruptions.

        An interruption that covers an expected call may have swallowed it, so the job is judged by its next one. Any
        other only stops the clock. Once an expected call has failed to come while the monitor listened, no later
        interruption excuses it.
        """
        deadline, excused_until = _find_due(heartbeat, base) + heartbeat.grace, base
        for start, end in gaps:
            if end <= base or start > deadline:
                continue
            expected = list(self._list_expected_calls(heartbeat, base, excused_until))
            deadline += max(0.0, end - max(start, min(earliest for earliest, _latest, _period in expected)))
            for earliest, latest, period in expected:
                if start <= latest and earliest <= end:
                    due = heartbeat.cron.find_next(end) if heartbeat.cron else end + period
                    deadline, excused_until = max(deadline, due + heartbeat.grace), end
        return deadline

    def _list_expected_calls(
        self, heartbeat: Heartbeat, base: float, after: float
    ) -> Iterator[tuple[float, float, float]]:
        """Yield the earliest and latest time of the first call expected after `after`, and the period behind it.

        A job may keep its declared period, or the one between its last two calls. A cron job calls when its run ends,
        and the run is expected to last as long as the previous one.
        """
        if cron := heartbeat.cron:
            due = _find_due(heartbeat, base) if after == base else cron.find_next(after)
            run = (
                min(heartbeat.grace, self.called - cron.find_previous(self.called)) if self.called else heartbeat.grace
            )
            yield due, due + run + max(JITTER, heartbeat.period / 50), heartbeat.period
            return
        for period in (heartbeat.period, self.called - self.previous):
            if 0 < period <= heartbeat.period + heartbeat.grace:
                due = base + period * (math.floor((after - base) / period) + 1)
                yield due - min(heartbeat.grace, period / 10), due + max(JITTER, period / 50), period


class TargetCalls:
    """Stores each heartbeat target's `CallRecord` in one hash. Every method raises StoreUnavailable."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._record = Script(client, _RECORD)
        self._visited: set[str] = set()  # keys, since this process started

    def record(self, target: Target, report: str = "0") -> None:
        """Note a call from the target, for the API. `report` is START, FAIL or an exit status."""
        try:
            with store.translate_errors():
                self._record(TARGET_CALLS, f"{target.key}:", report)
        except StoreUnavailable:
            listening.lost_calls.set()
            raise

    def causes(self, targets: Sequence[Target]) -> list[Cause | None]:
        """Return the cause of each heartbeat target that is unavailable now, and None for the others."""
        now, heard, records = self._read(targets)
        pairs = list(zip(targets, records, strict=True))
        self._write({f"{target.key}:answered": record.failed for target, record in pairs if record.has_failed})
        return [record.cause(_get_heartbeat(target), now, heard) for target, record in pairs]

    def is_pending(self, target: Target) -> bool:
        """Return whether this is a heartbeat target that a check could call neither available nor unavailable."""
        if not isinstance(target.probe, Heartbeat):
            return False
        now, heard, (record,) = self._read([target])
        return record.is_pending(target.probe, now, heard)

    def list_waiting(self, targets: Sequence[Target]) -> list[Target]:
        """Return the pending targets, except those that are overdue while no API is listening."""
        now, heard, records = self._read(targets)
        is_listening = now - heard.until <= listening.LONGEST_PAUSE
        return [
            target
            for target, record in zip(targets, records, strict=True)
            if record.is_pending(_get_heartbeat(target), now, heard)
            and (is_listening or record.lateness(_get_heartbeat(target), now) <= 0)
        ]

    def visit(self, targets: Sequence[Target]) -> list[Target]:
        """Note the scheduler's visit and return the targets to check: those that are not pending."""
        now, heard, records = self._read(targets)
        ready, fields = [], {}
        for target, stored in zip(targets, records, strict=True):
            heartbeat = _get_heartbeat(target)
            was_stopped = target.key not in self._visited or now - stored.seen > target.interval + PAUSE
            record = stored.visited(heartbeat, now, was_stopped=was_stopped and not heard.is_recorded)
            fields[f"{target.key}:since"], fields[f"{target.key}:seen"] = record.since, record.seen
            if not record.is_pending(heartbeat, now, heard):
                ready.append(target)
        self._write(fields)
        self._visited.update(target.key for target in targets)
        return ready

    def _write(self, fields: dict[str, float]) -> None:
        if fields:
            with store.translate_errors():
                self._client.hset(TARGET_CALLS, mapping=fields)  # type: ignore[arg-type]

    def _read(self, targets: Sequence[Target]) -> tuple[float, Listening, list[CallRecord]]:
        if not targets:
            return 0.0, UNRECORDED, []
        pipe = self._client.pipeline(transaction=False)
        pipe.hmget(TARGET_CALLS, [f"{target.key}:{name}" for target in targets for name in CallRecord._fields])
        listening.queue_read(pipe)
        pipe.time()
        with store.translate_errors():
            texts, until, gaps, (seconds, microseconds) = pipe.execute()
        parsers = cycle(_parse_exit_status if name == "exit" else _parse_time for name in CallRecord._fields)
        times = [
            (text and entries.decode_single(TARGET_CALLS, text, parse)) or 0.0
            for text, parse in zip(texts, parsers, strict=False)
        ]
        size = len(CallRecord._fields)
        records = [CallRecord(*times[at : at + size]) for at in range(0, len(times), size)]
        return seconds + microseconds / 1e6, listening.decode(until, gaps), records


def build_forget_command(key: str) -> Command:
    """Return the Redis command that deletes a target's record."""
    return "HDEL", TARGET_CALLS, *(f"{key}:{name}" for name in CallRecord._fields)


def _find_due(heartbeat: Heartbeat, called: float) -> float:
    """Return the time at which the call after the one at `called` falls due."""
    if heartbeat.cron is None:
        return called + heartbeat.period
    return heartbeat.cron.find_next(called + min(CLOCK_SKEW, heartbeat.period / 30))


def _parse_time(text: str) -> float:
    return float(text) and entries.parse_time(float(text))


def _parse_exit_status(text: str) -> float:
    if not math.isfinite(status := float(text)):
        raise ValueError("not an exit status")
    return status


def _get_heartbeat(target: Target) -> Heartbeat:
    if not isinstance(target.probe, Heartbeat):
        raise TypeError(f"{target.name} is not a heartbeat target")
    return target.probe


def _compare_seconds(elapsed: float, allowed: float) -> str:
    first, second = (f"{round(seconds, 1):g} s" if seconds < 120 else spoken(seconds) for seconds in (elapsed, allowed))
    return f"> {second}" if first == second else f"{first} > {second}"
