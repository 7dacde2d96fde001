"""The outbox: the ids of all accepted checks that have not ended, kept in the store (promises P1 and P2).

Scores use a logical clock in the store, which the resend leader advances by its own elapsed time. That clock stops
while there is no leader or no broker, and wall clock changes do not affect it (decision 0011).
"""

from collections.abc import Sequence
from enum import IntEnum
from itertools import batched
from typing import Any, NamedTuple, cast

import orjson
import redis
from redis.client import Pipeline

from comun import store
from comun.checks import Check
from comun.errors import MalformedMessage, StoreUnavailable
from comun.i18n.language import _
from comun.ids import parse_id, requested_at
from comun.store import IS_NEW, RUN, UNNUMBERED, Command, Write, entries
from comun.store.result_codec import encode_result, make_result_key
from comun.store.script import Script

REPLICATION_TIMEOUT = 500  # milliseconds to wait for replicas to confirm a write
_GROUPS_PER_CALL = 200  # a script blocks the store while it runs
_CHUNK = 1_000  # ids per command; Lua's stack holds 8,000 values
# The marker of a saved id. Only `Outbox.finish` sets the second, so no key that a full Redis evicts can imitate an end.
_WRITTEN, _ENDED = "1", "2"


class GroupState(IntEnum):
    """What the store knows of a group of ids that was added with markers."""

    FORGOTTEN = 0  # nothing: it has lost the whole write, and so the count of these checks too
    IN_FLIGHT = 1  # the ids that have not ended are in the outbox
    ENDED = 2  # every id is marked as ended
    EVICTED = 3  # it had the write, and has lost either the outbox or the markers since


# Returns the clock's time. A missing clock begins at `start`, or at the latest due time if that is later: it may have
# been evicted alone, and must not go back.
_READ_CLOCK = """
local function read_clock(clock, outbox, start)
  local now = redis.call('GET', clock)
  if now then return tonumber(now) or tonumber(start) end
  local latest = tonumber(redis.call('ZRANGE', outbox, -1, -1, 'WITHSCORES')[2]) or 0
  now = latest < 2^53 and math.max(tonumber(start), latest) or tonumber(start)
  redis.call('SET', clock, string.format('%.0f', now))
  return now
end
"""

# Arguments: the clock and outbox keys, the clock's initial value, and the step. Returns the clock's new time.
_ADVANCE_CLOCK = f"""{_READ_CLOCK}
read_clock(ARGV[1], ARGV[2], ARGV[3])
redis.call('INCRBY', ARGV[1], ARGV[4])
return redis.call('GET', ARGV[1])
"""

# Arguments: the clock, outbox and writer keys, the key of the ids' markers (empty for none), the write number (0 for
# none), the clock's initial value, the grace period, the number of ids, the ids, then the counter commands as JSON.
# Returns the number of pending checks.
_ADD = f"""{RUN}{IS_NEW}{_READ_CLOCK}
local clock, outbox, writer, markers, number, start, grace, count = unpack(ARGV, 1, 8)
local now = read_clock(clock, outbox, start)  -- a key of the wrong type fails here, before the write is noted as done
local pending = redis.call('ZCARD', outbox)
local is_marked = markers ~= '' and redis.call('HEXISTS', markers, ARGV[9]) == 1
if not is_marked and (number == '0' or is_new(writer, number)) then
  local due = string.format('%.0f', now + grace)
  for first = 9, 8 + count, {_CHUNK} do
    local scored, marked = {{}}, {{}}
    for i = 1, math.min({_CHUNK}, 9 + count - first) do
      local id = ARGV[first + i - 1]
      scored[2 * i - 1], scored[2 * i] = due, id
      marked[2 * i - 1], marked[2 * i] = id, '{_WRITTEN}'
    end
    if markers ~= '' then redis.call('HSET', markers, unpack(marked)) end
    pending = pending + redis.call('ZADD', outbox, 'NX', unpack(scored))
  end
  run(ARGV[9 + count])
else
  redis.call('EXPIRE', writer, 86400)  -- writes, or nobody could wait until replicas have what was written before
end
return pending
"""

