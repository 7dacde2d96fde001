"""The Redis adapter for the call center's counters, latency sketches and lists of recent checks.

`accepted` and `ended` build the counting commands for `Tally`; the panel, the API and the metrics read the counters.
Memory use is bounded at any load (see docs/storage.md).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import groupby

import orjson
import redis
from redis.client import Pipeline

from comun import store
from comun.messages import LEGS, Check, Status
from comun.store import IS_NEW, RUN, UNNUMBERED, Command, Write, entries
from comun.store.script import Script
from monitor.observability.batch_counters import aggregate
from monitor.observability.counter_commands import (
    chunk_commands,
    chunk_key,
    decode_check,
    encode_check,
    get_bytes,
    grow,
    push,
)
from monitor.observability.latency_sketch import BUCKETS
from monitor.observability.time_buckets import (
    LEVELS,
    Chunk,
    Count,
    Increments,
    Level,
    placed,
    placed_sketches,
    unpack,
    unpack_sketches,
)

RECENT = 200  # ended checks kept for the panel and alerts, and per status for /api/checks
LEGS_KEPT = 180  # seconds that a minute's per-hop latency sketches are kept, from its start

# Arguments: the writer's key, the write's sequence number (0: no deduplication), the counting commands.
_COUNT = f"""{RUN}{IS_NEW}
if ARGV[2] == '0' or is_new(ARGV[1], ARGV[2]) then run(ARGV[3]) end
"""


class CounterStore:
    """Time buckets at three resolutions, all-time totals and the most recent checks."""

    levels = LEVELS

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._count = Script(client, _COUNT)

    def count(
        self,
        increments: Increments,
        totals: Mapping[str, int],
        write: Write = UNNUMBERED,
        besides: Sequence[Command] = (),
    ) -> None:
        """Atomically increment time buckets and totals, and run the extra commands in `besides`.

        Idempotent for the same `write`. Raises StoreUnavailable.
        """
        counting = (*chunk_commands(store.BUCKETS, placed(increments)), *_total_commands(totals), *besides)
        with store.translated():
            self._count(store.WRITERS + write.writer, write.number, orjson.dumps(counting))

    def chunks(self, wanted: Sequence[Chunk]) -> dict[Chunk, Sequence[int]]:
        """Read whole chunks in one round trip. Raises StoreUnavailable."""
        return self._read(store.BUCKETS, wanted, unpack)

    def sketches(self, wanted: Sequence[Chunk]) -> dict[Chunk, Sequence[int]]:
        """Read whole chunks of latency sketches in one round trip. Raises StoreUnavailable."""
        return self._read(store.SKETCHES, wanted, unpack_sketches)

    def _read(
        self, kind: str, wanted: Sequence[Chunk], unpack: Callable[[bytes | None, Level], Sequence[int]]
    ) -> dict[Chunk, Sequence[int]]:
        pipe = self._client.pipeline(transaction=False)
        for chunk in wanted:
            get_bytes(pipe, chunk_key(kind, chunk))
        return {chunk: unpack(raw, chunk.level) for chunk, raw in zip(wanted, entries.answers(pipe), strict=True)}

    def totals(self) -> dict[str, int]:
        """Read the all-time totals by name. Raises StoreUnavailable."""
        return decode_totals(entries.answer(self._client, "HGETALL", store.TOTALS))

    def watched_since(self) -> int | None:
        """Read the epoch second at which monitoring first started. Raises StoreUnavailable."""
        return decode_second(entries.answer(self._client, "GET", store.WATCHED_SINCE))

    def arrived(self) -> list[Check]:
        """Read the most recently ended checks, in the order in which they ended. Raises StoreUnavailable."""
        packed = entries.answer(self._client, "LRANGE", store.RECENT, 0, RECENT - 1)
        return entries.decoded(store.RECENT, reversed(packed or []), decode_check)

    def recent(self, limit: int = RECENT, status: Status | None = None) -> list[Check]:
        """Read the most recently ended checks, newest request first. Raises StoreUnavailable."""
        key = store.RECENT if status is None else f"{store.RECENT}:{status}"
        return decode_recent(entries.answer(self._client, "LRANGE", key, 0, limit - 1))


def ended(checks: Sequence[Check], duplicates: int, deadline: float) -> list[Command]:
    """Return the Redis commands that count newly ended checks: about 30, whatever the batch size."""
    buckets, sketches, legs, totals = aggregate(checks, deadline)
    if duplicates:
        totals["duplicates"] += duplicates
    return [
        *chunk_commands(store.BUCKETS, placed(buckets)),
        *chunk_commands(store.SKETCHES, placed_sketches(sketches)),
        *_leg_commands(legs),
        *_total_commands(totals),
        *_recent_commands(checks),
    ]


def accepted(checks: Iterable[Check]) -> list[Command]:
    """Return the Redis commands that count accepted checks. The chunks get their expiry later, from `ended`."""
    seconds = groupby([check.trail[0] // 1_000_000 for check in checks])
    return [command for second, same in seconds for command in _accepted(second, len(list(same)))]


@lru_cache(maxsize=256)
def _accepted(second: int, count: int) -> list[Command]:
    chunks = placed({second: {Count.ACCEPTED: count}}).items()
    grown = [command for chunk, places in chunks for command in grow(chunk_key(store.BUCKETS, chunk), places)]
    return [*grown, *_total_commands({"accepted": count})]


def ask_chunk(pipe: Pipeline, chunk: Chunk) -> None:
    """Queue the read of a chunk on a pipeline. Decode the reply with `unpack`."""
    get_bytes(pipe, chunk_key(store.BUCKETS, chunk))


def ask_legs(pipe: Pipeline, minute: int) -> None:
    """Queue the read of a minute's per-hop sketches on a pipeline. Decode the reply with `unpack_legs`."""
    get_bytes(pipe, f"{store.LEGS}{minute}")


