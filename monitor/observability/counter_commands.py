"""Redis commands and encodings that the counters of the call center and of the named targets share."""

from collections.abc import Iterable, Mapping

from redis.client import NEVER_DECODE, Pipeline

from comun.ids import parse_id
from comun.messages import Check
from comun.store import Command
from monitor.observability.time_buckets import Chunk, Counters
from monitor.results import read_end, write_end

GROWN_AT_ONCE = 500  # counters per BITFIELD command; Lua's stack holds 8,000 values
PUSHED_AT_ONCE = 1_000  # list entries per command, for the same reason


def chunk_key(prefix: str, chunk: Chunk) -> str:
    return f"{prefix}{chunk.level.letter}:{chunk.number}"


def chunk_commands(prefix: str, counters: Counters) -> Iterable[Command]:
    """Yield the commands that increment chunks and set their expiry."""
    for chunk, places in counters.items():
        yield from grow(chunk_key(prefix, chunk), places)
        yield "EXPIREAT", chunk_key(prefix, chunk), chunk.expires


def grow(key: str, places: Mapping[int, int]) -> Iterable[Command]:
    """Yield the commands that increment a string's 32-bit counters, by offset."""
    items = list(places.items())
    for first in range(0, len(items), GROWN_AT_ONCE):
        operations: list[str | int] = []
        for place, count in items[first : first + GROWN_AT_ONCE]:
            operations += ("INCRBY", "u32", f"#{place}", str(count))
        yield "BITFIELD", key, "OVERFLOW", "SAT", *operations


def push(key: str, items: list[str], kept: int, command: str = "LPUSH") -> Iterable[Command]:
    """Yield the commands that add items to a list and keep its first `kept`."""
    for first in range(0, len(items), PUSHED_AT_ONCE):
        yield command, key, *items[first : first + PUSHED_AT_ONCE]
    if items:
        yield "LTRIM", key, 0, kept - 1


def get_bytes(pipe: Pipeline, key: str) -> None:
    pipe.execute_command("GET", key, **{NEVER_DECODE: []})  # type: ignore[no-untyped-call]


def encode_check(check: Check) -> str:
    """Encode an ended check as a list entry."""
    return f"{check.id},{write_end(check)}"


def decode_check(entry: str) -> Check:
    check_id, packed = entry.split(",", 1)
    return read_end(parse_id(check_id), packed)
