"""Send a probe task through an application's queue and look for its reply, on Redis or on RabbitMQ.

The task is Celery's built-in `celery.accumulate`, linked to a reply that lands in a queue of ours. Replies are counted
and deleted, never decoded. The application's queue is only measured and appended to.
"""

import base64
import difflib
import json
import re
import time
import zlib
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple, NoReturn

import redis
from amqp.exceptions import Blocked
from kombu.connection import Connection
from kombu.messaging import Producer

from comun.brokers.address import BrokerAddress
from comun.brokers.bindings import find_other_locations, pick_nearest_location, read_own_location
from comun.brokers.connection import get_redis_channel, make_redis_client
from comun.brokers.health import PROBE_ID_PREFIX
from comun.brokers.limits import name_client_limit
from comun.brokers.obstacles import PROBE_TASK, REPLY_TASK
from comun.brokers.queues import list_queue_keys, read_queue_state
from comun.causes import Cause, Code
from comun.store import refusal
from observatorio.probes.failures import classify_network_error

_HEAD = 1_000  # messages at the head of a Redis list that are searched for a probe that a worker has returned
_SHORTEST_EXPIRY = 60  # seconds without a check after which RabbitMQ deletes the reply queue


class QueueView(NamedTuple):
    """The queue at one moment."""

    length: int
    consumers: int | None = None  # RabbitMQ
    exists: bool = True
    heads: tuple[int, ...] = ()  # Redis: a hash of the next message of each priority
    ahead: int | None = None  # Redis: messages before the probe; None if it is not in the queue
    is_probe_held: bool = False  # Redis: a worker has taken the probe and has not acknowledged it

    def count_gone(self, length: int, heads: Sequence[int]) -> int:
        """Return how many messages are known to have left since the queue had this length and these heads."""
        has_new_head = any(old and old != new for old, new in zip(heads, self.heads, strict=False))
        return max(length - self.length, int(has_new_head))


class ProbeTask:
    """One target's probe. Its id stays the same, so a result backend that records every start keeps one row.

    Each `generation` has another id, because workers discard an id that was revoked.
    """

    def __init__(self, queue: str, key: str, interval: float, generation: int = 0) -> None:
        number = 2 * generation % 0x10000
        self.id = f"{PROBE_ID_PREFIX}{number:04x}{key}"
        self._ids = re.compile(f"{PROBE_ID_PREFIX}[0-9a-f]{{4}}{key}".encode())
        self._tag = f"{PROBE_ID_PREFIX}0000{key}"  # under which Redis keeps it while it is unacknowledged
        self._queue = queue
        self._expiry = max(_SHORTEST_EXPIRY, int(5 * interval))
        self._reply_queue = f"availability-probe.{key}.{self._expiry}"
        self._headers = {
            **{"lang": "py", "task": PROBE_TASK, "shadow": "availability.probe", "ignore_result": True},
            **{"id": self.id, "root_id": self.id, "argsrepr": "()", "kwargsrepr": "{}"},
        }
        # Without a type other than `direct`, Celery would replace the empty exchange's key with its default queue.
        route = {"exchange": "", "exchange_type": "topic", "routing_key": self._reply_queue, "declare": []}
        reply_id = f"{PROBE_ID_PREFIX}{number + 1:04x}{key}"
        options = {**route, "task_id": reply_id, "ignore_result": True, "serializer": "json"}
        reply = {"task": REPLY_TASK, "args": [], "kwargs": {}, "options": options, "immutable": True}
        self._body = json.dumps([[], {}, {"callbacks": [reply], "errbacks": None, "chain": None, "chord": None}])

    def has_id(self, task_id: str) -> bool:
        """Return whether a task is this probe, of any generation. A worker may return one that was given up."""
        return bool(self._ids.fullmatch(task_id.encode(errors="replace")))

    def look(self, connection: Connection, *, is_sent: bool) -> QueueView:
        """Measure the queue. With `is_sent`, also search for the probe where that is harmless."""
        raise NotImplementedError

    def send(self, connection: Connection) -> None:
        raise NotImplementedError

    def take_reply(self, connection: Connection) -> bool:
        """Delete the replies, and return whether there was one."""
        raise NotImplementedError

    def run(self, connection: Connection, deadline: float) -> bool:
        """Send the probe, and return whether its reply arrives before `deadline`, in monotonic seconds."""
        self.send(connection)
        pause = 0.002
        while (remaining := deadline - time.monotonic()) > 0:
            time.sleep(min(pause, remaining))
            if self.take_reply(connection):
                return True
            pause = min(0.1, pause * 1.5)
        return False

    def withdraw(self, connection: Connection) -> bool:
        """Delete what can be deleted of ours, and return whether that included a waiting probe."""
        raise NotImplementedError

    def suggest_fix(self, connection: Connection) -> str:
        """Return the likely mistake in the address of a queue that does not exist, such as `db 0 → 2`."""
        raise NotImplementedError


