"""RabbitMQ as the broker: quorum queues, each publication confirmed, and a worker that believes no message.

Delivery and confirms: https://www.rabbitmq.com/docs/confirms, quorum queues: https://www.rabbitmq.com/docs/quorum-queues.
What is no message (outbox, answers, figures) stays in the store, `STORE_URL`.
"""

import base64
import logging
import os
import socket
import ssl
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

from comun.errors import MalformedMessage, StoreUnavailable
from comun.i18n.language import _
from comun.messages import QUEUES
from comun.messaging import remote_control
from comun.messaging.envelope import ENTRY_KEPT, Payload, refused, unwrap
from comun.messaging.interface import Put, Queues
from comun.reasons import reason
from comun.store.entries import BAD
from comun.store.retry import insist

log = logging.getLogger(__name__)

NAME = "suite-amqp"  # under which kombu knows the transport
QUORUM = {"x-queue-type": "quorum"}
PATIENCE = 5  # seconds for the server's answer, which comes when the message is on its disk
_ERRORS = (
    *amqp.Connection.recoverable_connection_errors,
    *(amqp.ConnectionError, amqp.ChannelError, amqp.exceptions.MessageNacked),
)
_FULL = _("RabbitMQ no acepta mensajes por ahora: le falta memoria o disco")
_GONE = {"TCP_KEEPIDLE": 5, "TCP_KEEPINTVL": 2, "TCP_KEEPCNT": 3}  # after 11 s without a sign a server counts as that
_OPTIONS = {
    "confirm_publish": True,
    "socket_settings": {getattr(socket, name): n for name, n in _GONE.items() if hasattr(socket, name)},
}
_HEADER, _ABOUT = 2, 12  # the kind of frame that has a message's properties, and the bytes before them
_KEPT = ("correlation_id", "reply_to", "priority")  # properties that a replayed dead letter keeps


class Channel(pyamqp.Channel):
    """A channel that declares the suite's queues as quorum queues, and validates tasks and remote control commands."""

    _tasks: Any = None  # the kombu consumer of a worker's tasks, if this channel carries them

    def __init__(self, *args: Any, **named: Any) -> None:
        super().__init__(*args, **{**named, "auto_decode": False})  # a dead letter keeps every byte

    def carry_tasks(self, consumer: Any) -> set[str]:
        """Become the worker's task channel. No tag needs renewing: the server tracks messages by connection."""
        self._tasks = consumer
        return set()

    def queue_declare(self, queue: str = "", *args: Any, **named: Any) -> Any:
        """Set the type here: if Celery knew of quorum queues, it would declare 28 more for delayed delivery."""
        return super().queue_declare(queue, *args, **named | ({"arguments": QUORUM} if queue in QUEUES else {}))

    def basic_qos(self, prefetch_size: int, prefetch_count: int, a_global: bool) -> None:
        """Set the prefetch count by consumer, as quorum queues require, and subscribe again so that it applies.

        Celery raises the count for each ETA task that it holds. With a fixed count, two of them would block the worker.
        """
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
        """Deliver a message. One that is malformed, or on which Celery raises, is delivered as a refused one."""
        entry, tag = _entry(message), message.delivery_tag
        try:
            callback(unwrap(entry, queue, tag))
        except _ERRORS:
            raise
        except Exception as exc:
            if not isinstance(exc, MalformedMessage):
                log.exception("a message that Celery chokes on")
            callback(refused(entry[:ENTRY_KEPT], queue, tag, exc, len(entry)))

    def message_to_python(self, raw_message: amqp.Message | Payload) -> Any:
        """Make kombu's message, also from a validated payload."""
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
        command = _message(remote_control.validated(_entry(message)))
    except MalformedMessage as exc:
        log.warning("broadcast=refused reason=%s", exc)
    else:
        message.body, message.properties = command.body, command.properties
        callback(message)


class Connection(pyamqp.Connection):
    """A connection with that channel, that reads no properties which nobody can read."""

    Channel = Channel

    def __init__(self, *args: Any, **named: Any) -> None:
        super().__init__(*args, frame_handler=_frames, **named)


class Transport(pyamqp.Transport):
    """The transport with that connection."""

    Connection = Connection


class Exchanged(Queues):
    """The queues as RabbitMQ has them; each process has one connection for them, made when it is needed."""

    def __init__(self, url: str, patience: float = PATIENCE) -> None:
        """`patience`: seconds for each answer of the server."""
        self._url = url
        self._patience = patience
        self._lock = threading.Lock()  # a connection is one thread's at a time
        self._connection: KombuConnection | None = None
        self._pid = os.getpid()
        self._is_full = False  # the server has no memory or disk left, and reads no messages

    def put(self, messages: Sequence[Put]) -> None:
        """Publish messages, each confirmed before the next one is sent.

        While the server has no memory or disk left it reads none, but it will: what was sent then is waited for. Sent
        again on another connection, it would be there as often.
        """
        with self._channel() as channel:
            for queue, entry in messages:
                try:
                    channel.basic_publish(_message(entry), exchange="", routing_key=queue)
                except TimeoutError:  # for the confirm: one that cannot be written is another error
                    if not self._is_full:
                        raise
                    insist(lambda: self._wait_for_confirm(channel))

    def _wait_for_confirm(self, channel: Any) -> None:
        was_full = self._is_full
        try:
            channel.wait([amqp.spec.Basic.Ack, amqp.spec.Basic.Nack], callback=_confirmed, timeout=self._patience)
        except TimeoutError:
            if not was_full:
                raise  # it is not well: the next connection may find another one
            raise StoreUnavailable(_FULL) from None

    def _note(self, *reason: str) -> None:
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
        """Do nothing: the server knows by the connection whose messages they are."""

    def version(self) -> str:
        """Return the server's name and version."""
        with self._channel() as channel:
            about = channel.connection.server_properties
            return f"{about.get('product', 'amqp')} {about.get('version', '')}".strip().lower()

    @contextmanager
    def _channel(self) -> Iterator[Any]:
        if self._pid != os.getpid():  # a child that was forked needs its own; its parent may have held the lock
            self._lock, self._connection, self._pid = threading.Lock(), None, os.getpid()
        lock = self._lock
        if not lock.acquire(timeout=self._patience):  # somebody waits for the end of an alarm
            raise StoreUnavailable(_FULL)
        try:
            if self._connection is None:
                self._note()
                self._connection = _connect(self._url, self._note, self._patience)
            yield self._connection.default_channel
        except _ERRORS as exc:
            connection, self._connection = self._connection, None
            with suppress(*_ERRORS):
                if connection is not None:
                    connection.collect()
            raise StoreUnavailable(_("RabbitMQ no responde: {why}", why=_why(exc))) from exc
        finally:
            lock.release()