# Arguments: the outbox, attempts, latest-ended and markers keys, the prefix of the result keys, then up to 1,000 ids. A
# check without a result in this store stays. That happens when the store lost recent writes in a failover or power
# failure; the check is then resent, ends again and is counted.
_FINISH = f"""
local outbox, attempts, latest, markers, results = unpack(ARGV, 1, 5)
local ids_by_second = {{}}
for place = 6, #ARGV do
  local id = ARGV[place]
  local second = math.floor(tonumber(string.sub(id, 1, 8) .. string.sub(id, 10, 13), 16) / 1000)
  local same_second = ids_by_second[second] or {{}}
  same_second[#same_second + 1] = id
  ids_by_second[second] = same_second
end
local ids = {{}}
for second, same_second in pairs(ids_by_second) do
  local stored = redis.pcall('HMGET', results .. second, unpack(same_second))
  for place, id in ipairs(same_second) do
    if stored.err or stored[place] then ids[#ids + 1] = id end
  end
end
if #ids == 0 then return end
local scores = redis.call('ZMSCORE', outbox, unpack(ids))
local retried = redis.call('EXISTS', attempts) == 1 and redis.call('HMGET', attempts, unpack(ids)) or {{}}
local greatest = 0
for place, score in ipairs(scores) do
  if score and not retried[place] then greatest = math.max(greatest, tonumber(score)) end
end
if greatest > (tonumber(redis.call('GET', latest) or 0) or 0) then
  redis.call('SET', latest, string.format('%.0f', greatest))
end
local ended, length = {{}}, 0
for place, marker in ipairs(redis.call('HMGET', markers, unpack(ids))) do
  if marker then  -- a scheduled check has none
    ended[length + 1], ended[length + 2] = ids[place], '{_ENDED}'
    length = length + 2
  end
end
if length > 0 then redis.call('HSET', markers, unpack(ended)) end
redis.call('ZREM', outbox, unpack(ids))
if #retried > 0 then redis.call('HDEL', attempts, unpack(ids)) end
"""

# Returns the ids of a group, in lists that each fit in one command. A plain search is faster than a pattern.
_SPLIT = f"""
local function split(group)
  local chunks, ids, count, start = {{}}, nil, 0, 1
  while start <= #group do
    local stop = string.find(group, ' ', start, true) or #group + 1
    if count % {_CHUNK} == 0 then
      ids = {{}}
      chunks[#chunks + 1] = ids
    end
    ids[count % {_CHUNK} + 1] = string.sub(group, start, stop - 1)
    count, start = count + 1, stop + 1
  end
  return chunks
end
"""

# Arguments: the markers and outbox keys, then groups of ids that are separated by spaces. Returns a `GroupState` each.
# A store loses whole keys or whole writes, so the first id that has not ended stands for the rest.
_READ_GROUP_STATES = f"""{_SPLIT}
local markers, outbox = ARGV[1], ARGV[2]
local function read_state(group)
  local first_id = string.match(group, '%S*')
  local is_marked = redis.call('HGET', markers, first_id)
  if is_marked and redis.call('ZSCORE', outbox, first_id) then return {GroupState.IN_FLIGHT:d} end
  for _, ids in ipairs(split(group)) do
    for place, marker in ipairs(redis.call('HMGET', markers, unpack(ids))) do
      if marker ~= '{_ENDED}' then
        local is_pending = redis.call('ZSCORE', outbox, ids[place])
        if is_marked and is_pending then return {GroupState.IN_FLIGHT:d} end
        if is_marked or is_pending then return {GroupState.EVICTED:d} end
      end
    end
  end
  return is_marked and {GroupState.ENDED:d} or {GroupState.FORGOTTEN:d}
end
local states = {{}}
for place = 3, #ARGV do states[place - 2] = read_state(ARGV[place]) end
return states
"""

# Arguments: the markers key, then groups of ids that are separated by spaces.
_UNMARK = f"""{_SPLIT}
for place = 2, #ARGV do
  for _, ids in ipairs(split(ARGV[place])) do redis.call('HDEL', ARGV[1], unpack(ids)) end
end
"""

# Arguments: the outbox and attempts keys, then the id, score and attempts of each check.
_POSTPONE = """
for place = 3, #ARGV, 3 do
  if redis.call('ZSCORE', ARGV[1], ARGV[place]) then
    redis.call('ZADD', ARGV[1], ARGV[place + 1], ARGV[place])
    redis.call('HSET', ARGV[2], ARGV[place], ARGV[place + 2])
  end
end
"""


# Arguments: the result key, id and result of each check.
_REPLACE_RESULTS = """
for place = 1, #ARGV, 3 do
  if redis.pcall('HEXISTS', ARGV[place], ARGV[place + 1]) == 1 then
    redis.call('HSET', unpack(ARGV, place, place + 2))
  end
end
"""


class Pending(NamedTuple):
    """A check whose next attempt is due."""

    id: str
    due: int  # microseconds of the outbox's clock
    attempts: int  # times it was re-sent


