"""Check results in Redis. The first result of a check wins, and the last `MONITOR_RESULTS_KEPT` are retained."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Protocol, cast

import orjson
import redis

from comun import store
from comun.checks import Check
from comun.store import RUN, SET_ASIDE, UNNUMBERED, Command, Write, entries
from comun.store.result_codec import decode_result, encode_result, make_result_key
from comun.store.script import Script


class Counting(Protocol):
    """The interface through which the request path reports counts to `observatorio.counters`."""

    def accepted(self, checks: Iterable[Check]) -> list[Command]:
        """Return the Redis commands that count accepted checks; they run atomically with the outbox write."""

    def ended(self, checks: Sequence[Check], duplicates: int) -> list[Command]:
        """Return the Redis commands that count newly ended checks; they run atomically with storing the results."""

    def refused(self, ids: Iterable[str], why: BaseException, *, unless: Write = UNNUMBERED) -> None:
        """Count requests that were refused with a 503. Must work while the store is unavailable.

        `unless` is the failed write of these checks, which may still reach the store. Only the first of the two to
        arrive is counted.
        """

    def resent(self, count: int) -> None:
        """Count re-sent checks."""


# Stores and counts results atomically, so that a killed worker neither loses nor repeats a count (cost: decision 0008).
# Arguments: the outbox key; the batch key (may be empty); the number of parts; for each part a bucket key, the number
# of checks, their ids and their results; then the counting commands. A check is new if it is in the outbox and has no
# stored result. If any check is not new, nothing is stored, and the script returns the index and stored result (or '')
# of each such check. A batch that is repeated under the same batch key is not counted again.
_SETTLE = f"""{RUN}
local known, parts, place = {{}}, {{}}, 4
local seen = 0
for _ = 1, tonumber(ARGV[3]) do
  local key, count = ARGV[place], tonumber(ARGV[place + 1])
  local first, last = place + 2, place + 1 + count
  local ends = redis.pcall('HMGET', key, unpack(ARGV, first, last))
  if ends.err then
    set_aside(key)  -- nothing of ours has this type
    ends = {{}}
  end
  local scores = redis.call('ZMSCORE', ARGV[1], unpack(ARGV, first, last))
  local told = {{}}
  for i = 1, count do
    if ends[i] == '' then ends[i] = false end
    if ends[i] or not scores[i] then
      known[#known + 1] = tostring(seen + i - 1)
      known[#known + 1] = ends[i] or ''
    end
    told[2 * i - 1], told[2 * i] = ARGV[first + i - 1], ARGV[last + i]
  end
  parts[#parts + 1] = {{key, told}}
  seen = seen + count
  place = last + count + 1
end
if #known > 0 then return known end
for _, part in ipairs(parts) do redis.call('HSET', part[1], unpack(part[2])) end
if ARGV[2] == '' or redis.call('SET', ARGV[2], 1, 'NX', 'EX', 86400) then run(ARGV[place]) end
return known
"""

# Deletes one second's results, except those of checks still in the outbox. Arguments: the outbox, count and index keys;
# the prefix of bucket keys; the number of results to keep; the number of seconds to skip. Returns 'enough' (nothing to
# trim), 'pinned' (some results had to stay) or 'dropped'.
_TRIM = f"""{SET_ASIDE}
local outbox, count, index = unpack(ARGV, 1, 3)
local seconds = redis.call('ZRANGE', index, ARGV[6], ARGV[6] + 1)
if #seconds < 2 or (tonumber(redis.call('GET', count) or 0) or 0) <= tonumber(ARGV[5]) then return 'enough' end
local key = ARGV[4] .. seconds[1]
if redis.call('TYPE', key).ok ~= 'hash' then set_aside(key) end
local ids, ended = redis.call('HKEYS', key), {{}}
for first = 1, #ids, 1000 do
  local last = math.min(first + 999, #ids)
  for place, score in ipairs(redis.call('ZMSCORE', outbox, unpack(ids, first, last))) do
    if not score then ended[#ended + 1] = ids[first + place - 1] end
  end
end
for first = 1, #ended, 1000 do redis.call('HDEL', key, unpack(ended, first, math.min(first + 999, #ended))) end
redis.call('DECRBY', count, #ended)
if #ended < #ids then return 'pinned' end
redis.call('ZREM', index, seconds[1])
return 'dropped'
"""
_PART = 1_000  # checks per Redis command; Lua's stack holds 8,000 values
_MAX_TRIM_STEPS = 1_000  # maximum one-second buckets examined per trim


class Results:
    """Stores one Redis hash per second of request time: id → status and hop times. 133 bytes per check under load."""

    def __init__(self, client: redis.Redis, counting: Counting) -> None:
        self._client = client
        self._counting = counting
        self._settle = Script(client, _SETTLE)
        self._trim = Script(client, _TRIM)

    def settle(self, checks: Sequence[Check]) -> tuple[list[Check], list[bool]]:
        """Store and count the results of checks that have none yet. One round trip, or two with duplicates.

        Returns two lists parallel to `checks`: the winning (first) result, and whether the given check is that result.
        Safe to retry: a stored result that is identical to the microsecond is recognised as this call's own. Raises
        StoreUnavailable.
        """
        outcomes = {check.id: check for check in reversed(checks)}  # the first occurrence of each id wins
        winners = set(outcomes)
        unsettled = list(reversed(outcomes.values()))
        # The script stores all checks or none. If some are not new, take those out and try again.
        while conflicts := self._store_if_new(unsettled, checks[0], duplicates=len(checks) - len(winners)):
            settled_ids = set()
            for check_id, packed in conflicts.items():
                stored = _decode_stored(check_id, packed) if packed else None
                if packed and stored is None:  # it is corrupt, so the next attempt replaces it
                    self._delete_result(check_id)
                    continue
                settled_ids.add(check_id)
                if not _is_same_result(stored, outcomes[check_id]):  # another came first; it may be trimmed by now
                    winners.discard(check_id)
                    outcomes[check_id] = stored or outcomes[check_id]
            unsettled = [check for check in unsettled if check.id not in settled_ids]
            if not unsettled and len(winners) == len(checks):  # nothing is left to store or to count
                break
        is_winner = []
        for check in checks:
            is_winner.append(check.id in winners)
            winners.discard(check.id)  # an id that is repeated in the batch wins only once
        return [outcomes[check.id] for check in checks], is_winner

    def _store_if_new(self, checks: Sequence[Check], first: Check, duplicates: int) -> dict[str, str]:
        """Store the checks if all are new. Otherwise return id → stored result (or "") for those that are not.

        The id and last timestamp of `first` identify the batch, so that a retry does not count its duplicates again.
        """
        batch_key = f"{store.WRITERS}{first.id}:{first.trail[-1]}" if duplicates else ""
        parts = _split_by_second(checks)
        args: list[str | bytes | int] = [store.OUTBOX, batch_key, len(parts)]
        for second, part in parts:
            args += (f"{store.RESULTS}{second}", len(part))
            args += [check.id for check in part]
            args += map(encode_result, part)

        seconds = dict.fromkeys(second for second, _part in parts)
        commands: list[Command] = [("ZADD", store.RESULTS_INDEX, second, second) for second in seconds]
        commands.append(("INCRBY", store.RESULTS_COUNT, len(checks)))
        commands += self._counting.ended(checks, duplicates)
        with store.translate_errors():
            reply = cast("list[str]", self._settle(*args, orjson.dumps(commands)))

        # The reply alternates a check's position in the call and its stored result.
        sent_ids = [check.id for _second, part in parts for check in part]
        conflicting_ids = [sent_ids[int(position)] for position in reply[::2]]
        return dict(zip(conflicting_ids, reply[1::2], strict=True))

    def _delete_result(self, check_id: str) -> None:
        with store.translate_errors():
            self._client.hdel(make_result_key(check_id), check_id)

    def get(self, check_id: str) -> Check | None:
        """Return a check's result, or None if it has not ended or its result was trimmed."""
        pipe = self._client.pipeline(transaction=False)
        pipe.hget(make_result_key(check_id), check_id)
        packed = entries.fetch_replies(pipe)[0]
        return _decode_stored(check_id, packed) if packed else None

    def trim(self, kept: int) -> None:
        """Delete the oldest results, a second at a time, until at most `kept` remain.

        The newest second and the results of checks still in the outbox are never deleted.
        """
        keys = (store.OUTBOX, store.RESULTS_COUNT, store.RESULTS_INDEX, store.RESULTS)
        pinned = 0
        with store.translate_errors():
            for _ in range(_MAX_TRIM_STEPS):
                outcome = cast(str, self._trim(*keys, kept, pinned))
                if outcome == "enough":
                    return
                if outcome == "pinned":
                    pinned += 1


def _is_same_result(stored: Check | None, check: Check) -> bool:
    return stored is not None and (stored.status, stored.trail) == (check.status, check.trail)


def _split_by_second(checks: Sequence[Check]) -> list[tuple[int, list[Check]]]:
    """Group checks by the second of their request. A second with more than _PART checks gets several groups."""
    checks_by_second: dict[int, list[Check]] = defaultdict(list)
    for check in checks:
        checks_by_second[check.trail[0] // 1_000_000].append(check)
    return [
        (second, bucket[start : start + _PART])
        for second, bucket in checks_by_second.items()
        for start in range(0, len(bucket), _PART)
    ]


def _decode_stored(check_id: str, packed: str) -> Check | None:
    """Decode a stored result; return None if it is corrupt."""
    return entries.decode_single(store.RESULTS, packed, lambda packed: decode_result(check_id, packed))
