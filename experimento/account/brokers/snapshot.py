"""Take a read-only snapshot of an application's broker. No message is consumed, moved or marked as delivered."""

import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

import redis
from kombu.connection import Connection
from kombu.transport.native_delayed_delivery import MAX_LEVEL, level_name

from celery_accounting.masking import without_secrets
from comun.brokers import bindings
from comun.brokers.address import RABBITMQ, REDIS, BrokerAddress, add_key_prefix
from comun.brokers.bindings import Location, find_other_locations, pick_nearest_location, read_own_location
from comun.brokers.connection import close, get_redis_channel, open_connections, translate_errors
from comun.brokers.health import is_probe
from comun.brokers.queues import measure_queue, read_queue_state
from comun.errors import ConfigurationError, StoreUnavailable
from comun.http.conditions import parse_json
from comun.i18n.language import _
from comun.text import clean
from experimento.account.evidence import BrokerDetails, Doubt, Source
from experimento.account.outcomes import BrokerSnapshot
from experimento.journal.tasks import Stage, parse_time

_PRIORITIES = range(1, 10)  # kombu keeps a list for each priority step but 0
_SLICE = 20_000  # messages per read: more would block the application for a tenth of a second


def read_snapshot(url: str | BrokerAddress, queues: Collection[str], prefix: str = "") -> BrokerSnapshot:
    """Return the messages in these queues. On Redis, include unacknowledged messages and other declared queues.

    `prefix` is the `global_keyprefix`. The result includes a doubt if one of the queues is not declared there. Raises
    StoreUnavailable, or ConfigurationError for an invalid address or an unsupported broker.
    """
    address = _make_address(url, prefix)
    try:
        if address.is_redis:
            return _read_redis(address, queues)
        if address.is_rabbitmq:
            return _read_rabbitmq(address, queues)
    except StoreUnavailable as exc:
        raise StoreUnavailable(f"{without_secrets(address.url)}: {exc}") from exc
    kinds = ", ".join(f"{scheme}…" for scheme in REDIS + RABBITMQ)
    raise ConfigurationError(_("de este broker no se sabe leer; se conocen {kinds}", kinds=kinds))


def find_misplaced_tasks(address: BrokerAddress, queues: Collection[str], ids: Collection[str]) -> Doubt | None:
    """Search the other prefixes and databases of a Redis for tasks that seem lost.

    Bindings alone can mislead: another application on the same server may use the same queue names.
    """
    if not address.is_redis:
        return None
    for connection in _connect_to_servers(address):
        with translate_errors():
            for location in find_other_locations(connection, queues):
                with suppress(redis.ResponseError):  # keys of another user
                    if not _read_stages(connection, location, queues).ids.keys().isdisjoint(ids):
                        return Doubt(
                            Source.BROKER, _describe_difference(read_own_location(connection, queues), location)
                        )
    return None


def find_unconsumed_queues(address: BrokerAddress, queues: Collection[str]) -> Doubt | None:
    """Return a doubt if RabbitMQ shows no consumer on queues from which a live worker has received."""
    idle_queues = set(queues)
    for connection in _connect_to_servers(address) if idle_queues else ():
        vhost = connection.virtual_host
        with translate_errors():
            idle_queues = {queue for queue in idle_queues if not read_queue_state(connection, queue).consumers}
    return Doubt(Source.BROKER, _describe_idle(vhost, idle_queues), frozenset(idle_queues)) if idle_queues else None


def _make_address(url: str | BrokerAddress, prefix: str) -> BrokerAddress:
    address = BrokerAddress(url) if isinstance(url, str) else url
    return BrokerAddress(address.url, add_key_prefix(address.options, prefix), address.tls)


def _connect_to_servers(address: BrokerAddress) -> Iterator[Connection]:
    """Yield every server that answers: after a failover, messages may wait on any of them."""
    for connection in open_connections(address):
        try:
            yield connection
        finally:
            close(connection)


