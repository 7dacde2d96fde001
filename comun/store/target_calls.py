"""The calls of jobs. All times come from the store's clock, so the hosts' clocks need not agree."""

import hashlib
import math
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import redis

from comun import store
from comun.causes import Cause, Code
from comun.config.durations import spoken
from comun.config.schedules import Cron
from comun.config.targets import Job, Target
from comun.errors import StoreUnavailable
from comun.store import TARGET_CALLS, Command, entries, listening
from comun.store.listening import Listening
from comun.store.script import Script

PAUSE = 5.0  # seconds beyond a target's interval after which a gap between visits counts as an outage of the suite
JITTER = 0.25  # seconds by which a punctual call may be late, at least
CLOCK_SKEW = 2.0  # seconds by which a cron job's clock may be further ahead than its calls have shown
MOST_EARLY = 60.0  # seconds by which a call may precede its scheduled time
EARLY_SHARE = 0.25  # the same limit, as a share of the time since the scheduled time before
# What a job can report besides its exit status.
START = "start"
FAIL = "fail"
MAX_RUNS = 100  # unfinished runs of one target that are timed; the oldest are kept, since they fall due first
NO_RUN_ID = "-"
UNRECORDED = Listening()

# Arguments: TARGET_CALLS, the prefix of the target's fields, what the job reports, and its run's id.
# `runs` holds `id=start` for each unfinished run. An end without an id ends them all, as in Healthchecks.
_RECORD = f"""
local time = redis.call('TIME')
local now, hash, key, report, run = string.format('%d.%06d', time[1], time[2]), unpack(ARGV)
local stored = redis.call('HMGET', hash, key .. 'runs', key .. 'dismissed', key .. 'renewed', key .. 'called')
local runs, began = {{}}, now
for id, start in string.gmatch(stored[1] or '', '(%S+)=(%d+%.%d+)') do
  if id == run then began = start
  elseif tonumber(start) > (tonumber(stored[2]) or 0) then runs[#runs + 1] = id .. '=' .. start end
end
if report == '{START}' then
  if #runs < {MAX_RUNS} then runs[#runs + 1] = run .. '=' .. now end
  return redis.call('HSET', hash, key .. 'started', now, key .. 'runs', table.concat(runs, ' '))
end
-- An end whose id matches no run belongs to a start that had none.
if began == now then
  for index = #runs, 1, -1 do
    if string.sub(runs[index], 1, 2) == '{NO_RUN_ID}=' then table.remove(runs, index) end
  end
end
local left = run == '{NO_RUN_ID}' and '' or table.concat(runs, ' ')
redis.call('HSET', hash, key .. 'called', now, key .. 'previous', stored[4] or 0, key .. 'runs', left)
if report ~= '0' then
  redis.call('HSET', hash, key .. 'failed', now, key .. 'exit', tonumber(report) or 0)
elseif tonumber(began) > (tonumber(stored[3]) or 0) then
  redis.call('HSET', hash, key .. 'renewed', began)
end
"""


