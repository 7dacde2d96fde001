"""Defensive reads from the store. Unreadable entries are skipped and counted, and logged once per key."""

import json
import logging
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, cast

import redis
from redis.client import NEVER_DECODE, Pipeline

from comun import store
from comun.errors import MalformedMessage
from comun.messages import QUEUES, Status
from comun.store import SET_ASIDE

log = logging.getLogger(__name__)
LATEST = 4_102_444_800  # the year 2100, epoch seconds: no time in the store is later
DECODE_ERRORS = (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError, MalformedMessage)
KINDS = {
    store.OUTBOX: "zset",
    store.INTAKE_GROUPS: "hash",
    store.ATTEMPTS: "hash",
    store.CLOCK: "string",
    store.LATEST_ENDED: "string",
    store.GIVEN_UP: "string",
    store.SERVICES: "hash",
    store.USER_QUEUES: "hash",
    store.TASK_ROLES: "hash",
    store.DEAD_LETTERS: "list",
    store.WORKERS: "hash",
    store.LEADER: "string",
    store.LEDGER_LEASE: "string",
    store.RESULTS_COUNT: "string",
    store.RESULTS_INDEX: "zset",
    store.TOTALS: "hash",
    store.RECENT: "list",
    store.LOG_TAIL: "string",
    store.EVENTS: "list",
    store.OPEN_OUTAGES: "hash",
    store.RECEPTOR: "string",
    store.RECEPTOR_MODEL: "string",
    store.BROKER_RUN: "string",
    store.WATCHER: "string",
    store.WATCHED_SINCE: "string",
    store.QUEUE_AGES: "hash",
    store.PROBING: "zset",
    store.SCHEDULE_PAUSED: "string",
    store.TARGET_CALLS: "hash",
    store.LISTENING_GAPS: "list",
    store.MAINTENANCE: "hash",
    **dict.fromkeys((store.LISTENED, store.MONITORING, store.TARGETS_REFUSED), "string"),
    **dict.fromkeys((store.WATCHDOG, store.WATCHED_UNTIL), "string"),
    store.TARGET_STATES: "hash",
    store.TARGET_REVISION: "string",
    store.TARGET_ANSWERS: "list",
    store.TARGET_TOTALS: "hash",
    store.INCIDENTS: "list",
    store.CHANNELS: "string",
    store.CHANNEL_FAILURES: "hash",
    **{f"{store.RECENT}:{status:d}": "list" for status in Status},
    **{f"{store.ALERTS}:{channel}": "list" for channel in ("webhook", "command")},
    **dict.fromkeys(QUEUES, "list"),
    store.UNACKED: "hash",
    store.UNACKED_INDEX: "zset",
    **dict.fromkeys(store.REMOTE_BINDINGS, "set"),
    store.BINDING_DEADLINES: "zset",
}
NUMBERS = (store.CLOCK, store.LATEST_ENDED, store.RESULTS_COUNT)  # string keys that must hold integers
_EXPECTED_TYPES = json.dumps([(key, "number" if key in NUMBERS else kind) for key, kind in KINDS.items()])

# Argument: _EXPECTED_TYPES, in which `number` is a string of digits. Checking and moving are atomic, because another
# process's heartbeat may have repaired the key already.
_PUT_RIGHT = f"""{SET_ASIDE}
local wrong = {{}}
for _, expected in ipairs(cjson.decode(ARGV[1])) do
  local key, wanted = expected[1], expected[2]
  local found = redis.call('TYPE', key).ok
  if wanted == 'number' and found == 'string' then
    local text = redis.call('GET', key)
    found = #text <= 16 and string.find(text, '^%d+$') and 'number' or 'no number'
  end
  if found ~= wanted and found ~= 'none' then wrong[#wrong + 1] = {{key, found, set_aside(key)}} end
end
return wrong
"""

skipped: Counter[str] = Counter()  # key → entries that this process could not read
_skipped_in_context: ContextVar[Counter[str]] = ContextVar("skipped here")


def decode_entries[T, R](key: str, entries: Iterable[T], decode: Callable[[T], R]) -> list[R]:
    """Decode the entries of a key, skipping those for which `decode` raises one of BAD."""
    values = []
    for entry in entries:
        try:
            values.append(decode(entry))
        except DECODE_ERRORS as exc:
            skip(key, type(exc).__name__)
    return values


def decode_single[T, R](key: str, entry: T | None, decode: Callable[[T], R]) -> R | None:
    """Decode a key's single entry, or return None if it is missing or unreadable."""
    return next(iter(decode_entries(key, [] if entry is None else [entry], decode)), None)


def skip(key: str, reason: str) -> None:
    """Count an unreadable entry, and log its key the first time."""
    skipped[key] += 1
    if (counter := _skipped_in_context.get(None)) is not None:
        counter[key] += 1
    if skipped[key] == 1:
        log.error("store key=%s unreadable=%s; it is skipped from now on", key, reason)


@contextmanager
def count_skipped() -> Iterator[Counter[str]]:
    """Yield a counter of the entries that this thread skips within the block, by key."""
    counter: Counter[str] = Counter()
    token = _skipped_in_context.set(counter)
    try:
        yield counter
    finally:
        _skipped_in_context.reset(token)


def fetch_bytes(client: redis.Redis, *command: str | int) -> Any:
    """Run a command and return its reply as bytes, so that invalid entries can be removed by exact value."""
    with store.translate_errors():
        return client.execute_command(*command, **{NEVER_DECODE: []})  # type: ignore[no-untyped-call]


def fetch_replies(pipe: Pipeline) -> list[Any]:
    """Execute a pipeline and return its replies, with None for a key of the wrong type. Raises StoreUnavailable."""
    keys = [str(args[1]) for args, _ in pipe.command_stack]
    with store.translate_errors():
        replies: Sequence[Any] = pipe.execute(raise_on_error=False)
        return [_decode_reply(key, answer) for key, answer in zip(keys, replies, strict=True)]


def fetch_reply(client: redis.Redis, *command: str | int) -> Any:
    """Run one command and return its reply, or None if its key has the wrong type. Raises StoreUnavailable."""
    pipe = client.pipeline(transaction=False)
    pipe.execute_command(*command)  # type: ignore[no-untyped-call]
    return fetch_replies(pipe)[0]


def repair_keys(client: redis.Redis) -> None:
    """Move aside keys of the wrong type and invalid counters, so that writes succeed. Raises StoreUnavailable."""
    with store.translate_errors():
        for key, kind, aside in cast("list[list[str]]", client.eval(_PUT_RIGHT, 0, _EXPECTED_TYPES)):
            log.error("store key=%s type=%s set_aside=%s", key, kind, aside)


def parse_time(value: object) -> float:
    """Return `value` if it is epoch seconds before the year 2100. Raises ValueError otherwise."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ValueError("not a time")
    if not math.isfinite(value) or not 0 <= value < LATEST:
        raise ValueError("not a time of this century")
    return value


def parse_text(value: object) -> str:
    """Return a string with lone surrogates escaped, so it is valid UTF-8. Raises ValueError for other types."""
    if not isinstance(value, str):
        raise ValueError("not a text")
    return value.encode(errors="backslashreplace").decode()


def _decode_reply(key: str, answer: Any) -> Any:
    if not isinstance(answer, Exception):
        return answer
    if not str(answer).startswith("WRONGTYPE"):
        raise answer
    skip(key, "WRONGTYPE")
    return None
