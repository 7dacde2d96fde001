"""Locate Celery applications in a Redis server by kombu's `_kombu.binding.*` sets."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import redis
from kombu.connection import Connection

from comun.brokers.connection import get_redis_channel, make_redis_client

BINDING_PREFIX = "_kombu.binding."
SEPARATORS = ("\x06\x16", ":")  # kombu's default, and the one in Celery's documentation
_CONTROL_EXCHANGES = ("pidbox", "celeryev")  # exchanges of remote control and of events
_SCAN_STEP = 10_000  # keys for each SCAN call: a few milliseconds of the server's time
_DATABASES = 16  # Redis's default, assumed where INFO is not allowed


@dataclass(slots=True)
class Bindings:
    """The task queues that are declared under one key prefix."""

    queues: set[str] = field(default_factory=set)
    routing_keys: set[str] = field(default_factory=set)
    separators: set[str] = field(default_factory=set)  # also used between a queue name and its priority

    def has(self, queue: str) -> bool:
        """Return whether a queue is declared, by name or by routing key. Worker journals record only the key."""
        return queue in self.queues or queue in self.routing_keys

    def add(self, member: str, queues: Collection[str], separators: Iterable[str]) -> None:
        """Add one binding: routing key, pattern and queue, joined by the application's separator."""
        for separator in (*separators, *_guess_separators(member, queues)):
            known_queue = next((queue for queue in queues if member.endswith(separator + queue)), None)
            if member.count(separator) == 2 or (known_queue and member.count(separator) > 2):
                self.queues.add(known_queue or member.rpartition(separator)[2])
                self.routing_keys.add(member.partition(separator)[0])
                self.separators.add(separator)
                return


class Location(NamedTuple):
    """One key prefix in one database of a Redis server."""

    client: Any
    database: int
    prefix: str
    bound: Bindings


def read_bindings(client: Any, queues: Collection[str], prefix: str, separator: str) -> dict[str, Bindings]:
    """Return a database's bindings by key prefix. Without SCAN permission, only those of `queues` under `prefix`."""
    keys = {f"{prefix}{BINDING_PREFIX}{queue}" for queue in (*queues, "celery")}
    with suppress(redis.ResponseError):
        keys.update(map(decode_reply, client.scan_iter(match=f"*{BINDING_PREFIX}*", count=_SCAN_STEP)))
    bindings: dict[str, Bindings] = defaultdict(Bindings)
    for key in sorted(keys):
        own_prefix, _mark, exchange = key.partition(BINDING_PREFIX)
        if not exchange.endswith(_CONTROL_EXCHANGES):
            with suppress(redis.ResponseError):  # another user's key, or not a set
                for member in client.smembers(key):
                    bindings[own_prefix].add(decode_reply(member), queues, (separator, *SEPARATORS))
    return dict(bindings)


def read_own_location(connection: Connection, queues: Collection[str]) -> Location:
    """Return the database and prefix that the connection is configured for, with the queues declared there."""
    channel = get_redis_channel(connection)
    client = make_redis_client(connection)
    prefix = channel.global_keyprefix
    declared = read_bindings(client, queues, prefix, channel.sep).get(prefix, Bindings())
    return Location(client, int(channel.pool.connection_kwargs.get("db", 0)), prefix, declared)


def find_other_locations(connection: Connection, queues: Collection[str]) -> Iterator[Location]:
    """Yield the server's other databases and prefixes in which one of these queues is declared."""
    channel = get_redis_channel(connection)
    client = make_redis_client(connection)
    own = int(channel.pool.connection_kwargs.get("db", 0)), channel.global_keyprefix
    for databases in ([(own[0], client)], open_other_databases(client)):
        for number, reader in databases:
            for prefix, declared in read_bindings(reader, queues, own[1], channel.sep).items():
                if (number, prefix) != own and any(map(declared.has, queues or declared.queues)):
                    yield Location(reader, number, prefix, declared)


def pick_nearest_location(own: Location, others: Iterable[Location]) -> Location | None:
    """Return the location that differs from the configured one in the fewest settings."""
    return min(others, key=lambda other: (other.database != own.database) + (other.prefix != own.prefix), default=None)


def open_other_databases(client: Any) -> Iterator[tuple[int, Any]]:
    """Yield the number and a client of each other database of the server that has keys."""
    pool = client.connection_pool
    try:
        numbers = [int(name.removeprefix("db")) for name in client.info("keyspace") if name.startswith("db")]
    except redis.ResponseError:
        numbers = list(range(_DATABASES))
    for number in numbers:
        if number != int(pool.connection_kwargs.get("db", 0)):
            settings = {**pool.connection_kwargs, "db": number}
            with closing(redis.ConnectionPool(pool.connection_class, **settings)) as other:
                yield number, redis.Redis(connection_pool=other)


def decode_reply(raw: bytes) -> str:
    """Decode a reply, escaping invalid bytes."""
    return raw.decode(errors="backslashreplace")


def _guess_separators(member: str, queues: Collection[str]) -> Iterator[str]:
    """Yield candidate separators before a known queue name: doubled text (empty pattern), or the text after `$`."""
    for queue in queues:
        if member.endswith(queue):
            head = member.removesuffix(queue)
            yield from (head[-size:] for size in range(len(head) // 2, 0, -1) if head.endswith(head[-size:] * 2))
            if after_pattern := head.rpartition("$")[2] if "$" in head else "":
                yield after_pattern