def options(url: str) -> dict[str, Any]:
    """Return what Celery has to be told to work with this broker, and make the transport known to kombu by its name."""
    TRANSPORT_ALIASES[NAME] = f"{__name__}:{Transport.__name__}"
    return {
        "broker_url": url,
        "broker_transport": NAME,
        "broker_transport_options": _OPTIONS,
        "broker_use_ssl": _tls(url),
        # None: the server would close the connection of a worker whose task takes longer. TCP notices who is gone.
        "broker_heartbeat": 0,
        # Not exclusive: without heartbeats the server can keep a dead connection, whose lock would shut its worker out.
        "control_queue_exclusive": False,
        "control_queue_durable": True,
        "worker_enable_prefetch_count_reduction": False,  # each change of the count is a new subscription
    }


def _connect(url: str, note: Callable[..., None], patience: float) -> KombuConnection:
    """Connect, and have the queues: a message to one that is not there yet would be dropped.

    `note` is called with a reason when the server reads no messages any more, and without one when it does again.
    """
    options = {**_OPTIONS, "on_blocked": note, "on_unblocked": note}
    connection = KombuConnection(
        url, transport=Transport, ssl=_tls(url), transport_options=options, connect_timeout=patience
    )
    connection.ensure_connection(max_retries=0, reraise_as_library_errors=False)  # `connect` would try twice
    connection.connection.sock.settimeout(patience)  # py-amqp would wait for an answer for ever
    for queue in QUEUES:
        _declare(connection.default_channel, queue)
    return connection


def _tls(url: str) -> dict[str, Any] | bool:
    """Return how the server is asked who it is; kombu takes it from the name of its own transport only."""
    return (
        {"cert_reqs": ssl.CERT_REQUIRED, "server_hostname": urlsplit(url).hostname}
        if url.startswith("amqps")
        else False
    )


def _declare(channel: Any, queue: str) -> int:
    """Have a queue, and return how many messages wait in it."""
    declared = channel.queue_declare(queue, durable=True, auto_delete=False, arguments=QUORUM)
    return int(declared.message_count)


def _entry(message: amqp.Message) -> bytes:
    """Write a message as it would stand in a list of the store: it is checked and kept alike with any broker."""
    about = dict(message.properties)
    body = message.body.encode() if isinstance(message.body, str) else bytes(message.body)
    entry = {
        "body": base64.b64encode(body).decode(),
        "content-type": about.pop("content_type", None),
        "content-encoding": about.pop("content_encoding", None),
        "headers": about.pop("application_headers", {}),
        "properties": about
        | {
            "body_encoding": "base64",
            "delivery_info": {name: message.delivery_info[name] for name in ("exchange", "routing_key", "redelivered")},
            "delivery_tag": str(message.delivery_tag),
        },
    }
    try:
        return str(dumps(entry, skipkeys=True)).encode()
    except (TypeError, ValueError, RecursionError):
        return body


def _message(entry: str | bytes) -> amqp.Message:
    """Make the AMQP message of an entry; what is none goes as it is, and is refused where it arrives."""
    try:
        found = loads(entry)
        return amqp.Message(
            base64.b64decode(found["body"]),
            content_type=found["content-type"],
            content_encoding=found["content-encoding"],
            application_headers={**found["headers"]},
            delivery_mode=2,
            **{name: found["properties"].get(name) for name in _KEPT},
        )
    except BAD:  # a dead letter that is sent again
        return amqp.Message(entry, delivery_mode=2)


def _frames(connection: Any, callback: Callable[..., Any]) -> Callable[[tuple[int, int, Any]], bool]:
    """Read frames as py-amqp does, but leave out properties that it chokes on.

    A date in the year 40,000 is enough: it would end the worker, and each one after it.
    """
    handle = frame_handler(connection, callback)

    def on_frame(frame: tuple[int, int, Any]) -> bool:
        kind, channel, content = frame
        if kind == _HEADER:
            try:
                amqp.Message().inbound_header(content)
            except Exception:  # noqa: BLE001 whatever it is, it is the message's fault
                content = bytes(content[:_ABOUT]) + b"\0\0"  # no property at all
        return bool(handle((kind, channel, content)))

    return on_frame


def _confirmed(method: tuple[int, int], *_: object) -> None:
    if method == amqp.spec.Basic.Nack:
        raise amqp.exceptions.MessageNacked


def _why(exc: Exception) -> str:
    return reason(exc) if isinstance(exc, OSError) and exc.errno else type(exc).__name__