class CallRecord(NamedTuple):
    """The stored times of a job, in epoch seconds; 0 means never."""

    called: float = 0.0  # its last call that ended a run
    since: float = 0.0  # the start of its first allowance
    seen: float = 0.0  # the scheduler's last visit
    previous: float = 0.0  # the call before the last
    started: float = 0.0  # its last `/start`
    failed: float = 0.0  # its last report of a failure
    exit: float = 0.0  # the exit status in that report, if any
    answered: float = 0.0  # the value of `failed` that a check has carried
    runs: tuple[float, ...] | None = None  # the starts of its unfinished runs; None in a record of an earlier release
    renewed: float = 0.0  # the latest start of a run that succeeded
    dismissed: float = 0.0  # runs that started up to this time are given up for dead
    hung_checks: float = 0.0  # the number of consecutive checks that found a run overdue
    belated: float = 0.0  # the last call that came just before a scheduled time, but ended an earlier run

    @property
    def has_failed(self) -> bool:
        """Whether the last run failed, or an earlier one that no check has carried yet."""
        return bool(self.failed) and (self.failed == self.called or self.failed != self.answered)

    def lateness(self, heartbeat: Job, now: float, heard: Listening = UNRECORDED) -> float:
        """Return the seconds by which the next call is overdue; negative while there is still time.

        Only the time in which the monitor is known to have listened counts.
        """
        gaps = [(start, min(end, now)) for start, end in heard.gaps]
        deadline = self._find_deadline(heartbeat, max(self.called, self.since) or now, gaps)
        return min(now, heard.until) - min(deadline, self._find_oldest_run(heartbeat, now, heard) + heartbeat.grace)

    def has_hung_run(self, job: Job, now: float, heard: Listening = UNRECORDED) -> bool:
        """Return whether a run has started and not ended within the grace."""
        return min(now, heard.until) > self._find_oldest_run(job, now, heard) + job.grace

    def checked(self, job: Job, now: float, heard: Listening, failures: int) -> CallRecord:
        """Return the record after a check. `failures` is the number of failed checks that opens an incident.

        A killed run never ends. It is therefore given up once a run that began after its deadline has succeeded, but
        not before it has opened an incident.
        """
        record = self._replace(answered=self.failed)
        if self.hung_checks >= failures or not self.has_hung_run(job, now, heard):
            superseded = (start for start in self.runs or () if start + job.grace < self.renewed)
            record = record._replace(dismissed=max([self.dismissed, *superseded]))
        return record._replace(hung_checks=self.hung_checks + 1 if record.has_hung_run(job, now, heard) else 0.0)

    def is_pending(self, heartbeat: Job, now: float, heard: Listening = UNRECORDED) -> bool:
        """Return whether the target is neither up nor down: it has not called yet, or its call may have been lost."""
        if self.has_failed or self.lateness(heartbeat, now, heard) > 0:
            return False
        # A run whose end may have been lost leaves the target in doubt only until the next call.
        latest = self._replace(dismissed=max(self.dismissed, self.called))
        return not self.called or self.called < self.since or latest.lateness(heartbeat, now) > 0

    def cause(self, heartbeat: Job, now: float, heard: Listening = UNRECORDED) -> Cause | None:
        """Return the cause if the target is unavailable at `now`."""
        if self.has_failed:
            return Cause(Code.REPORTED, f"exit {self.exit:.0f}" if self.exit else f"/{FAIL}")
        if self.lateness(heartbeat, now, heard) <= 0:
            return None
        if self.has_hung_run(heartbeat, now, heard):
            lasted = now - self._find_oldest_run(heartbeat, now, heard)
            return Cause(Code.HEARTBEAT, f"/{START}: {_compare_seconds(lasted, heartbeat.grace)}")
        if not self.called:
            return Cause(Code.NO_HEARTBEAT)
        allowed = self._find_due(heartbeat, self.called) + heartbeat.grace - self.called
        return Cause(Code.HEARTBEAT, _compare_seconds(now - self.called, allowed))

    def visited(self, heartbeat: Job, now: float, *, was_stopped: bool) -> CallRecord:
        """Return the record after a visit of the scheduler. A new target gets a whole period for its first call.

        `was_stopped` stands in for a missing record of listening: a call that fell due meanwhile gets a new period.
        """
        is_new = not self.called and not self.since
        is_excused = (
            was_stopped
            and now > self._find_due(heartbeat, max(self.called, self.since))
            and self.lateness(heartbeat, self.seen) <= 0
        )
        belated = self.called if self._is_belated(heartbeat) else self.belated
        return self._replace(since=now if is_new or is_excused else self.since, seen=now, belated=belated)

    def _find_due(self, job: Job, base: float) -> float:
        """Return when the next call falls due after `base`, which is the last call or the start of an allowance."""
        cron = job.cron
        if cron is None:
            return base + job.period
        if base != self.called:
            return cron.find_next(base + min(CLOCK_SKEW, job.period / 30))
        return cron.find_next(self._find_early_run(job) or base)

    def _find_early_run(self, job: Job) -> float | None:
        """Return the scheduled time that the last call counts for, if the call came before it."""
        if job.cron is None or self._is_belated(job):
            return None
        return _find_imminent_run(job.cron, self.called)

    def _is_belated(self, job: Job) -> bool:
        """Return whether the last call looks early for a run, but belongs to the one before.

        An hourly job has an hour of grace and calls at 10:59:30. If the run of 10:00 has not called yet, this is its
        call, and the run of 11:00 still owes one.
        """
        cron = job.cron
        if cron is None or (next_run := _find_imminent_run(cron, self.called)) is None:
            return False
        has_start = self.previous < self.started < self.called
        if self.belated == self.called or (has_start and _find_imminent_run(cron, self.started) != next_run):
            return True
        last_run = cron.find_previous(next_run)
        was_early = self.previous != self.belated and _find_imminent_run(cron, self.previous) == last_run
        is_owed = 0 < max(self.previous, self.since) < last_run and not was_early
        return is_owed and not has_start and self.called <= last_run + job.grace

    def _measure_lead(self, job: Job) -> float:
        """Return the seconds by which a cron job's next call may be early, judging by its last."""
        run = self._find_early_run(job)
        return run - self.called + min(CLOCK_SKEW, job.period / 30) if run else 0.0

    def _find_oldest_run(self, job: Job, now: float, heard: Listening) -> float:
        """Return the start of the oldest unfinished run whose end the monitor cannot have missed, or infinity."""
        last_run = (self.started,) if self.started > self.called else ()
        for run in sorted(last_run if self.runs is None else self.runs):
            is_interrupted = any(start < run + job.grace and run < min(end, now) for start, end in heard.gaps)
            if run > self.dismissed and not is_interrupted:
                return run
        return math.inf

    def _find_deadline(self, job: Job, base: float, gaps: Sequence[tuple[float, float]]) -> float:
        """Return the time by which the call after `base` must arrive, given the monitor's interruptions.

        An interruption that covers an expected call may have swallowed it, so the job is judged by its next one. Any
        other only stops the clock. Once an expected call has failed to come while the monitor listened, no later
        interruption excuses it.
        """
        deadline = self._find_due(job, base) + job.grace
        excused_until = base
        for start, end in gaps:
            if end <= base or start > deadline:
                continue
            expected = list(self._list_expected_calls(job, base, excused_until))
            deadline += max(0.0, end - max(start, min(earliest for earliest, _latest, _period in expected)))
            for earliest, latest, period in expected:
                if start <= latest and earliest <= end:
                    cron = job.cron
                    due = cron.find_next(end + self._measure_lead(job)) if cron else end + period
                    deadline = max(deadline, due + job.grace)
                    excused_until = end
        return deadline

    def _list_expected_calls(self, job: Job, base: float, after: float) -> Iterator[tuple[float, float, float]]:
        """Yield the earliest and latest time of the first call expected after `after`, and the period behind it.

        A job may keep its declared period, or the one between its last two calls. A cron job calls when its run ends,
        and the run is expected to last as long as the previous one.
        """
        if cron := job.cron:
            lead = self._measure_lead(job)
            due = self._find_due(job, base) if after == base else cron.find_next(after + lead)
            last_duration = self.called - cron.find_previous(self.called) if self.called else math.inf
            duration = 0.0 if lead else min(job.grace, last_duration)
            yield due - lead, due + duration + max(JITTER, job.period / 50), job.period
            return
        for period in (job.period, self.called - self.previous):
            if 0 < period <= job.period + job.grace:
                due = base + period * (math.floor((after - base) / period) + 1)
                yield due - min(job.grace, period / 10), due + max(JITTER, period / 50), period