class Outbox:
    """The sorted set of pending ids, each scored by the time of its next attempt (microseconds of its clock)."""

    def __init__(self, client: redis.Redis, replicas: int = 0) -> None:
        """`replicas` is the number of replicas that must confirm an id before it counts as added."""
        self._client = client
        self._replicas = replicas
        self._add = Script(client, _ADD)
        self._finish = Script(client, _FINISH)
        self._read_group_states = Script(client, _READ_GROUP_STATES)
        self._unmark = Script(client, _UNMARK)
        self._postpone = Script(client, _POSTPONE)

    def add(
        self,
        ids: Sequence[str],
        grace: int,
        *,
        write: Write = UNNUMBERED,
        counting: Sequence[Command] = (),
        marks: bool = False,
    ) -> int:
        """Add ids, first due after `grace` microseconds, and run the `counting` commands. Return the outbox's size.

        `counting` holds the Redis commands that update counters. `write` is an idempotency key. With `marks`, the
        ids are a group of an intake file: the write leaves their markers, and does nothing if they exist already.

        Takes one round trip. A retry with the same `write` is safe, even if the checks have ended since. Without
        `write`, a retry repeats `counting`. Raises StoreUnavailable.
        """
        keys = (store.CLOCK, store.OUTBOX, store.WRITERS + write.writer, store.INTAKE_GROUPS if marks else "")
        initial_clock = requested_at(ids[0])
        with store.translate_errors():
            args: list[str | bytes | int] = [*keys, write.number, initial_clock, grace, len(ids), *ids]
            args.append(orjson.dumps(counting))
            if not self._replicas:
                return cast(int, self._add(*args))
            pipe = self._client.pipeline(transaction=False)
            pipe.eval(_ADD, 0, *args)
            return int(self._execute_confirmed(pipe)[0])

    def read_group_states(self, groups: Sequence[str]) -> list[GroupState]:
        """Return the state of each group of ids, which spaces separate. Raises StoreUnavailable."""
        states = []
        with store.translate_errors():
            for chunk in batched(groups, _GROUPS_PER_CALL, strict=False):
                states += self._read_group_states(store.INTAKE_GROUPS, store.OUTBOX, *chunk)
        return list(map(GroupState, states))

    def unmark(self, groups: Sequence[str]) -> None:
        """Delete the markers of groups of ids, which spaces separate. Raises StoreUnavailable."""
        with store.translate_errors():
            for chunk in batched(groups, _GROUPS_PER_CALL, strict=False):
                self._unmark(store.INTAKE_GROUPS, *chunk)

    def clock(self, start: int, step: int = 0) -> int:
        """Advance the clock by `step` and return its time in microseconds. A new clock begins at `start`.

        Replicas that confirm this write also have every check due by then. Raises StoreUnavailable.
        """
        with store.translate_errors():
            pipe = self._client.pipeline(transaction=False)
            pipe.eval(_ADVANCE_CLOCK, 0, store.CLOCK, store.OUTBOX, start, step)
            return int(self._execute_confirmed(pipe)[0])

    def _execute_confirmed(self, pipe: Pipeline) -> list[Any]:
        """Execute a pipeline of writes and return its replies, once enough replicas confirm them."""
        if not self._replicas:
            return pipe.execute()
        pipe.wait(self._replicas, REPLICATION_TIMEOUT)
        *answers, confirmations = pipe.execute()
        if confirmations < self._replicas:
            raise StoreUnavailable(
                _("réplicas que confirman la escritura: {n} de {asked}", n=confirmations, asked=self._replicas)
            )
        return answers

    def check(self) -> None:
        """Raise StoreUnavailable unless the store accepts writes. Changes nothing."""
        with store.translate_errors():
            self._client.setrange(store.CLOCK, 0, "")

    def size(self) -> int:
        """Count the checks in flight."""
        with store.translate_errors():
            return int(self._client.zcard(store.OUTBOX))

    def holds(self, check_id: str) -> bool:
        """Tell whether the check is in flight."""
        with store.translate_errors():
            return self._client.zscore(store.OUTBOX, check_id) is not None

    def in_flight(self, ids: Sequence[str]) -> list[str]:
        """Return those of `ids` that are in flight."""
        pending: list[str] = []
        for chunk in batched(ids, _CHUNK, strict=False):
            with store.translate_errors():
                scores = self._client.zmscore(store.OUTBOX, list(chunk))
            pending += [check_id for check_id, score in zip(chunk, scores, strict=True) if score is not None]
        return pending

    def due(self, now: int, limit: int) -> list[Pending]:
        """Return up to `limit` checks that are due by `now`, with their resend counts."""
        with store.translate_errors():
            scored = cast(
                "list[tuple[str, float]]",
                self._client.zrange(
                    store.OUTBOX, cast(int, "-inf"), now, byscore=True, offset=0, num=limit, withscores=True
                ),
            )
            if not scored:
                return []
            ids = [check_id for check_id, _due in scored]
            attempts = cast("list[str | None]", self._client.hmget(store.ATTEMPTS, ids))
        rows = ((check_id, due, count) for (check_id, due), count in zip(scored, attempts, strict=True))
        pending = entries.decode_entries(store.OUTBOX, rows, _decode_pending)
        if len(pending) < len(scored):
            self._drop_invalid_ids(now, limit)
        return pending

    def _drop_invalid_ids(self, now: int, limit: int) -> None:
        """Remove members that are not valid ids. They can never end, and would block the checks behind them."""
        command = ("ZRANGE", store.OUTBOX, "-inf", now, "BYSCORE", "LIMIT", 0, limit)
        invalid = [raw for raw in entries.fetch_bytes(self._client, *command) if not _is_id(raw)]
        if invalid:
            with store.translate_errors():
                self._client.zrem(store.OUTBOX, *invalid)

    def postpone(self, checks: Sequence[Pending]) -> None:
        """Store each check's next due time and resend count. Ids that have left the outbox are not added back."""
        with store.translate_errors():
            args = [value for check in checks for value in (check.id, check.due, check.attempts)]
            self._postpone(store.OUTBOX, store.ATTEMPTS, *args)

    def finish(self, ids: Sequence[str]) -> None:
        """Remove the checks whose results are in this store, mark them as ended, and update `latest_ended`."""
        keys = (store.OUTBOX, store.ATTEMPTS, store.LATEST_ENDED, store.INTAKE_GROUPS, store.RESULTS)
        with store.translate_errors():
            for chunk in batched(ids, _CHUNK, strict=False):
                self._finish(*keys, *chunk)

    def replace_results(self, checks: Sequence[Check]) -> None:
        """Overwrite the stored results of these checks, unless they were trimmed. Raises StoreUnavailable."""
        args = [value for check in checks for value in (make_result_key(check.id), check.id, encode_result(check))]
        with store.translate_errors():
            self._client.eval(_REPLACE_RESULTS, 0, *args)

    def latest_ended(self) -> int:
        """Return the greatest score of an ended check, or 0 if none has ended.

        Resent checks are excluded, because their score no longer reflects their acceptance time.
        """
        with store.translate_errors():
            return int(cast("str | None", self._client.get(store.LATEST_ENDED)) or 0)

    def latest(self, limit: int, overdue: int | None = None) -> list[str]:
        """Return the ids in flight among the `limit` with the latest due times, newest request first.

        Checks that have a result and only await the log manager are excluded. With `overdue`, only checks overdue by at
        least that many microseconds are considered.
        """
        with store.translate_errors():
            max_score = "+inf"
            if overdue is not None:
                now = int(cast("str | None", self._client.get(store.CLOCK)) or 0)
                max_score = str(now - overdue)
            members = cast(
                "list[str]",
                self._client.zrange(
                    store.OUTBOX, cast(int, max_score), cast(int, "-inf"), desc=True, byscore=True, offset=0, num=limit
                ),
            )
        valid_ids = entries.decode_entries(store.OUTBOX, members, parse_id)
        return self.without_result(sorted(valid_ids, reverse=True))

    def without_result(self, ids: Sequence[str]) -> list[str]:
        """Return those of `ids` that have no stored result."""
        pipe = self._client.pipeline(transaction=False)
        for check_id in ids:
            pipe.hexists(make_result_key(check_id), check_id)
        return [check_id for check_id, has_ended in zip(ids, entries.fetch_replies(pipe), strict=True) if not has_ended]

    def all_ids(self) -> list[str]:
        """Return every id in flight (for reconciliation)."""
        with store.translate_errors():
            return cast("list[str]", self._client.zrange(store.OUTBOX, 0, -1))


def _is_id(raw: bytes) -> bool:
    try:
        return parse_id(raw.decode()) == raw.decode()
    except ValueError, MalformedMessage:
        return False


def _decode_pending(row: tuple[str, float, str | None]) -> Pending:
    check_id, due, attempts = row
    count = 0  # also if the stored count is corrupt
    if attempts and attempts.isdecimal() and len(attempts) < 10:
        count = int(attempts)
    return Pending(parse_id(check_id), int(max(due, 0)), count)  # a score can be -inf
