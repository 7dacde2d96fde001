"""Publish Celery tasks to another application's broker without changing its queues."""

import atexit
import os
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any

from amqp.exceptions import MessageNacked
from celery import Celery
from kombu.connection import Connection
from kombu.messaging import Producer

from celery_accounting.event import Kind
from celery_accounting.identity import HEADER
from celery_accounting.journal import Journal
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import CLIENT_ERRORS, close, open_connections, translate_errors
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.account.brokers import snapshot as broker
from experimento.journal.segments import LOAD_FOLDER, find_segments

_TIMEOUT = 30.0  # seconds to wait for the broker; a blocked thread would keep the program from exiting


class NotPublished(SuiteError):
    """Raised when the broker answers that it has not queued a message."""


class TaskPublisher:
    """Thread-safe publisher to one queue, with one connection per concurrent call and no retries."""

    def __init__(self, address: BrokerAddress, queue: str, journals: Sequence[Path] = ()) -> None:
        """`journals` are the application's journal folders. One of them gets a journal of the publications.

        Raises ConfigurationError for a bad address; nothing is connected yet.
        """
        confirms = {"confirm_publish": True} if address.is_rabbitmq else {}
        self._address = BrokerAddress(address.url, {**address.options, **confirms}, address.tls)
        self._address.connections(_TIMEOUT)
        self._queue = queue
        folders = sorted(filter(_is_writable, journals), key=lambda folder: not folder.exists())
        self._journal = _open_journal(folders[0]) if folders else None
        # Only builds messages. Its own connections would follow CELERY_BROKER_URL and CELERY_RESULT_BACKEND.
        self._amqp = Celery(set_as_current=False).amqp
        self._idle: SimpleQueue[Producer] = SimpleQueue()

    def acquire(self) -> Producer:
        """Return a connected producer for `publish`. Raises StoreUnavailable or ConfigurationError."""
        with suppress(Empty):
            while not self._is_open(producer := self._idle.get_nowait()):
                close(producer.connection)
            return producer
        connection = next(open_connections(self._address, _TIMEOUT))
        try:
            with translate_errors():
                self._declare_if_missing(connection)
                on_return = _raise_unroutable if self._address.is_rabbitmq else None
                return Producer(connection.default_channel, auto_declare=False, on_return=on_return)  # type: ignore[no-untyped-call]
        except SuiteError:
            close(connection)
            raise

    def publish(
        self, producer: Producer, name: str, task_id: str, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        """Send one task and wait for the broker's confirmation; the producer is released. Raises SuiteError."""
        message = self._amqp.create_task_message(task_id, name, args, kwargs, root_id=task_id)
        outcome = Kind.UNSENT
        try:
            with translate_errors():
                self._amqp.send_task_message(
                    producer, name, message, queue=self._queue, headers={HEADER: task_id}, declare=[], retry=False,
                    mandatory=self._address.is_rabbitmq, confirm_timeout=_TIMEOUT,
                )  # fmt: skip
            outcome = Kind.PUBLISHED
        except (SuiteError, MessageNacked) as exc:
            close(producer.connection)
            if isinstance(exc, MessageNacked):
                raise NotPublished(_("el broker rechazó el mensaje (nack)")) from exc
            raise
        finally:
            if self._journal:
                self._journal.write(outcome, task_id, task_id, "", task_id, name, self._queue)
        self._idle.put(producer)

    def close(self) -> None:
        """Close the idle connections."""
        if self._journal:
            self._journal.record_length()
        with suppress(Empty):
            while True:
                close(self._idle.get_nowait().connection)

    def _declare_if_missing(self, connection: Connection) -> None:
        """Declare the queue only if it is missing: redeclaring a quorum or priority queue without its arguments fails.

        Redis needs no declaration, and the binding it would leave could make a wrong address look like the right one.
        """
        if self._address.is_redis:
            return
        if not self._address.is_rabbitmq or broker.count_messages(connection, self._queue) is None:
            self._amqp.queues[self._queue](connection.default_channel).declare()

    def _is_open(self, producer: Producer) -> bool:
        """Return whether an idle RabbitMQ connection is still open. redis-py checks its own connections."""
        if not self._address.is_rabbitmq:
            return True
        try:
            producer.connection.drain_events(timeout=0)
        except TimeoutError, BlockingIOError:
            return True
        except CLIENT_ERRORS:
            return False
        return bool(producer.connection.connected)


def _is_writable(folder: Path) -> bool:
    """Return whether this user owns a journal folder, or else its parent. Foreign files would lock workers out."""
    try:
        directory = folder if folder.exists() else folder.parent
        return directory.is_dir() and directory.stat().st_uid == os.geteuid() and os.access(directory, os.W_OK)
    except OSError:
        return False


@cache  # a journal's file stays open, and one process may make many loads
def _open_journal(folder: Path) -> Journal:
    if not folder.exists():  # the workers may be starting
        atexit.register(_remove_if_unused, folder)
    return Journal(folder / LOAD_FOLDER)


def _remove_if_unused(folder: Path) -> None:
    """Remove a new journal folder that no worker has written to.

    Workers without a journal may have taken the messages, which would look lost once they keep one.
    """
    with suppress(OSError):
        if not find_segments([folder]):
            shutil.rmtree(folder / LOAD_FOLDER)
            folder.rmdir()


def _raise_unroutable(*_details: object) -> None:
    raise NotPublished(_("el broker no tiene la cola del mensaje"))