class TargetCalls:
    """Stores each job's `CallRecord` in one hash. Every method raises StoreUnavailable."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._record = Script(client, _RECORD)
        self._visited: set[str] = set()  # keys, since this process started

    def record(self, target: Target, report: str = "0", run_id: str = "") -> None:
        """Note a call from the target, for the API. `report` is START, FAIL or an exit status; `run_id` is any text."""
        try:
            with store.translate_errors():
                self._record(TARGET_CALLS, f"{target.key}:", report, _hash_run_id(run_id))
        except StoreUnavailable:
            listening.lost_calls.set()
            raise

    def has_started(self, target: Target, run_id: str) -> bool:
        """Return whether a run with this id is unfinished, for the API while it handles a call."""
        try:
            runs = entries.fetch_reply(self._client, "HGET", TARGET_CALLS, f"{target.key}:runs") or ""
        except StoreUnavailable:
            listening.lost_calls.set()
            raise
        return f"{_hash_run_id(run_id)}=" in runs

    def causes(self, targets: Sequence[Target]) -> list[Cause | None]:
        """Return the cause of each job that is unavailable now, and None for the others."""
        now, heard, records = self._read(targets)
        causes = []
        fields = {}
        for target, stored in zip(targets, records, strict=True):
            record = stored.checked(_get_job(target), now, heard, target.failures)
            for name in ("answered", "dismissed", "hung_checks"):
                if getattr(record, name) != getattr(stored, name):
                    fields[f"{target.key}:{name}"] = getattr(record, name)
            causes.append(record._replace(answered=stored.answered).cause(_get_job(target), now, heard))
        self._write(fields)
        return causes

    def is_pending(self, target: Target) -> bool:
        """Return whether this is a job that a check could call neither available nor unavailable."""
        if not isinstance(target.probe, Job):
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
            if record.is_pending(_get_job(target), now, heard)
            and (is_listening or record.lateness(_get_job(target), now) <= 0)
        ]

    def visit(self, targets: Sequence[Target]) -> list[Target]:
        """Note the scheduler's visit and return the targets to check: those that are not pending."""
        now, heard, records = self._read(targets)
        ready = []
        fields = {}
        for target, stored in zip(targets, records, strict=True):
            job = _get_job(target)
            was_stopped = target.key not in self._visited or now - stored.seen > target.interval + PAUSE
            record = stored.visited(job, now, was_stopped=was_stopped and not heard.is_recorded)
            fields[f"{target.key}:since"] = record.since
            fields[f"{target.key}:seen"] = record.seen
            if record.belated != stored.belated:
                fields[f"{target.key}:belated"] = record.belated
            if not record.is_pending(job, now, heard):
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
        size = len(CallRecord._fields)
        records = [_decode_record(texts[at : at + size]) for at in range(0, len(texts), size)]
        return seconds + microseconds / 1e6, listening.decode(until, gaps), records


