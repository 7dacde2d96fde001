"""The counters and recent checks of named targets. They share no key with the call center's."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence

import redis

from comun import store
from comun.checks import Check
from comun.ids import get_key
from comun.messages import Status
from comun.store import Command, entries
from observatorio.counters import named_layout
from observatorio.counters.commands import (
    decode_check,
    encode_check,
    get_bytes,
    increment_chunks,
    make_chunk_key,
    push_items,
)
from observatorio.counters.time_buckets import Chunk, Count

RECENT = 20  # checks kept per target, and as many failed ones
RETENTION = 30 * 86_400  # seconds after its last answer at which a removed target's data is deleted
MAX_BACKLOG = 50_000  # answers that may wait for the watcher: eight minutes of 1,000 targets at 10 s

TargetIncrements = Counter[tuple[str, int, Count]]  # (target key, epoch second, counter) → increment


def make_key_prefix(key: str) -> str:
    """Return the start of a target's own keys in the store. The call center has only its incidents there."""
    return f"{store.TARGET_DATA}{key or 'default'}:"


def count_accepted(checks: Iterable[Check]) -> list[Command]:
    """Return the Redis commands that count accepted checks of named targets."""
    return build_count_commands(
        Counter((get_key(check.id), check.trail[0] // 1_000_000, Count.ACCEPTED) for check in checks)
    )


def count_ended(
    checks: Sequence[Check], deadline: float, is_in_maintenance: Callable[[Check], bool] = lambda check: False
) -> list[Command]:
    """Return the Redis commands that count newly ended checks of named targets and queue them for the watcher.

    An answer during maintenance counts in no figure, so its acceptance is taken back.
    """
    increments: TargetIncrements = Counter()
    lists: dict[str, list[str]] = defaultdict(list)
    answers = []
    for check in sorted(checks, key=lambda check: check.id):
        key = get_key(check.id)
        second = check.trail[0] // 1_000_000
        entry = encode_check(check)
        is_exempt = check.status is not Status.UNANSWERED and is_in_maintenance(check)
        if is_exempt:
            increments[key, second, Count.ACCEPTED] -= 1
        else:
            increments[key, second, Count(check.status or 0)] += 1
        lists[f"{make_key_prefix(key)}recent"].append(entry)
        if check.status is not Status.AVAILABLE:
            lists[f"{make_key_prefix(key)}failed"].append(entry)
        if check.status is not Status.UNANSWERED:
            answers.append(entry)
            if check.trail[-1] - check.trail[0] > deadline * 1e6 and not is_exempt:
                increments[key, second, Count.LATE] += 1
    commands = build_count_commands(increments)
    for name, added in lists.items():
        commands += (*push_items(name, added[-RECENT:], RECENT), ("EXPIRE", name, RETENTION))
    # A full backlog drops the newest answers, because the watcher removes those it has read by position.
    return [*commands, *push_items(store.TARGET_ANSWERS, answers, MAX_BACKLOG, "RPUSH")]


def build_count_commands(increments: TargetIncrements) -> list[Command]:
    """Return the Redis commands that add increments to the targets' buckets and totals."""
    by_target: dict[str, dict[int, dict[int, int]]] = defaultdict(lambda: defaultdict(dict))
    totals: Counter[str] = Counter()
    for (key, second, counter), count in increments.items():
        by_target[key][second][counter] = count
        totals[make_total_field(key, counter)] += count
    commands: list[Command] = [("HINCRBY", store.TARGET_TOTALS, field, str(count)) for field, count in totals.items()]
    for key, seconds in by_target.items():
        commands += increment_chunks(make_key_prefix(key), named_layout.locate_named_counters(seconds))
    return commands


def make_total_field(key: str, counter: Count) -> str:
    """Return the field of a target's all-time total in TARGET_TOTALS."""
    return f"{key}:{counter.name.lower()}"


class TargetCounters:
    """Reads the counters of named targets. Every method raises StoreUnavailable."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client

    def chunks(self, keys: Sequence[str], wanted: Sequence[Chunk]) -> Iterable[dict[Chunk, Sequence[int]]]:
        """Read the same chunks of several targets in one round trip, and decode them one target at a time."""
        pipe = self._client.pipeline(transaction=False)
        for key in keys:
            for chunk in wanted:
                get_bytes(pipe, make_chunk_key(make_key_prefix(key), chunk))
        replies = iter(entries.fetch_replies(pipe))
        return (
            {chunk: named_layout.unpack_named_chunk(next(replies), chunk.level) for chunk in wanted} for _key in keys
        )

    def recent(self, key: str, limit: int = RECENT, status: Status | None = None) -> list[Check]:
        """Read a target's most recently ended checks, newest request first."""
        name = make_key_prefix(key) + ("recent" if status in (None, Status.AVAILABLE) else "failed")
        stored = entries.fetch_reply(self._client, "LRANGE", name, 0, RECENT - 1)
        checks = entries.decode_entries(store.TARGET_DATA, stored or (), decode_check)
        selected = (check for check in checks if status in (None, check.status))
        return sorted(selected, key=lambda check: check.id, reverse=True)[:limit]

    def totals(self) -> Mapping[str, int]:
        """Read the all-time totals of all named targets, by `make_total_field`."""
        stored = entries.fetch_reply(self._client, "HGETALL", store.TARGET_TOTALS) or {}
        return dict(entries.decode_entries(store.TARGET_TOTALS, stored.items(), _decode_total))


def _decode_total(entry: tuple[str, str]) -> tuple[str, int]:
    if not 0 <= (count := int(entry[1])) < 2**63:
        raise ValueError("not a count")
    return entry[0], count