class RedisProbeTask(ProbeTask):
    """The message is the same bytes each time, so that the server can find it in a long list."""

    def look(self, connection: Connection, *, is_sent: bool) -> QueueView:
        client = make_redis_client(connection)
        channel = get_redis_channel(connection)
        keys = list_queue_keys(channel, self._queue)
        pipe = client.pipeline()  # a transaction: a message that moves meanwhile is seen once
        for key in keys:
            pipe.llen(key).lindex(key, -1)
        pipe.hexists(f"{channel.global_keyprefix}{channel.unacked_key}", self._tag)
        pipe.lpos(keys[0], self._build_envelope(), maxlen=0 if is_sent else _HEAD)
        *lists, is_held, index = pipe.execute()
        lengths = lists[::2]
        heads = tuple(zlib.crc32(head or b"") for head in lists[1::2])
        ahead = None if index is None else lengths[0] - index - 1
        if ahead is None and is_sent and lengths[0] and not is_held:
            ahead = next((position for position, _message in self._find_returned(client, keys[0])), None)
        return QueueView(sum(lengths), heads=heads, ahead=ahead, is_probe_held=is_held)

    def remove_copies(self, connection: Connection) -> None:
        """Leave only the oldest probe. A worker may return one after it was given up and sent again."""
        client = make_redis_client(connection)
        key = list_queue_keys(get_redis_channel(connection), self._queue)[0]
        envelope = self._build_envelope().encode()
        returned = [message for _position, message in self._find_returned(client, key) if message != envelope]
        for message in [*returned[1:], envelope] if returned else ():
            client.lrem(key, 1, message)

    def is_declared(self, connection: Connection) -> bool:
        """Return whether a worker or a client has declared the queue. It may scan the database."""
        return self._queue in read_own_location(connection, [self._queue]).bound.queues

    def send(self, connection: Connection) -> None:
        key = list_queue_keys(get_redis_channel(connection), self._queue)[0]
        make_redis_client(connection).lpush(key, self._build_envelope())

    def take_reply(self, connection: Connection) -> bool:
        keys = list_queue_keys(get_redis_channel(connection), self._reply_queue)
        return bool(make_redis_client(connection).delete(*keys))

    def withdraw(self, connection: Connection) -> bool:
        client = make_redis_client(connection)
        key = list_queue_keys(get_redis_channel(connection), self._queue)[0]
        copies = [self._build_envelope(), *(message for _position, message in self._find_returned(client, key))]
        removed = sum(client.lrem(key, 0, message) for message in copies)
        return self.take_reply(connection) or bool(removed)

    def suggest_fix(self, connection: Connection) -> str:
        own = read_own_location(connection, [self._queue])
        if other := pick_nearest_location(own, find_other_locations(connection, [self._queue])):
            changes = [f"db {own.database} → {other.database}"] * (other.database != own.database)
            return ", ".join(changes + [f'prefix "{own.prefix}" → "{other.prefix}"'] * (other.prefix != own.prefix))
        similar = difflib.get_close_matches(self._queue, own.bound.queues, cutoff=0)
        return f'queue "{self._queue}"' + "".join(f' → "{name}"' for name in similar[:1])

    def _find_returned(self, client: Any, key: str) -> list[tuple[int, bytes]]:
        """Return the position and bytes of probes near the head. kombu puts a message back there, rewritten."""
        head = reversed(client.lrange(key, -_HEAD, -1))
        return [(position, message) for position, message in enumerate(head) if self._ids.search(message)]

    def _build_envelope(self) -> str:
        properties = {
            **{"correlation_id": self.id, "delivery_tag": self._tag, "delivery_mode": 2, "priority": 0},
            **{"delivery_info": {"exchange": "", "routing_key": self._queue}, "body_encoding": "base64"},
        }
        body = base64.b64encode(self._body.encode()).decode()
        content = {"content-encoding": "utf-8", "content-type": "application/json"}
        return json.dumps({"body": body, **content, "headers": self._headers, "properties": properties})


