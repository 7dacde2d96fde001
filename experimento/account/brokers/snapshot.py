"""Take a read-only snapshot of an application's broker. No message is consumed, moved or marked as delivered."""

import json
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

import redis
from amqp.exceptions import NotFound
from kombu.connection import Connection
from kombu.transport.native_delayed_delivery import MAX_LEVEL, level_name

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.text import clean
from experimento.account.accounting import Held
from experimento.account.broker_details import Details
from experimento.account.brokers import bindings, redis_details
from experimento.account.brokers.address import RABBITMQ, REDIS, BrokerAddress, with_prefix
from experimento.account.brokers.bindings import Bindings
from experimento.account.brokers.connection import close, opened, redis_channel, redis_client, translated
from experimento.account.evidence import Doubt, Source
from experimento.account.tasks import Stage

_PRIORITIES = range(1, 10)  # kombu keeps a list for each priority step but 0
_SLICE = 20_000  # messages per read: more would block the application for a tenth of a second


class _Location(NamedTuple):
    """One key prefix in one database of a Redis server."""

    client: Any
    database: int
    prefix: str
    bound: Bindings


class _Queue(NamedTuple):
    """The state of a RabbitMQ queue."""

    messages: int | None  # None: there is no such queue
    consumers: int


def read(url: str | BrokerAddress, queues: Collection[str], prefix: str = "") -> Held:
    """Return the messages in these queues. On Redis, include unacknowledged messages and other declared queues.

    `prefix` is the `global_keyprefix`. The result includes a doubt if one of the queues is not declared there. Raises
    StoreUnavailable, or ConfigurationError for an invalid address or an unsupported broker.
    """
    address = _address(url, prefix)
    if address.is_redis:
        return _read_redis(address, queues)
    if address.is_rabbitmq:
        return _read_rabbitmq(address, queues)
    kinds = ", ".join(f"{scheme}…" for scheme in REDIS + RABBITMQ)
    raise ConfigurationError(_("de este broker no se sabe leer; se conocen {kinds}", kinds=kinds))


def misplaced(address: BrokerAddress, queues: Collection[str], ids: Collection[str]) -> Doubt | None:
    """Search the other prefixes and databases of a Redis for tasks that seem lost.

    Bindings alone can mislead: another application on the same server may use the same queue names.
    """
    if not address.is_redis:
        return None
    for connection in _servers(address):
        with translated():
            for place in _neighbours(connection, queues):
                with suppress(redis.ResponseError):  # keys of another user
                    if not _messages(connection, place, queues).keys().isdisjoint(ids):
                        return Doubt(Source.BROKER, _elsewhere(_own_location(connection, queues), place))
    return None


def unconsumed(address: BrokerAddress, queues: Collection[str]) -> Doubt | None:
    """Return a doubt if RabbitMQ shows no consumer on queues from which a live worker has received."""
    idle = set(queues)
    for connection in _servers(address) if idle else ():
        vhost = connection.virtual_host
        with translated():
            idle = {queue for queue in idle if not _state(connection, queue).consumers}
    return Doubt(Source.BROKER, _no_consumer(vhost, idle), frozenset(idle)) if idle else None


def _address(url: str | BrokerAddress, prefix: str) -> BrokerAddress:
    address = BrokerAddress(url) if isinstance(url, str) else url
    return BrokerAddress(address.url, with_prefix(address.options, prefix), address.tls)


def _servers(address: BrokerAddress) -> Iterator[Connection]:
    """Yield every server that answers: after a failover, messages may wait on any of them."""
    for connection in opened(address):
        try:
            yield connection
        finally:
            close(connection)