def unpack_legs(raw: bytes | None) -> list[int]:
    """Decode the latency sketches of the four legs into one concatenated list."""
    size = len(LEGS) * BUCKETS * 4
    data = (raw or b"").ljust(size, b"\0")[:size]
    return [int.from_bytes(data[place : place + 4], "big") for place in range(0, len(data), 4)]


def decode_recent(found: Iterable[str] | None) -> list[Check]:
    """Decode entries of a list of recent checks, newest request first."""
    checks = entries.decoded(store.RECENT, found or (), decode_check)
    return sorted(checks, key=lambda check: check.id, reverse=True)


def decode_totals(found: Mapping[str, str] | None) -> dict[str, int]:
    """Decode the hash of all-time totals."""
    return dict(entries.decoded(store.TOTALS, (found or {}).items(), lambda entry: (entry[0], _count(entry[1]))))


def decode_second(text: str | None) -> int | None:
    """Decode the epoch second at which monitoring first started."""
    return entries.first(store.WATCHED_SINCE, text, lambda text: int(entries.moment(int(text))))


def _count(text: str) -> int:
    if not -(2**63) <= (count := int(text)) < 2**63:
        raise ValueError("not a count")
    return count


def _leg_commands(legs: Mapping[int, Mapping[int, int]]) -> Iterable[Command]:
    for minute, places in legs.items():
        yield from grow(f"{store.LEGS}{minute}", places)
        yield "EXPIREAT", f"{store.LEGS}{minute}", minute * 60 + LEGS_KEPT


def _total_commands(totals: Mapping[str, int]) -> Iterable[Command]:
    for name, count in totals.items():
        yield "HINCRBY", store.TOTALS, name, str(count)


def _recent_commands(checks: Sequence[Check]) -> Iterable[Command]:
    newest = sorted(checks, key=lambda check: check.id)
    lists: dict[str, list[Check]] = {store.RECENT: newest[-RECENT:]}
    for status in (Status.UNAVAILABLE, Status.AVAILABLE, Status.UNANSWERED):
        lists[f"{store.RECENT}:{status}"] = [check for check in newest if check.status is status][-RECENT:]
    for key, added in lists.items():
        yield from push(key, [encode_check(check) for check in added], RECENT)
