"""Make a skipped wait count for the keys that the proof's request has created in Redis.

A task sets a mark for 60 s, and its retry is due in 180 s. The proof runs the retry at once, so the mark is removed
just before the retry uses it. A key that existed before, or that holds anything which the request did not write, is
kept and reported. So is a key that cannot be verified: a stream, a value that Redis computed, or a key that a script
filled or renewed. `celery_accounting.faults` describes the files.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping, Sequence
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
    CLOCK_SCRIPTED,
    CLOCK_WRITES,
    ClockEvent,
    ClockEventKind,
    read_clock,
    read_json_lines,
    select_overdue_keys,
)

_MAX_WORDS = 256  # of one write that are logged. A key with further ones is kept
_REMOVED = 1  # the replies of the script
_UNAFFECTED = 0  # it is gone, or it would have outlasted the wait
_NO_KEY = -2  # as `PTTL` says it
_NOBODY = "?"  # the owner of a key that is never removed
# A deadline is the epoch millisecond at which a key expires. Redis 6 lacks PEXPIRETIME, so there it may be 1 ms off.
_READ_DEADLINE = """
local function read_deadline(key)
    local left = redis.call('PTTL', key)
    if left < 0 then return left, left end
    local deadline = redis.pcall('PEXPIRETIME', key)
    if type(deadline) == 'number' then return deadline, left end
    local now = redis.call('TIME')
    return now[1] * 1000 + math.floor(now[2] / 1000) + left, left
end
"""
_LIST_DEADLINES = """
local deadlines = {}
for index, key in ipairs(KEYS) do deadlines[index] = {read_deadline(key)} end
return deadlines
"""
# One script, so that nobody can write between the check and the removal.
_REMOVE_IF_OWN = """
local key, salt, expected, wait = KEYS[1], ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local deadline, left = read_deadline(key)
if left < 0 or left > wait then return 0 end
if #ARGV == 3 or math.abs(deadline - expected) > 1 then return -1 end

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
    time: float  # just after the write, in epoch seconds
    words: Sequence[str]  # the digests of the words that it stores
    old_deadline: int
    new_deadline: int


class WriteLog:
    """Logs one call's writes, with the deadline that each key has just before and just after it.

    `script_keys` has the masked names of the keys that a script gets. Only the server knows which expiry it sets.
    """

    def __init__(self, words_by_key: Mapping[Any, Sequence[bytes]], script_keys: Mapping[Any, str]) -> None:
        self._words_by_key = words_by_key
        self._script_keys = script_keys
        self._old_deadlines: list[int] = []
        command = ("EVAL", _READ_DEADLINE + _LIST_DEADLINES, len(words_by_key), *words_by_key)
        self.before = Query(command, self._keep_deadlines)
        self.after = Query(command, self._log_writes)

    def _keep_deadlines(self, reply: Sequence[Sequence[int]] | None) -> None:
        self._old_deadlines = [deadline for deadline, _left in reply or ()]

    def _log_writes(self, reply: Sequence[Sequence[int]] | None) -> None:
        runs = RUNS.find()
        task = runs[0].task if len(runs) == 1 else ""
        salt = _read_salt()
        now = time.time()
        for name, old_deadline, (deadline, left) in zip(self._words_by_key, self._old_deadlines, reply or ()):
            key = RECORDER.read_digests().identify(name)
            words = self._words_by_key[name][:_MAX_WORDS]
            digests = [sha1(salt + word, usedforsecurity=False).hexdigest() for word in words]
            append_event(RECORDER.folder / CLOCK_WRITES, _Write(key, task, now, digests, old_deadline, deadline))
            if name in self._script_keys and left > 0 and _is_renewed(old_deadline, deadline):
                expiry = math.ceil(left / 1000)
                event = ClockEvent(ClockEventKind.SET, key, self._script_keys[name], now, expiry, tasks=[_NOBODY])
                append_event(RECORDER.folder / CLOCK_SCRIPTED, event)


def note_run_end(run: Run) -> None:
    """Record the keys of a run of the proof's request, and the wait that its retry skips."""
    active = RECORDER.read_fault()
    if not (active and active.covers(run.task)):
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
    scripted = read_json_lines(RECORDER.folder / CLOCK_SCRIPTED, ClockEvent.parse)
    run.overdue_keys = select_overdue_keys([*scripted, *events])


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
    deadline, own_words = _trace_own_state(key, writes)
    arguments = (_read_salt(), deadline, round(key.wait * 1000), *own_words)
    on_reply = partial(_log_removal, run, key, is_consulted=is_consulted)
    return Query(("EVAL", _READ_DEADLINE + _REMOVE_IF_OWN, 1, word, *arguments), on_reply)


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
        if write.old_deadline == _NO_KEY:
            writes = [] if write.new_deadline == _NO_KEY else [write]
        elif writes:
            writes.append(write)
    return writes


def _trace_own_state(key: ClockEvent, writes: Sequence[_Write]) -> tuple[int, list[str]]:
    """Return the deadline that the request gave a key, and the digests of what it wrote there.

    There are none if somebody else created the key, or renewed it between two writes.
    """
    if not writes:
        return _NO_KEY, []
    creation, *later_writes = writes
    if creation.task not in key.tasks:
        return _NO_KEY, []
    deadline = creation.new_deadline
    words = list(creation.words)
    for write in later_writes:
        if _is_renewed(deadline, write.old_deadline):
            return _NO_KEY, []
        if write.task not in key.tasks:
            continue
        if write.time <= key.time:
            deadline = write.new_deadline
        if write.task:  # outside tasks, it may be another client's request
            words += write.words
    return deadline, words


def _is_renewed(old_deadline: int, new_deadline: int) -> bool:
    return abs(new_deadline - old_deadline) > 1


def _read_salt() -> bytes:
    return RECORDER.read_digests().identify(__name__).encode()
