"""Read the data for the panel and the metrics: one round trip, plus the queue depths and a test of writing."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice, repeat
from math import nan
from typing import Any, NamedTuple

import redis
from redis.client import Pipeline

from comun import store
from comun.checks import Check
from comun.consumers import find_write_refusal
from comun.ids import parse_id, requested_at
from comun.messages import QUEUES
from comun.messaging.interface import Queues
from comun.store import entries, heartbeat, role_errors
from comun.store.receptor_choice import Choice
from comun.store.receptor_choice import decode as decode_choice
from comun.store.role_errors import RoleError
from comun.store.service_states import ServiceReport, decode_services
from comun.text import clean_lines
from observatorio.counters.call_center import (
    decode_recent,
    decode_second,
    decode_totals,
    queue_chunk_read,
    queue_legs_read,
    unpack_legs,
)
from observatorio.counters.time_buckets import Chunk, unpack_chunk
from observatorio.watch.alerts.health import ChannelFailure, decode_failures
from observatorio.watch.targets.events import Event
from observatorio.watch.targets.journal import decode_events, decode_open_outages, decode_receptor
from observatorio.watch.targets.state import TargetState

RECENT_ITEMS = 20  # checks and events


class Snapshot(NamedTuple):
    """The contents of the store at one moment. Times are in microseconds unless noted."""

    depths: dict[str, int]  # queue → messages
    queue_ages: dict[str, int]  # queue → send time of its oldest message, 0 if empty; absent with RabbitMQ
    unacknowledged: int
    outbox: int
    oldest: int | None  # request time of the check whose next attempt is due first
    dead_letters: int
    workers: list[dict[str, Any]]  # each process's last heartbeat, including stale ones
    totals: dict[str, int]
    events: list[Event]
    recent: list[Check]
    receptor: TargetState
    receptor_choice: Choice | None
    watched_since: int | None  # epoch second
    legs: list[int]  # the latency sketches of the four legs, over this minute and the previous one
    chunks: Mapping[Chunk, Sequence[int]]
    unreadable: dict[str, int]  # key → number of invalid entries skipped
    errors: Sequence[RoleError] = ()
    failing_channels: Mapping[str, ChannelFailure] = {}
    services: Sequence[ServiceReport] = ()
    open_outages: Sequence[Event] = ()
    log_tail: Sequence[str] = ()  # the last lines of logs.txt
    write_refusal: str = ""  # the error code while the store refuses writes


class _Field(NamedTuple):
    asked: Sequence[Any]  # the arguments for `ask`; each produces one reply
    ask: Callable[[Pipeline, Any], object]
    decode: Callable[..., Any]  # takes those replies; a missing or wrongly typed key gives None


def _list_fields(minute: int, chunks: Sequence[Chunk]) -> dict[str, _Field]:
    """Return the query and decoder of each snapshot field, in pipeline order."""
    levels = [chunk.level for chunk in chunks]
    return {
        "queue_ages": _Field([store.QUEUE_AGES], Pipeline.hgetall, _decode_ages),
        "unacknowledged": _Field([store.UNACKED], Pipeline.hlen, _decode_count),
        "outbox": _Field([store.OUTBOX], Pipeline.zcard, _decode_count),
        "oldest": _Field([store.OUTBOX], lambda pipe, key: pipe.zrange(key, 0, 0), _decode_oldest),
        "dead_letters": _Field([store.DEAD_LETTERS], Pipeline.llen, _decode_count),
        "workers": _Field([store.WORKERS], Pipeline.hgetall, lambda reply: list(heartbeat.decode(reply).values())),
        "errors": _Field(
            list(role_errors.KEYS.values()), Pipeline.get, lambda *reply: role_errors.decode_errors(reply)
        ),
        "failing_channels": _Field([store.CHANNEL_FAILURES], Pipeline.hgetall, decode_failures),
        "services": _Field([store.SERVICES], Pipeline.hgetall, decode_services),
        "totals": _Field([store.TOTALS], Pipeline.hgetall, decode_totals),
        "open_outages": _Field([store.OPEN_OUTAGES], Pipeline.hgetall, decode_open_outages),
        "events": _Field([store.EVENTS], _queue_newest, decode_events),
        "recent": _Field([store.RECENT], _queue_newest, decode_recent),
        "log_tail": _Field([store.LOG_TAIL], Pipeline.get, lambda reply: clean_lines(reply or "").splitlines()),
        "receptor": _Field([store.RECEPTOR], Pipeline.get, decode_receptor),
        "receptor_choice": _Field([store.RECEPTOR_MODEL], Pipeline.get, decode_choice),
        "watched_since": _Field([store.WATCHED_SINCE], Pipeline.get, decode_second),
        "legs": _Field([minute, minute - 1], queue_legs_read, _sum_legs),
        "chunks": _Field(
            chunks,
            queue_chunk_read,
            lambda *reply: dict(zip(chunks, map(unpack_chunk, reply, levels, strict=True), strict=True)),
        ),
    }


def read_snapshot(client: redis.Redis, queues: Queues, chunks: Sequence[Chunk], now: float) -> Snapshot:
    """Read a snapshot, including `chunks`, at `now` (epoch seconds). Raises StoreUnavailable."""
    fields = _list_fields(int(now) // 60, chunks)
    with entries.count_skipped() as unreadable:
        pipe = client.pipeline(transaction=False)
        for field in fields.values():
            for key in field.asked:
                field.ask(pipe, key)
        snapshot = _decode_snapshot(fields, entries.fetch_replies(pipe))._replace(depths=queues.waiting())
    return snapshot._replace(unreadable=dict(sorted(unreadable.items())), write_refusal=find_write_refusal(client))


def make_empty_snapshot(chunks: Sequence[Chunk]) -> Snapshot:
    """Return an empty snapshot, for use until the store has been read."""
    return _decode_snapshot(_list_fields(0, chunks), repeat(None))


def _decode_snapshot(fields: Mapping[str, _Field], answers: Iterable[Any]) -> Snapshot:
    replies = iter(answers)
    values = {name: field.decode(*islice(replies, len(field.asked))) for name, field in fields.items()}
    return Snapshot(**values, depths=dict.fromkeys(QUEUES, 0), unreadable={})


def compute_queue_age(facts: Snapshot, queue: str, now: float) -> float:
    """Return the age in seconds of a queue's oldest message, or NaN if the broker does not expose it."""
    if not facts.depths[queue]:
        return 0.0
    sent = facts.queue_ages.get(queue)
    return nan if sent is None else max(0.0, now - sent / 1e6) if sent else 0.0  # 0: empty at the last poll


def count_refused_commands(facts: Snapshot) -> Counter[str]:
    """Return the number of commands that the broker refused, by error code, summed over the known processes."""
    return sum((Counter(beat.get("refused", {})) for beat in facts.workers), Counter())


def _queue_newest(pipe: Pipeline, key: str) -> None:
    pipe.lrange(key, 0, RECENT_ITEMS - 1)


def _decode_count(answer: int | None) -> int:
    return answer or 0


def _sum_legs(*minutes: bytes | None) -> list[int]:
    return [sum(both) for both in zip(*map(unpack_legs, minutes), strict=True)]


def _decode_ages(reply: Mapping[str, str] | None) -> dict[str, int]:
    return dict(
        entries.decode_entries(store.QUEUE_AGES, (reply or {}).items(), lambda entry: (entry[0], _parse_time(entry[1])))
    )


def _decode_oldest(reply: Sequence[str] | None) -> int | None:
    return next(
        iter(entries.decode_entries(store.OUTBOX, reply or (), lambda id_: _parse_time(requested_at(parse_id(id_))))),
        None,
    )


def _parse_time(microseconds: str | int) -> int:
    entries.parse_time((time := int(microseconds)) / 1_000_000)
    return time
