"""The outbox: the ids of all accepted checks that have not ended, in the broker's store (promises P1 and P2).

Its scores are times of a clock of its own, in the store: the leader of the re-sending sets it on by the time that
passed for it. It stands while there is no leader or no broker, and no machine's wall clock moves it (decision 0011).
"""

from collections.abc import Sequence
from typing import Any, NamedTuple, cast

import orjson
import redis
from redis.client import Pipeline

from comun import store
from comun.errors import MalformedMessage, StoreUnavailable
from comun.i18n.language import _
from comun.ids import parse_id, requested_at
from comun.store import IS_NEW, RUN, UNNUMBERED, Command, Write, entries
from comun.store.script import Script

REPLICATING = 500  # milliseconds that replicas have to say that they have it
_CHUNK = 1_000  # words in one command of a script; Lua's stack holds 8,000

# Arguments: the keys of clock, outbox and writer, the number of the write (0: it has none), when the clock starts,
# the grace period, how many ids, the ids, then the commands that count them. Answers how many are pending.
_ADD = f"""{RUN}{IS_NEW}
local clock, outbox, writer, number, start, grace, count = unpack(ARGV, 1, 7)
local now = redis.call('GET', clock)  -- a key of the wrong type fails here, before the write is noted as done
local pending = redis.call('ZCARD', outbox)
if number == '0' or is_new(writer, number) then
  if not now then redis.call('SET', clock, start) end
  local due = string.format('%.0f', (tonumber(now) or tonumber(start)) + grace)
  for place = 8, 7 + count do
    pending = pending + redis.call('ZADD', outbox, 'NX', due, ARGV[place])
  end
  run(ARGV[8 + count])
else
  redis.call('EXPIRE', writer, 86400)  -- writes, or nobody could wait until replicas have what was written before
end
return pending
"""

# Arguments: the keys of outbox, attempts and latest ended, how the keys of the ends begin, then up to 1,000 ids.
# A check whose end this store has not seen stays: the store is that of a moment ago (a replica became the primary, or
# the power failed), and the check will end in it once more, and be counted.
_FINISH = """
local outbox, attempts, latest, results = unpack(ARGV, 1, 4)
local ids = {}
for place = 5, #ARGV do
  local id = ARGV[place]
  local second = math.floor(tonumber(string.sub(id, 1, 8) .. string.sub(id, 10, 13), 16) / 1000)
  if redis.pcall('HEXISTS', results .. second, id) ~= 0 then ids[#ids + 1] = id end
end
if #ids == 0 then return end
local scores = redis.call('ZMSCORE', outbox, unpack(ids))
local retried = redis.call('EXISTS', attempts) == 1 and redis.call('HMGET', attempts, unpack(ids)) or {}
local greatest = 0
for place, score in ipairs(scores) do
  if score and not retried[place] then greatest = math.max(greatest, tonumber(score)) end
end
if greatest > (tonumber(redis.call('GET', latest) or 0) or 0) then
  redis.call('SET', latest, string.format('%.0f', greatest))
end
redis.call('ZREM', outbox, unpack(ids))
redis.call('HDEL', attempts, unpack(ids))
"""

