"""RabbitMQ as the broker, with quorum queues, publisher confirms and validation of every delivery.

Everything other than messages (outbox, results, counters) stays in the store at `STORE_URL`. See
https://www.rabbitmq.com/docs/confirms and https://www.rabbitmq.com/docs/quorum-queues.
"""

import base64
import logging
import os
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import amqp
from amqp.method_framing import frame_handler
from kombu.connection import Connection as KombuConnection
from kombu.message import Message as KombuMessage
from kombu.transport import TRANSPORT_ALIASES, pyamqp
from kombu.utils.json import dumps, loads

from comun import amqp_tls
from comun.errors import MalformedMessage, StoreUnavailable
from comun.i18n.language import N_, _
from comun.messages import QUEUES
from comun.messaging import remote_control
from comun.messaging.envelope import Payload, unwrap, wrap_refused
from comun.messaging.interface import ENTRY_KEPT, Put, Queues
from comun.reasons import reason
from comun.store.entries import DECODE_ERRORS
from comun.store.retry import retry_with_backoff
from comun.store.tls import split_tls_options

amqp_tls.share_contexts()
log = logging.getLogger(__name__)

NAME = "suite-amqp"  # the transport's alias in kombu
QUORUM = {"x-queue-type": "quorum"}
REPLY_TIMEOUT = 5  # reply timeout in seconds; a confirm arrives once the message is on disk
_ERRORS = (
    *amqp.Connection.recoverable_connection_errors,
    *(amqp.ConnectionError, amqp.ChannelError, amqp.exceptions.MessageNacked),
)
_FULL = N_("RabbitMQ no acepta mensajes por ahora: le falta memoria o disco")
_KEEPALIVE = {"TCP_KEEPIDLE": 5, "TCP_KEEPINTVL": 2, "TCP_KEEPCNT": 3}  # detects a dead server after 11 s
_OPTIONS = {
    "confirm_publish": True,
    "socket_settings": {getattr(socket, name): n for name, n in _KEEPALIVE.items() if hasattr(socket, name)},
}
_HEADER_FRAME = 2  # the type of a content header frame
_PROPERTIES_OFFSET = 12  # bytes before its properties
_REPLAYED_PROPERTIES = ("correlation_id", "reply_to", "priority")  # properties that a replayed dead letter keeps


class Channel(pyamqp.Channel):
    """A channel that declares the suite's queues as quorum queues, and validates tasks and remote control commands."""

    _tasks: Any = None  # the kombu consumer of a worker's tasks, if this channel carries them
    _prefetch = 0  # the count that the server applies; 0: no limit

    def __init__(self, *args: Any, **named: Any) -> None:
        super().__init__(*args, **{**named, "auto_decode": False})  # dead letters need the raw bytes

    def carry_tasks(self, consumer: Any) -> set[str]:
        """Become the worker's task channel. No tag needs renewing: the server tracks messages by connection."""
        self._tasks = consumer
        return set()

    def queue_declare(self, queue: str = "", *args: Any, **named: Any) -> Any:
        """Set the type here: if Celery knew of quorum queues, it would declare 28 more for delayed delivery."""
        return super().queue_declare(queue, *args, **named | ({"arguments": QUORUM} if queue in QUEUES else {}))

    def basic_qos(self, prefetch_size: int, prefetch_count: int, a_global: bool) -> None:
        """Set the prefetch count per consumer, as quorum queues require, and resubscribe so that it applies.

        Celery raises the count for each ETA task that it holds. With a fixed count, two of them would block the worker.
        Resubscribing requeues the messages in transit and marks them as redelivered, so a count that falls is applied
        only once it has halved.
        """
        if self._prefetch // 2 < prefetch_count <= self._prefetch:
            return
        self._prefetch = prefetch_count
        super().basic_qos(prefetch_size, prefetch_count, False)
        if self._tasks:
            self._tasks.cancel()  # unacknowledged messages stay with the channel
            self._tasks.consume()

    def basic_consume(self, queue: str = "", *args: Any, callback: Callable[[Any], Any], **named: Any) -> Any:
        """Consume a queue, with validation if it carries tasks or remote control commands."""
        if self._tasks:
            callback = partial(self._deliver_task, queue, callback)
        elif queue.endswith(".pidbox") and ".reply." not in queue:
            callback = partial(_deliver_command, callback)
        return super().basic_consume(queue, *args, callback=callback, **named)

    def _deliver_task(self, queue: str, callback: Callable[[Any], Any], message: amqp.Message) -> None:
        """Deliver a message, or refuse it if it is malformed or makes Celery raise."""
        entry = _to_entry(message)
        tag = message.delivery_tag
        try:
            callback(unwrap(entry, queue, tag))
        except _ERRORS:
            raise
        except Exception as exc:
            if not isinstance(exc, MalformedMessage):
                log.exception("a message that Celery chokes on")
            callback(wrap_refused(entry[:ENTRY_KEPT], queue, tag, exc, len(entry)))

    def message_to_python(self, raw_message: amqp.Message | Payload) -> Any:
        """Build a kombu message from an AMQP message or a validated payload."""
        if not isinstance(raw_message, dict):
            return super().message_to_python(raw_message)
        properties = raw_message["properties"]
        return KombuMessage(
            body=raw_message["body"],
            channel=self,
            delivery_tag=properties["delivery_tag"],
            content_type=raw_message["content-type"],
            content_encoding=raw_message["content-encoding"],
            delivery_info=properties["delivery_info"],
            properties=properties,
            headers=raw_message["headers"],
        )


