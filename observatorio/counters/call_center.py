"""The Redis adapter for the call center's counters, latency sketches and lists of recent checks.

`count_accepted` and `count_ended` build the counting commands for `Tally`; the dashboard reads the counters.
Memory use is bounded at any load (see docs/operations.md).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, lru_cache
from itertools import groupby

import orjson
import redis
from redis.client import Pipeline

from comun import store
from comun.checks import Check
from comun.messages import LEGS, Status
from comun.store import IS_NEW, RUN, UNNUMBERED, Command, Write, entries
from comun.store.script import Script
from observatorio.counters.batch import aggregate_batch
from observatorio.counters.commands import (
    decode_check,
    encode_check,
    get_bytes,
    increment_chunks,
    increment_counters,
    make_chunk_key,
    push_items,
)
from observatorio.counters.latency import BUCKETS
from observatorio.counters.time_buckets import (
    LEVELS,
    Chunk,
    Count,
    Increments,
    Level,
    locate_counters,
    locate_sketches,
    unpack_chunk,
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
        self._parse_count = Script(client, _COUNT)

    @property
    def client(self) -> redis.Redis:
        return self._client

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
        counting = (*increment_chunks(store.BUCKETS, locate_counters(increments)), *_total_commands(totals), *besides)
        with store.translate_errors():
            self._parse_count(store.WRITERS + write.writer, write.number, orjson.dumps(counting))

    def chunks(self, wanted: Sequence[Chunk]) -> dict[Chunk, Sequence[int]]:
        """Read whole chunks in one round trip. Raises StoreUnavailable."""
        return self._read(store.BUCKETS, wanted, unpack_chunk)

    def sketches(self, wanted: Sequence[Chunk]) -> dict[Chunk, Sequence[int]]:
        """Read whole chunks of latency sketches in one round trip. Raises StoreUnavailable."""
        return self._read(store.SKETCHES, wanted, unpack_sketches)

    def _read(
        self, kind: str, wanted: Sequence[Chunk], unpack: Callable[[bytes | None, Level], Sequence[int]]
    ) -> dict[Chunk, Sequence[int]]:
        pipe = self._client.pipeline(transaction=False)
        for chunk in wanted:
            get_bytes(pipe, make_chunk_key(kind, chunk))
        return {chunk: unpack(raw, chunk.level) for chunk, raw in zip(wanted, entries.fetch_replies(pipe), strict=True)}

    def totals(self) -> dict[str, int]:
        """Read the all-time totals by name. Raises StoreUnavailable."""
        return decode_totals(entries.fetch_reply(self._client, "HGETALL", store.TOTALS))

    def watched_since(self) -> int | None:
        """Read the epoch second at which monitoring first started. Raises StoreUnavailable."""
        return decode_second(entries.fetch_reply(self._client, "GET", store.WATCHED_SINCE))

    def arrived(self) -> list[Check]:
        """Read the most recently ended checks, in the order in which they ended. Raises StoreUnavailable."""
        packed = entries.fetch_reply(self._client, "LRANGE", store.RECENT, 0, RECENT - 1)
        return entries.decode_entries(store.RECENT, reversed(packed or []), decode_check)

    def recent(self, limit: int = RECENT, status: Status | None = None) -> list[Check]:
        """Read the most recently ended checks, newest request first. Raises StoreUnavailable."""
        key = store.RECENT if status is None else f"{store.RECENT}:{status}"
        return decode_recent(entries.fetch_reply(self._client, "LRANGE", key, 0, limit - 1))


def count_ended(checks: Sequence[Check], duplicates: int, deadline: float) -> list[Command]:
    """Return the Redis commands that count newly ended checks: about 30, whatever the batch size."""
    buckets, sketches, legs, totals = aggregate_batch(checks, deadline)
    if duplicates:
        totals["duplicates"] += duplicates
    return [
        *increment_chunks(store.BUCKETS, locate_counters(buckets)),
        *increment_chunks(store.SKETCHES, locate_sketches(sketches)),
        *_leg_commands(legs),
        *_total_commands(totals),
        *_recent_commands(checks),
    ]


def count_accepted(checks: Iterable[Check]) -> list[Command]:
    """Return the Redis commands that count accepted checks. The chunks get their expiry later, from `count_ended`."""
    seconds = groupby([check.trail[0] // 1_000_000 for check in checks])
    return [command for second, group in seconds for command in _count_accepted_in_second(second, len(list(group)))]


@lru_cache(maxsize=256)
def _count_accepted_in_second(second: int, count: int) -> list[Command]:
    chunks = locate_counters({second: {Count.ACCEPTED: count}}).items()
    commands = [
        command
        for chunk, offsets in chunks
        for command in increment_counters(make_chunk_key(store.BUCKETS, chunk), offsets)
    ]
    return [*commands, *_total_commands({"accepted": count})]


def queue_chunk_read(pipe: Pipeline, chunk: Chunk) -> None:
    """Queue the read of a chunk on a pipeline. Decode the reply with `unpack`."""
    get_bytes(pipe, make_chunk_key(store.BUCKETS, chunk))


def queue_legs_read(pipe: Pipeline, minute: int) -> None:
    """Queue the read of a minute's per-hop sketches on a pipeline. Decode the reply with `unpack_legs`."""
    get_bytes(pipe, f"{store.LEGS}{minute}")


