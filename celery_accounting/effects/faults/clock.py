"""Make a skipped wait count for the keys that the proof's request has created in Redis.

A task sets a mark for 60 s, and its retry is due in 180 s. The proof runs the retry at once, so the mark is removed
just before the retry uses it. A key that existed before, or that holds anything which the request did not write, is
kept and reported. `celery_accounting.faults` describes the files.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha1
from typing import Any, NamedTuple

from celery_accounting.effects.injection import append_event
from celery_accounting.effects.recorder import RECORDER
from celery_accounting.effects.runs import RUNS, Run
from celery_accounting.faults import (
    ANY_TASK,
    CLOCK_KEPT,
    CLOCK_LOG,
    CLOCK_WRITES,
    ClockEvent,
    ClockEventKind,
    read_clock,
    read_json_lines,
    select_overdue_keys,
)

_MAX_WORDS = 256  # of one command that are logged. A key with further ones is kept
_REMOVED = 1  # the replies of the script
_UNAFFECTED = 0  # it is gone, or it would have outlasted the wait
# One script, so that nobody can write between the check and the removal. A later expiry than expected means that
# somebody renewed the key; 5 ms allow for rounding. An earlier one may also come from a busy machine.
_REMOVE_IF_OWN = """
local key, salt, expected, wait = KEYS[1], ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local left = redis.call('PTTL', key)
if left < 0 or left > wait then return 0 end
if #ARGV == 3 or left > expected + 5 or left < expected - 5000 then return -1 end

local kind = redis.call('TYPE', key).ok
local words
if kind == 'string' then words = {redis.call('GET', key)}
elseif kind == 'hash' then words = redis.call('HGETALL', key)
elseif kind == 'set' then words = redis.call('SMEMBERS', key)
elseif kind == 'list' then words = redis.call('LRANGE', key, 0, -1)
elseif kind == 'zset' then words = redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
else return -1 end

local written = {}
for index = 4, #ARGV do written[ARGV[index]] = (written[ARGV[index]] or 0) + 1 end
for _, word in ipairs(words) do
    local digest = redis.sha1hex(salt .. word)
    if (written[digest] or 0) == 0 then return -1 end
    written[digest] = written[digest] - 1
end
return redis.call('DEL', key)
"""


class Query(NamedTuple):
    """A command of the agent's, to send on the application's connection."""

    words: Sequence[Any]
    on_reply: Callable[[Any], None]  # gets None if the server refuses the command


class _Write(NamedTuple):
    """One line of `pause.clock.writes`."""

    key: str  # `Effect.key`
    task: str  # the writer's id; empty outside a task
    time: float  # just before the write, in epoch seconds
    words: Sequence[str]  # the digests of the command's operands
    is_creation: bool = False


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
    early_tasks = {task for event in events if event.kind is ClockEventKind.SKIPPED for task in event.tasks if task}
    if early_tasks.isdisjoint((run.task, parent_id, ANY_TASK)):
        return
    append_event(RECORDER.folder / CLOCK_LOG, ClockEvent(ClockEventKind.SKIPPED, tasks=[run.task]))  # for its children
    run.overdue_keys = select_overdue_keys(events)


def plan_write_record(name: Any, operands: Sequence[Any], encode: Callable[[Any], bytes]) -> Query:
    """Return the query that tells whether a write is about to create its key, and then logs that write."""
    runs = RUNS.find()
    task = runs[0].task if len(runs) == 1 else ""
    salt = _read_salt()
    words = [sha1(salt + encode(word), usedforsecurity=False).hexdigest() for word in operands[:_MAX_WORDS]]
    key = RECORDER.read_digests().identify(name)

    def log_write(count: int | None) -> None:
        append_event(RECORDER.folder / CLOCK_WRITES, _Write(key, task, time.time(), words, is_creation=count == 0))

    return Query(("EXISTS", name), log_write)


def has_overdue_keys() -> bool:
    """Return whether the calling run may still meet a key that should have expired."""
    runs = RUNS.find()
    return len(runs) == 1 and bool(runs[0].overdue_keys)


def plan_removal(word: Any, *, is_consulted: bool) -> Query | None:
    """Return the query that removes an overdue key of the calling run; None if a command's word is no such key.

    `is_consulted`: the reply to that command depends on the key, so that a kept key may change what the run does.
    """
    (run,) = RUNS.find()
    key = run.overdue_keys.get(RECORDER.read_digests().identify(word))
    if not key:
        return None
    writes = _read_writes_since_creation(key)
    if writes and writes[0].time > key.time:  # the overdue key is gone, and this is a new one
        del run.overdue_keys[key.key]
        return None
    own_words = _list_own_words(key, writes)
    seconds_left = key.time + key.expiry - time.time()
    arguments = (_read_salt(), round(seconds_left * 1000), round(key.wait * 1000), *own_words)
    on_reply = partial(_log_removal, run, key, is_consulted=is_consulted)
    return Query(("EVAL", _REMOVE_IF_OWN, 1, word, *arguments), on_reply)


def _log_removal(run: Run, key: ClockEvent, reply: int | None, *, is_consulted: bool) -> None:
    if reply == _REMOVED:
        append_event(RECORDER.folder / CLOCK_LOG, key._replace(kind=ClockEventKind.EXPIRED))
    elif reply != _UNAFFECTED:
        if not is_consulted:  # a later command of this run may be
            return
        append_event(RECORDER.folder / CLOCK_KEPT, key)
    run.overdue_keys.pop(key.key, None)


def _read_writes_since_creation(key: ClockEvent) -> list[_Write]:
    """Return a key's writes from its latest creation on; none if no agent saw it created during this request."""
    writes: list[_Write] = []
    for write in read_json_lines(RECORDER.folder / CLOCK_WRITES, _Write._make, containing=key.key):
        if write.is_creation:
            writes = [write]
        elif writes:
            writes.append(write)
    return writes


def _list_own_words(key: ClockEvent, writes: Sequence[_Write]) -> list[str]:
    """Return the digests of what the request wrote to a key; none unless it also created that key."""
    if not writes:
        return []
    creation, *later_writes = writes
    if key.tasks and creation.task not in key.tasks:  # release 1.6 does not name the tasks
        return []
    # Outside tasks, a later write may be another client's request.
    own_writes = [write for write in later_writes if write.task and write.task in key.tasks]
    return [word for write in (creation, *own_writes) for word in write.words]


def _read_salt() -> bytes:
    return RECORDER.read_digests().identify(__name__).encode()