def _deliver_command(callback: Callable[[Any], Any], message: amqp.Message) -> None:
    try:
        command = _to_message(remote_control.validate_broadcast(_to_entry(message)))
    except MalformedMessage as exc:
        log.warning("broadcast=refused reason=%s", exc)
    else:
        message.body = command.body
        message.properties = command.properties
        callback(message)


class Connection(pyamqp.Connection):
    """A connection that uses the validating `Channel` and drops unparsable message properties."""

    Channel = Channel

    def __init__(self, *args: Any, **named: Any) -> None:
        super().__init__(*args, frame_handler=_make_frame_handler, **named)


class Transport(pyamqp.Transport):
    """kombu's AMQP transport with the suite's `Connection`."""

    Connection = Connection


class RabbitQueues(Queues):
    """`Queues` on RabbitMQ. Each process opens one connection, on first use."""

    def __init__(self, url: str, patience: float = REPLY_TIMEOUT) -> None:
        """`patience` is the timeout for each reply from the server, in seconds."""
        self._url = url
        self._timeout = patience
        self._lock = threading.Lock()  # the connection is not thread-safe
        self._connection: KombuConnection | None = None
        self._pid = os.getpid()
        self._is_full = False  # a memory or disk alarm is blocking publishers

    def put(self, messages: Sequence[Put]) -> None:
        """Publish messages, waiting for each confirm before sending the next.

        During a memory or disk alarm the server stops reading, and resumes afterwards. So this keeps waiting for the
        confirm: republishing on a new connection would create duplicates.
        """
        with self._channel() as channel:
            for queue, entry in messages:
                try:
                    channel.basic_publish(_to_message(entry), exchange="", routing_key=queue)
                except TimeoutError:  # the confirm timed out; a failed write raises a different error
                    if not self._is_full:
                        raise
                    retry_with_backoff(lambda: self._wait_for_confirm(channel))

    def _wait_for_confirm(self, channel: Any) -> None:
        was_full = self._is_full
        try:
            channel.wait([amqp.spec.Basic.Ack, amqp.spec.Basic.Nack], callback=_confirmed, timeout=self._timeout)
        except TimeoutError:
            if not was_full:
                raise  # no alarm explains the silence; a new connection may reach another node
            raise StoreUnavailable(_(_FULL)) from None

    def _record_refusal(self, *reason: str) -> None:
        self._is_full = bool(reason)

    def waiting(self) -> dict[str, int]:
        with self._channel() as channel:
            return {queue: _declare(channel, queue) for queue in QUEUES}

    def is_busy(self) -> bool:
        with self._channel() as channel:
            return any(_declare(channel, queue) for queue in QUEUES)

    def oldest(self) -> dict[str, str | None]:
        return {}

    def keep(self, tags: Sequence[str]) -> None:
        """Do nothing: RabbitMQ tracks unacknowledged messages by connection."""

    def version(self) -> str:
        """Return the server's name and version."""
        with self._channel() as channel:
            properties = channel.connection.server_properties
            return f"{properties.get('product', 'amqp')} {properties.get('version', '')}".strip().lower()

    @contextmanager
    def _channel(self) -> Iterator[Any]:
        if self._pid != os.getpid():  # a forked child needs its own connection, and the lock may be held
            self._lock = threading.Lock()
            self._connection = None
            self._pid = os.getpid()
        lock = self._lock
        if not lock.acquire(timeout=self._timeout):  # another thread is waiting for an alarm to clear
            raise StoreUnavailable(_(_FULL))
        try:
            if self._connection is None:
                self._record_refusal()
                self._connection = _connect(self._url, self._record_refusal, self._timeout)
            yield self._connection.default_channel
        except _ERRORS as exc:
            connection = self._connection
            self._connection = None
            with suppress(*_ERRORS):
                if connection is not None:
                    connection.collect()
            raise StoreUnavailable(_("RabbitMQ no responde: {why}", why=_describe_error(exc))) from exc
        finally:
            lock.release()