def unpack_legs(raw: bytes | None) -> list[int]:
    """Decode the latency sketches of the four legs into one concatenated list."""
    size = len(LEGS) * BUCKETS * 4
    data = (raw or b"").ljust(size, b"\0")[:size]
    return [int.from_bytes(data[offset : offset + 4], "big") for offset in range(0, len(data), 4)]


def decode_recent(found: Iterable[str] | None) -> list[Check]:
    """Decode entries of a list of recent checks, newest request first."""
    checks = entries.decode_entries(store.RECENT, found or (), decode_check)
    return sorted(checks, key=lambda check: check.id, reverse=True)


def decode_totals(found: Mapping[str, str] | None) -> dict[str, int]:
    """Decode the hash of all-time totals."""
    return dict(
        entries.decode_entries(store.TOTALS, (found or {}).items(), lambda entry: (entry[0], _parse_count(entry[1])))
    )


def decode_second(text: str | None) -> int | None:
    """Decode the epoch second at which monitoring first started."""
    return entries.decode_single(store.WATCHED_SINCE, text, lambda text: int(entries.parse_time(int(text))))


def _parse_count(text: str) -> int:
    if not -(2**63) <= (count := int(text)) < 2**63:
        raise ValueError("not a count")
    return count


def _leg_commands(legs: Mapping[int, Mapping[int, int]]) -> Iterable[Command]:
    for minute, offsets in legs.items():
        yield from increment_counters(f"{store.LEGS}{minute}", offsets)
        yield "EXPIREAT", f"{store.LEGS}{minute}", minute * 60 + LEGS_KEPT


def _total_commands(totals: Mapping[str, int]) -> Iterable[Command]:
    for name, count in totals.items():
        yield "HINCRBY", store.TOTALS, name, str(count)


def _recent_commands(checks: Sequence[Check]) -> Iterable[Command]:
    """Yield the commands that add the newest checks to the list of all recent checks, and to that of their status."""
    newest = sorted(checks, key=lambda check: check.id)
    lists: dict[str, list[Check]] = {store.RECENT: newest[-RECENT:]}
    for status in (Status.UNAVAILABLE, Status.AVAILABLE, Status.UNANSWERED):
        lists[f"{store.RECENT}:{status}"] = [check for check in newest if check.status is status][-RECENT:]
    encode_once = cache(encode_check)  # most checks enter two lists
    for key, added in lists.items():
        yield from push_items(key, [encode_once(check) for check in added], RECENT)