def _read_redis(address: BrokerAddress, queues: Collection[str]) -> BrokerSnapshot:
    ids: dict[str, Stage] = {}
    queued: dict[str, list[str]] = {}
    undeclared = set(queues)
    is_used = False
    hint = ""
    details = BrokerDetails()
    for connection in _connect_to_servers(address):
        with translate_errors():
            location = read_own_location(connection, queues)
            contents = _read_stages(connection, location, queues)
            ids |= contents.ids
            queued |= {queue: [*queued.get(queue, ()), *names] for queue, names in contents.queued.items()}
            if not details.transport:  # of the server that the application tries first
                details = read_details(
                    location.client, get_redis_channel(connection), {*queues, *location.bound.queues}
                )
            undeclared = {queue for queue in undeclared if not location.bound.has(queue)}
            is_used |= any(map(location.bound.has, queues or location.bound.queues))
            if not is_used and not hint:
                hint = _suggest_location(location, find_other_locations(connection, queues))
    lengths = {queue: min(length, len(queued.get(queue, ()))) for queue, length in details.waiting.items()}
    details = replace(details, waiting=lengths)  # without probes
    if is_used and not undeclared:
        return BrokerSnapshot(ids=ids, details=details, queued=queued)
    reason = _(
        "el broker no tiene ninguna clave _kombu.binding.* de {queues}: revise el servidor, el número de la base de "
        "datos y el prefijo (global_keyprefix), o si se vació",
        queues=_format_queues(undeclared or ["celery"]),
    )
    doubt = Doubt(Source.BROKER, reason, frozenset(undeclared)) if is_used else Doubt(Source.BROKER, hint or reason)
    return BrokerSnapshot(ids=ids, doubts=(doubt,), details=details, queued=queued)


def _suggest_location(own: Location, others: Iterator[Location]) -> str:
    """Return a hint naming the most likely location of the queues."""
    other = pick_nearest_location(own, others)
    return _describe_difference(own, other) if other else ""


def _describe_difference(own: Location, other: Location) -> str:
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


def _read_stages(connection: Connection, location: Location, queues: Collection[str]) -> BrokerSnapshot:
    """Return the stage of each task id in the broker, and the ids in each queue.

    Queues are read in slices, each in one transaction with the unacknowledged messages.
    """
    channel = get_redis_channel(connection)
    separators = {channel.sep, *bindings.SEPARATORS, *location.bound.separators}
    steps = {*_PRIORITIES, *channel.priority_steps}
    levels = ("", *(f"{separator}{step}" for separator in separators for step in steps))
    queued: dict[str, list[str]] = {queue: [] for queue in {*queues, *location.bound.queues}}
    owners = {f"{location.prefix}{queue}{level}": queue for level in reversed(levels) for queue in queued}
    lists = list(owners)
    stages: dict[str, Stage] = {}
    start = 0
    while lists or not start:
        pipe = location.client.pipeline()
        for name in lists:
            pipe.lrange(name, start, start + _SLICE - 1)
        pipe.hvals(f"{location.prefix}{channel.unacked_key}")
        *waiting, unacknowledged = map(_unwrap_reply, pipe.execute(raise_on_error=False))
        stages |= dict.fromkeys(_parse_task_ids(unacknowledged), Stage.TAKEN)
        for name, messages in zip(lists, waiting, strict=True):
            ids = list(_parse_task_ids(messages))
            stages |= dict.fromkeys(ids, Stage.QUEUED)
            queued[owners[name]] += ids
        lists = [name for name, messages in zip(lists, waiting, strict=True) if len(messages) == _SLICE]
        start += _SLICE
    return BrokerSnapshot(ids=stages, queued=queued)


def _unwrap_reply(reply: list[bytes] | Exception) -> list[bytes]:
    """Return a reply's messages. A guessed name such as `orders:1` may be a key of another type."""
    if not isinstance(reply, Exception):
        return reply
    if "WRONGTYPE" in str(reply):
        return []
    raise reply


def _parse_task_ids(messages: Iterable[str | bytes]) -> Iterable[str]:
    """Yield the task id of each message, skipping messages that are not Celery tasks, and probes."""
    for text in messages:
        try:
            message: Any = parse_json(text)
            message = message[0] if isinstance(message, list) else message  # unacknowledged: [message, exchange, key]
            headers = message["headers"]
            task_id = headers["id"] if "id" in headers else message["properties"]["correlation_id"]  # protocol 1
            if not is_probe(str(task_id)):
                yield task_id
        except ValueError, LookupError, TypeError:
            continue