def register_transport(url: str) -> dict[str, Any]:
    """Register the transport with kombu and return the Celery settings for this broker."""
    TRANSPORT_ALIASES[NAME] = f"{__name__}:{Transport.__name__}"
    address, tls_options = _split_url(url)
    return {
        "broker_url": address,
        "broker_transport": NAME,
        "broker_transport_options": _OPTIONS,
        "broker_use_ssl": tls_options,
        # No heartbeats: the server would disconnect a worker during a long task. TCP keepalive detects dead peers.
        "broker_heartbeat": 0,
        # Not exclusive: without heartbeats a dead connection can linger, and its lock would keep the worker out.
        "control_queue_exclusive": False,
        "control_queue_durable": True,
        "worker_enable_prefetch_count_reduction": False,  # each change of the count is a new subscription
    }


def _connect(url: str, note: Callable[..., None], timeout: float) -> KombuConnection:
    """Connect and declare the queues, because RabbitMQ drops messages for a queue that does not exist.

    `note` is called with a reason when the server blocks the connection, and without one when it unblocks it.
    """
    options = {**_OPTIONS, "on_blocked": note, "on_unblocked": note}
    address, tls_options = _split_url(url)
    connection = KombuConnection(
        address, transport=Transport, ssl=tls_options, transport_options=options, connect_timeout=timeout
    )
    connection.ensure_connection(max_retries=0, reraise_as_library_errors=False)  # `connect` would try twice
    connection.connection.sock.settimeout(timeout)  # py-amqp has no reply timeout
    for queue in QUEUES:
        _declare(connection.default_channel, queue)
    return connection


def _split_url(url: str) -> tuple[str, dict[str, Any] | bool]:
    """Return the URL for kombu, and the TLS options that verify the server. It infers TLS only for its own names."""
    if not url.startswith("amqps"):
        return url, False
    address, options = split_tls_options(url)
    amqp_options = {name.removeprefix("ssl_"): value for name, value in options.items()}
    return address, {**amqp_options, "server_hostname": urlsplit(url).hostname}


def _declare(channel: Any, queue: str) -> int:
    """Declare a queue and return its length."""
    declared = channel.queue_declare(queue, durable=True, auto_delete=False, arguments=QUORUM)
    return int(declared.message_count)


def _to_entry(message: amqp.Message) -> bytes:
    """Serialise an AMQP message as a Redis queue entry, so both brokers share validation and dead letters."""
    properties = dict(message.properties)
    body = message.body.encode() if isinstance(message.body, str) else bytes(message.body)
    entry = {
        "body": base64.b64encode(body).decode(),
        "content-type": properties.pop("content_type", None),
        "content-encoding": properties.pop("content_encoding", None),
        "headers": properties.pop("application_headers", {}),
        "properties": properties
        | {
            "body_encoding": "base64",
            "delivery_info": {name: message.delivery_info[name] for name in ("exchange", "routing_key", "redelivered")},
            "delivery_tag": str(message.delivery_tag),
        },
    }
    try:
        return str(dumps(entry, skipkeys=True)).encode()
    except TypeError, ValueError, RecursionError:
        return body


def _to_message(entry: str | bytes) -> amqp.Message:
    """Convert an entry to an AMQP message. A malformed entry is sent as the raw body; the worker refuses it."""
    try:
        envelope = loads(entry)
        return amqp.Message(
            base64.b64decode(envelope["body"]),
            content_type=envelope["content-type"],
            content_encoding=envelope["content-encoding"],
            application_headers={**envelope["headers"]},
            delivery_mode=2,
            **{name: envelope["properties"].get(name) for name in _REPLAYED_PROPERTIES},
        )
    except DECODE_ERRORS:  # a replayed dead letter
        return amqp.Message(entry, delivery_mode=2)


def _make_frame_handler(connection: Any, callback: Callable[..., Any]) -> Callable[[tuple[int, int, Any]], bool]:
    """Return py-amqp's frame handler, wrapped to drop message properties that it cannot parse.

    Otherwise a timestamp in the year 40,000 would crash every worker that receives the message.
    """
    handle = frame_handler(connection, callback)

    def on_frame(frame: tuple[int, int, Any]) -> bool:
        kind, channel, content = frame
        if kind == _HEADER_FRAME:
            try:
                amqp.Message().inbound_header(content)
            except Exception:  # noqa: BLE001 any error here comes from the message
                content = bytes(content[:_PROPERTIES_OFFSET]) + b"\0\0"  # empty property flags
        return bool(handle((kind, channel, content)))

    return on_frame


def _confirmed(method: tuple[int, int], *_: object) -> None:
    if method == amqp.spec.Basic.Nack:
        raise amqp.exceptions.MessageNacked


def _describe_error(exc: Exception) -> str:
    return reason(exc) if isinstance(exc, OSError) and exc.errno is not None else type(exc).__name__