class RabbitProbeTask(ProbeTask):
    """A waiting message cannot be seen or removed without consuming those before it."""

    def look(self, connection: Connection, *, is_sent: bool) -> QueueView:
        messages, consumers = read_queue_state(connection, self._queue)
        return QueueView(messages or 0, consumers, exists=messages is not None)

    def send(self, connection: Connection) -> None:
        """During a memory or disk alarm, the next command on this connection raises Blocked."""
        connection.connection.on_blocked = partial(_abandon_blocked, connection.connection)
        Producer(connection.default_channel, auto_declare=False).publish(  # type: ignore[no-untyped-call]
            self._body,
            routing_key=self._queue,
            headers=self._headers,
            content_type="application/json",
            content_encoding="utf-8",
            correlation_id=self.id,
            delivery_mode=2,
        )

    def take_reply(self, connection: Connection) -> bool:
        # Each declaration renews the queue's expiry. It is not exclusive, so it outlasts a restart of the suite.
        arguments = {"x-expires": self._expiry * 1_000, "x-queue-type": "classic"}
        channel: Any = connection.default_channel
        declared = channel.queue_declare(self._reply_queue, durable=True, auto_delete=False, arguments=arguments)
        return bool(declared.message_count and channel.queue_purge(self._reply_queue))

    def withdraw(self, connection: Connection) -> bool:
        channel: Any = connection.default_channel
        channel.queue_delete(self._reply_queue)
        return False

    def suggest_fix(self, connection: Connection) -> str:
        return f'vhost "{connection.virtual_host}", queue "{self._queue}"'


def _abandon_blocked(connection: Any, reason: str) -> NoReturn:
    connection.collect()  # the server no longer reads from it, so a graceful close would hang
    raise Blocked(reason)


def make_probe_task(address: BrokerAddress, queue: str, key: str, interval: float, generation: int = 0) -> ProbeTask:
    return (RedisProbeTask if address.is_redis else RabbitProbeTask)(queue, key, interval, generation)


def describe_broker_error(exc: Exception, host: str) -> Cause:
    """Name the error without its message, which may quote the address."""
    error = exc.__cause__ or exc
    if limit := name_client_limit(error):
        return Cause(Code.BROKER, f"{Code.REFUSED.value} {limit}")
    if type(error) is redis.ResponseError and (code := refusal(error)):  # such as DENIED, in protected mode
        return Cause(Code.BROKER, code)
    if isinstance(error, BlockingIOError):  # how py-amqp's `read_timeout` ends
        return Cause(Code.BROKER, Code.TIMEOUT.value)
    if network := classify_network_error(exc, host):
        return Cause(Code.BROKER, f"{network.code.value} {network.detail}".strip())
    return Cause(Code.BROKER, type(error).__name__)