def build_forget_command(key: str) -> Command:
    """Return the Redis command that deletes a target's record."""
    return "HDEL", TARGET_CALLS, *(f"{key}:{name}" for name in CallRecord._fields)


@lru_cache(maxsize=16_384)  # more than the targets of a file, each of which asks about its last call at every check
def _find_imminent_run(cron: Cron, called: float) -> float | None:
    """Return the scheduled time for which a call is slightly early, if any."""
    run = cron.find_next(called) if called else math.inf
    lead = run - called
    return run if lead <= MOST_EARLY and lead <= EARLY_SHARE * (run - cron.find_previous(run)) else None


def _decode_record(texts: Sequence[str | None]) -> CallRecord:
    """Decode the fields of a record, in their order. A missing or unreadable one gets its default."""
    values: dict[str, Any] = {}
    for name, text in zip(CallRecord._fields, texts, strict=True):
        if text or (text == "" and name == "runs"):
            value = entries.decode_single(TARGET_CALLS, text, _PARSERS.get(name, _parse_time)) if text else ()
            values |= {} if value is None else {name: value}
    return CallRecord(**values)


def _hash_run_id(run_id: str) -> str:
    return hashlib.sha256(run_id.lower().encode(errors="replace")).hexdigest()[:16] if run_id else NO_RUN_ID


def _parse_runs(text: str) -> tuple[float, ...]:
    return tuple(_parse_time(run.partition("=")[2]) for run in text.split())


def _parse_time(text: str) -> float:
    return float(text) and entries.parse_time(float(text))


def _parse_number(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError("not a number")
    return number


_PARSERS: dict[str, Callable[[str], object]] = {
    "exit": _parse_number,
    "hung_checks": _parse_number,
    "runs": _parse_runs,
}


def _get_job(target: Target) -> Job:
    if not isinstance(target.probe, Job):
        raise TypeError(f"{target.name} is not a job")
    return target.probe


def _compare_seconds(elapsed: float, allowed: float) -> str:
    rounded = round(elapsed, 1), round(allowed, 1)
    first, second = (f"{seconds:g} s" if seconds < 120 else spoken(seconds) for seconds in rounded)
    return f"> {second}" if first == second else f"{first} > {second}"
