"""Redis commands and encodings that the counters of the call center and of the named targets share."""

from collections.abc import Iterable, Mapping
from itertools import batched

from redis.client import NEVER_DECODE, Pipeline

from comun.checks import Check
from comun.ids import parse_id
from comun.store import Command
from comun.store.result_codec import decode_result, encode_result
from observatorio.counters.time_buckets import Chunk, ChunkIncrements

COUNTERS_PER_COMMAND = 500  # counters per BITFIELD command; Lua's stack holds 8,000 values
ITEMS_PER_COMMAND = 1_000  # list entries per command, for the same reason


def make_chunk_key(prefix: str, chunk: Chunk) -> str:
    """Return a chunk's key in the store."""
    return f"{prefix}{chunk.level.letter}:{chunk.number}"


def increment_chunks(prefix: str, counters: ChunkIncrements) -> Iterable[Command]:
    """Yield the commands that increment chunks and set their expiry."""
    for chunk, offsets in counters.items():
        yield from increment_counters(make_chunk_key(prefix, chunk), offsets)
        yield "EXPIREAT", make_chunk_key(prefix, chunk), chunk.expires


def increment_counters(key: str, places: Mapping[int, int]) -> Iterable[Command]:
    """Yield the commands that increment a string's 32-bit counters, by offset."""
    for batch in batched(places.items(), COUNTERS_PER_COMMAND, strict=False):
        operations: list[str | int] = []
        for offset, count in batch:
            operations += ("INCRBY", "u32", f"#{offset}", str(count))
        yield "BITFIELD", key, "OVERFLOW", "SAT", *operations


def push_items(key: str, items: list[str], kept: int, command: str = "LPUSH") -> Iterable[Command]:
    """Yield the commands that add items to a list and keep its first `kept`."""
    for batch in batched(items, ITEMS_PER_COMMAND, strict=False):
        yield command, key, *batch
    if items:
        yield "LTRIM", key, 0, kept - 1


def get_bytes(pipe: Pipeline, key: str) -> None:
    pipe.execute_command("GET", key, **{NEVER_DECODE: []})  # type: ignore[no-untyped-call]


def encode_check(check: Check) -> str:
    """Encode an ended check as a list entry."""
    return f"{check.id},{encode_result(check)}"


def decode_check(entry: str) -> Check:
    """Decode a list entry. Raises one of `entries.DECODE_ERRORS`."""
    check_id, packed = entry.split(",", 1)
    return decode_result(parse_id(check_id), packed)