def _read_rabbitmq(address: BrokerAddress, queues: Collection[str]) -> BrokerSnapshot:
    """Count the waiting messages. Reading one would count as a delivery, which could get it dropped.

    Countdown messages for quorum queues wait in Celery's delay queues. Their destination is unknown, so they are added
    to the count of every queue.
    """
    counts = dict.fromkeys(queues, 0)
    undeclared = set(queues)
    idle_queues = set[str]()
    lengths: dict[str, int] = {}
    consumer_counts: dict[str, int] = {}
    for connection in _connect_to_servers(address):
        delayed = 0
        vhost = connection.virtual_host
        with translate_errors():
            for level in range(MAX_LEVEL, -1, -1):  # in the order that messages move, so none is missed
                if (waiting := count_messages(connection, level_name(level))) is None:
                    break  # no delay queues exist
                delayed += waiting
            for queue in queues:
                waiting, consumers = read_queue_state(connection, queue)
                if waiting is not None:
                    undeclared.discard(queue)
                    lengths[queue] = waiting
                    consumer_counts[queue] = max(consumers, consumer_counts.get(queue, 0))
                if waiting and not consumers:
                    idle_queues.add(queue)
                counts[queue] = max(counts[queue], delayed + (waiting or 0))  # cluster nodes report the same count
    doubts = [Doubt(Source.BROKER, _describe_idle(vhost, idle_queues), only=())] if idle_queues else []  # only a hint
    if undeclared:
        reason = _(
            "el vhost «{vhost}» del broker no tiene la cola {queues}: revise el servidor y el vhost, o si se borró",
            vhost=clean(vhost),
            queues=_format_queues(undeclared),
        )
        doubts.append(Doubt(Source.BROKER, reason, None if undeclared == set(queues) else frozenset(undeclared)))
    details = BrokerDetails("amqp", time.time(), waiting=lengths, consumers=consumer_counts)
    return BrokerSnapshot(counts=counts, dropped=details.time, doubts=tuple(doubts), details=details)


def _describe_idle(vhost: str, queues: Iterable[str]) -> str:
    return _(
        "ningún trabajador consume {queues} en el vhost «{vhost}»: revise el servidor, el vhost y el nombre de la cola",
        queues=_format_queues(queues),
        vhost=clean(vhost),
    )


def _format_queues(queues: Iterable[str]) -> str:
    return ", ".join(f"«{clean(queue)}»" for queue in sorted(queues))


def count_messages(connection: Connection, queue: str) -> int | None:
    """Return how many messages wait in a RabbitMQ queue, None if there is no such queue."""
    return read_queue_state(connection, queue).messages


def read_details(client: Any, channel: Any, queues: Collection[str]) -> BrokerDetails:
    """Return the server's start and persistence, the queues' lengths, and the times of unacknowledged messages."""
    details = BrokerDetails("redis", time.time())
    with suppress(redis.ResponseError, KeyError):
        info = client.info()
        # The uptime is the difference of two whole seconds, so the server's fraction of a second is added back.
        uptime = info["uptime_in_seconds"] + info.get("server_time_usec", 0) % 1_000_000 / 1e6
        details = replace(details, started=time.time() - uptime, evicted=info.get("evicted_keys"))
        details = replace(details, append_only=bool(info["aof_enabled"]))
        details = replace(details, eviction_policy=info["maxmemory_policy"] if info["maxmemory"] else "noeviction")
    with suppress(redis.ResponseError):
        details = replace(details, waiting={queue: measure_queue(client, channel, queue) for queue in queues})
    with suppress(redis.ResponseError):
        deliveries = list(_read_deliveries(client, channel))
        taken = {task_id: delivered_at for task_id, delivered_at, _eta in deliveries}
        details = replace(details, taken=taken, etas={task_id: eta for task_id, _delivered, eta in deliveries if eta})
    return details


def _read_deliveries(client: Any, channel: Any) -> Iterator[tuple[str, float, float | None]]:
    """Yield the task id, delivery time and ETA of each unacknowledged message."""
    prefix = channel.global_keyprefix
    times = dict(client.zscan_iter(f"{prefix}{channel.unacked_index_key}", count=1_000))
    for tag, text in client.hscan_iter(f"{prefix}{channel.unacked_key}", count=1_000) if times else ():
        with suppress(ValueError, LookupError, TypeError, AttributeError):  # not a Celery task
            message = parse_json(text)[0]
            headers = message["headers"]
            eta = parse_time(headers["eta"]) if headers.get("eta") else None
            yield str(headers.get("id") or message["properties"]["correlation_id"]), times[tag], eta