def _read_redis(address: BrokerAddress, queues: Collection[str]) -> Held:
    ids: dict[str, Stage] = {}
    undeclared, is_used, hint = set(queues), False, ""
    details = Details()
    for connection in _servers(address):
        with translated():
            place = _own_location(connection, queues)
            ids |= _messages(connection, place, queues)
            if not details.transport:  # of the server that the application tries first
                details = redis_details.read(place.client, redis_channel(connection), {*queues, *place.bound.queues})
            undeclared = {queue for queue in undeclared if not place.bound.has(queue)}
            is_used |= any(map(place.bound.has, queues or place.bound.queues))
            if not is_used and not hint:
                hint = _likeliest(place, _neighbours(connection, queues))
    if is_used and not undeclared:
        return Held(ids=ids, details=details)
    reason = _(
        "el broker no tiene ninguna clave _kombu.binding.* de {queues}: revise el servidor, el número de la base de "
        "datos y el prefijo (global_keyprefix), o si se vació",
        queues=_named(undeclared or ["celery"]),
    )
    doubt = Doubt(Source.BROKER, reason, frozenset(undeclared)) if is_used else Doubt(Source.BROKER, hint or reason)
    return Held(ids=ids, doubts=(doubt,), details=details)


def _own_location(connection: Connection, queues: Collection[str]) -> _Location:
    channel, client = redis_channel(connection), redis_client(connection)
    prefix = channel.global_keyprefix
    bound = bindings.by_prefix(client, queues, prefix, channel.sep).get(prefix, Bindings())
    return _Location(client, int(channel.pool.connection_kwargs.get("db", 0)), prefix, bound)


def _neighbours(connection: Connection, queues: Collection[str]) -> Iterator[_Location]:
    """Yield the server's other databases and prefixes in which one of these queues is declared."""
    channel, client = redis_channel(connection), redis_client(connection)
    own = int(channel.pool.connection_kwargs.get("db", 0)), channel.global_keyprefix
    for databases in ([(own[0], client)], bindings.other_databases(client)):
        for number, reader in databases:
            for prefix, bound in bindings.by_prefix(reader, queues, own[1], channel.sep).items():
                if (number, prefix) != own and any(map(bound.has, queues or bound.queues)):
                    yield _Location(reader, number, prefix, bound)


def _likeliest(own: _Location, others: Iterator[_Location]) -> str:
    """Return a hint naming the location that differs from the configured one in the fewest settings."""
    other = min(others, key=lambda place: (place.database != own.database) + (place.prefix != own.prefix), default=None)
    return _elsewhere(own, other) if other else ""


def _elsewhere(own: _Location, other: _Location) -> str:
    """Name the setting that is probably wrong."""
    differences = []
    if other.database != own.database:
        differences.append(_("en la base de datos {there}, no en la {here}", there=other.database, here=own.database))
    if other.prefix and other.prefix != own.prefix:
        differences.append(
            _("bajo el prefijo «{prefix}» (global_keyprefix: --prefix, o prefix en [app])", prefix=clean(other.prefix))
        )
    elif own.prefix != other.prefix:
        differences.append(_("sin el prefijo «{prefix}» (global_keyprefix)", prefix=clean(own.prefix)))
    return _("las colas de la aplicación parecen estar {where}", where=", ".join(differences))


def _messages(connection: Connection, place: _Location, queues: Collection[str]) -> dict[str, Stage]:
    """Return the stage of each task id in the broker.

    Queues are read in slices, each in one transaction with the unacknowledged messages.
    """
    channel = redis_channel(connection)
    separators = {channel.sep, *bindings.SEPARATORS, *place.bound.separators}
    steps = {*_PRIORITIES, *channel.priority_steps}
    levels = ("", *(f"{separator}{step}" for separator in separators for step in steps))
    lists = [f"{place.prefix}{queue}{level}" for queue in {*queues, *place.bound.queues} for level in levels]
    stages: dict[str, Stage] = {}
    start = 0
    while lists or not start:
        pipe = place.client.pipeline()
        for name in lists:
            pipe.lrange(name, start, start + _SLICE - 1)
        pipe.hvals(f"{place.prefix}{channel.unacked_key}")
        *waiting, taken = map(_entries, pipe.execute(raise_on_error=False))
        stages |= dict.fromkeys(_tasks(taken), Stage.TAKEN)
        stages |= {task: Stage.QUEUED for messages in waiting for task in _tasks(messages)}
        lists = [name for name, messages in zip(lists, waiting, strict=True) if len(messages) == _SLICE]
        start += _SLICE
    return stages