# Arguments: the keys of outbox and attempts, then id, score and attempts of each.
_POSTPONE = """
for place = 3, #ARGV, 3 do
  if redis.call('ZSCORE', ARGV[1], ARGV[place]) then
    redis.call('ZADD', ARGV[1], ARGV[place + 1], ARGV[place])
    redis.call('HSET', ARGV[2], ARGV[place], ARGV[place + 2])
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
        """`replicas`: how many must have an id before it counts as put in."""
        self._client = client
        self._replicas = replicas
        self._add = Script(client, _ADD)
        self._finish = Script(client, _FINISH)
        self._postpone = Script(client, _POSTPONE)

    def add(
        self,
        ids: Sequence[str],
        grace: int,
        *,
        write: Write = UNNUMBERED,
        counting: Sequence[Command] = (),
        within: float | None = None,
    ) -> int:
        """Put ids in, first attempt after `grace` (microseconds), and count them; return how many are pending now.

        One round trip. Safe to repeat with the same `write`, also when the ids have ended since; without one only
        the adding is. `within`: see `Script`; replicas are waited for all the same. Raises StoreUnavailable.
        """
        keys = (store.CLOCK, store.OUTBOX, store.WRITERS + write.writer)
        start = requested_at(ids[0])
        with store.translated():
            args: list[str | bytes | int] = [*keys, write.number, start, grace, len(ids), *ids, orjson.dumps(counting)]
            if not self._replicas:
                return cast(int, self._add(*args, within=within))
            pipe = self._client.pipeline(transaction=False)
            pipe.eval(_ADD, 0, *args)
            return int(self._confirmed(pipe)[0])

    def clock(self, start: int, step: int = 0) -> int:
        """Set the clock on by a step and return its time (microseconds); it begins at `start`.

        What is due by then was put in before, so replicas that confirm this have it. Raises StoreUnavailable.
        """
        with store.translated():
            pipe = self._client.pipeline(transaction=False)
            pipe.set(store.CLOCK, start, nx=True)
            pipe.incrby(store.CLOCK, step)
            return int(self._confirmed(pipe)[1])

    def _confirmed(self, pipe: Pipeline) -> list[Any]:
        """Run a pipeline that writes, and return its answers once enough replicas have that."""
        if self._replicas:
            pipe.wait(self._replicas, REPLICATING)
        answers: list[Any] = pipe.execute()
        if self._replicas and (having := answers.pop()) < self._replicas:
            raise StoreUnavailable(
                _("réplicas que confirman la escritura: {n} de {asked}", n=having, asked=self._replicas)
            )
        return answers

    def check(self) -> None:
        """Raise StoreUnavailable unless the store takes writes; this one writes nothing."""
        with store.translated():
            self._client.setrange(store.CLOCK, 0, "")

    def size(self) -> int:
        """Count the checks in flight."""
        with store.translated():
            return int(self._client.zcard(store.OUTBOX))

    def holds(self, check_id: str) -> bool:
        """Tell whether the check is in flight."""
        with store.translated():
            return self._client.zscore(store.OUTBOX, check_id) is not None

    def in_flight(self, ids: Sequence[str]) -> list[str]:
        """Return which of these checks are in flight."""
        found: list[str] = []
        for first in range(0, len(ids), _CHUNK):
            part = list(ids[first : first + _CHUNK])
            with store.translated():
                scores = self._client.zmscore(store.OUTBOX, part)
            found += [check_id for check_id, score in zip(part, scores, strict=True) if score is not None]
        return found

    def due(self, now: int, limit: int) -> list[Pending]:
        """Return up to `limit` checks whose next attempt was to be made by `now`, and how often they were re-sent."""
        with store.translated():
            found = cast(
                "list[tuple[str, float]]",
                self._client.zrange(
                    store.OUTBOX, cast(int, "-inf"), now, byscore=True, offset=0, num=limit, withscores=True
                ),
            )
            if not found:
                return []
            attempts = cast("list[str | None]", self._client.hmget(store.ATTEMPTS, [check_id for check_id, _ in found]))
        rows = ((check_id, due, count) for (check_id, due), count in zip(found, attempts, strict=True))
        pending = entries.decoded(store.OUTBOX, rows, _pending)
        if len(pending) < len(found):
            self._drop_strangers(now, limit)
        return pending

    def _drop_strangers(self, now: int, limit: int) -> None:
        """Take out what is no id: it can never end, and the checks wait behind it."""
        command = ("ZRANGE", store.OUTBOX, "-inf", now, "BYSCORE", "LIMIT", 0, limit)
        strangers = [raw for raw in entries.undecoded(self._client, *command) if not _is_id(raw)]
        if strangers:
            with store.translated():
                self._client.zrem(store.OUTBOX, *strangers)

    def postpone(self, checks: Sequence[Pending]) -> None:
        """Keep when the next attempt of each is due and how often it was sent; ids that have left stay out."""
        with store.translated():
            parts = [word for each in checks for word in (each.id, each.due, each.attempts)]
            self._postpone(store.OUTBOX, store.ATTEMPTS, *parts)

    def finish(self, ids: Sequence[str]) -> None:
        """Take ended checks out, if this store knows their ends, and remember when the last of all was accepted."""
        with store.translated():
            for first in range(0, len(ids), _CHUNK):
                keys = (store.OUTBOX, store.ATTEMPTS, store.LATEST_ENDED, store.RESULTS)
                self._finish(*keys, *ids[first : first + _CHUNK])

    def latest_ended(self) -> int:
        """Return when the first attempt was due of the check accepted last among those that ended, 0 if none has.

        What was re-sent is left out: its time is no longer that of its acceptance.
        """
        with store.translated():
            return int(cast("str | None", self._client.get(store.LATEST_ENDED)) or 0)

    def latest(self, limit: int, overdue: int | None = None) -> list[str]:
        """Return up to `limit` ids in flight, newest request first, of those whose next attempt is farthest.

        None that has ended and waits here for the log manager, which may be away for long. `overdue`: only those whose
        next attempt was to be made so long ago, microseconds.
        """
        with store.translated():
            last = "+inf"
            if overdue is not None:
                last = str(int(cast("str | None", self._client.get(store.CLOCK)) or 0) - overdue)
            found = cast(
                "list[str]",
                self._client.zrange(
                    store.OUTBOX, cast(int, last), cast(int, "-inf"), desc=True, byscore=True, offset=0, num=limit
                ),
            )
        ids = sorted(entries.decoded(store.OUTBOX, found, parse_id), reverse=True)
        pipe = self._client.pipeline(transaction=False)
        for check_id in ids:
            pipe.hexists(f"{store.RESULTS}{requested_at(check_id) // 1_000_000}", check_id)
        return [check_id for check_id, has_ended in zip(ids, entries.answers(pipe), strict=True) if not has_ended]

    def all_ids(self) -> list[str]:
        """Return every id in flight (for reconciliation)."""
        with store.translated():
            return cast("list[str]", self._client.zrange(store.OUTBOX, 0, -1))


def _is_id(raw: bytes) -> bool:
    try:
        return parse_id(raw.decode()) == raw.decode()
    except (ValueError, MalformedMessage):
        return False


def _pending(row: tuple[str, float, str | None]) -> Pending:
    check_id, due, attempts = row
    count = int(attempts) if attempts and attempts.isdecimal() and len(attempts) < 10 else 0
    return Pending(parse_id(check_id), int(max(due, 0)), count)  # a score can be -inf