def _entries(reply: list[bytes] | Exception) -> list[bytes]:
    """Return a reply's messages. A guessed name such as `orders:1` may be a key of another type."""
    if not isinstance(reply, Exception):
        return reply
    if "WRONGTYPE" in str(reply):
        return []
    raise reply


def _tasks(messages: Iterable[str | bytes]) -> Iterable[str]:
    """Yield the task id of each message, skipping messages that are not Celery tasks."""
    for text in messages:
        try:
            message: Any = json.loads(text)
            message = message[0] if isinstance(message, list) else message  # unacknowledged: [message, exchange, key]
            headers = message["headers"]
            yield headers["id"] if "id" in headers else message["properties"]["correlation_id"]  # Celery's protocol 1
        except (ValueError, LookupError, TypeError):
            continue


def _read_rabbitmq(address: BrokerAddress, queues: Collection[str]) -> Held:
    """Count the waiting messages. Reading one would count as a delivery, which could get it dropped.

    Countdown messages for quorum queues wait in Celery's delay queues. Their destination is unknown, so they are added
    to the count of every queue.
    """
    counts, undeclared, idle = dict.fromkeys(queues, 0), set(queues), set[str]()
    lengths: dict[str, int] = {}
    consumed: dict[str, int] = {}
    for connection in _servers(address):
        delayed, vhost = 0, connection.virtual_host
        with translated():
            for level in range(MAX_LEVEL, -1, -1):  # in the order that messages move, so none is missed
                if (waiting := count(connection, level_name(level))) is None:
                    break  # no delay queues exist
                delayed += waiting
            for queue in queues:
                waiting, consumers = _state(connection, queue)
                if waiting is not None:
                    undeclared.discard(queue)
                    lengths[queue], consumed[queue] = waiting, max(consumers, consumed.get(queue, 0))
                if waiting and not consumers:
                    idle.add(queue)
                counts[queue] = max(counts[queue], delayed + (waiting or 0))  # cluster nodes report the same count
    doubts = [Doubt(Source.BROKER, _no_consumer(vhost, idle), only=())] if idle else []  # it only explains the wait
    if undeclared:
        reason = _(
            "el vhost «{vhost}» del broker no tiene la cola {queues}: revise el servidor y el vhost, o si se borró",
            vhost=clean(vhost),
            queues=_named(undeclared),
        )
        doubts.append(Doubt(Source.BROKER, reason, None if undeclared == set(queues) else frozenset(undeclared)))
    details = Details("amqp", time.time(), waiting=lengths, consumers=consumed)
    return Held(counts=counts, dropped=details.time, doubts=tuple(doubts), details=details)


def _no_consumer(vhost: str, queues: Iterable[str]) -> str:
    return _(
        "ningún trabajador consume {queues} en el vhost «{vhost}»: revise el servidor, el vhost y el nombre de la cola",
        queues=_named(queues),
        vhost=clean(vhost),
    )


def _named(queues: Iterable[str]) -> str:
    return ", ".join(f"«{clean(queue)}»" for queue in sorted(queues))


def count(connection: Connection, queue: str) -> int | None:
    """Return how many messages wait in a RabbitMQ queue, None if there is no such queue."""
    return _state(connection, queue).messages


def _state(connection: Connection, queue: str) -> _Queue:
    try:
        with connection.channel() as channel:  # type: ignore[no-untyped-call]
            declared = channel.queue_declare(queue, passive=True)
    except NotFound:
        return _Queue(None, 0)
    return _Queue(int(declared.message_count), int(declared.consumer_count))
