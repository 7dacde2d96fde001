"""Ask an application's workers questions by Celery's remote control.

kombu's `Mailbox` is not used for the replies: they come in the application's `task_serializer`, and it would either
refuse a pickle or run it. And it waits with BRPOP, which makes its Redis connection look like a worker's.
"""

import io
import pickle
import pickletools
import time
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from kombu.connection import Connection
from kombu.exceptions import ContentDisallowed, DecodeError
from kombu.messaging import Producer
from kombu.pidbox import Mailbox
from kombu.utils.uuid import uuid

REPLY_WAIT = 1.0  # seconds without a further reply after which a broadcast is over, as in `celery inspect`
LONG_REPLY_WAIT = 4.0  # the same, for workers that are known to exist
MALFORMED = (LookupError, TypeError, ValueError, AttributeError)  # what an answer of another shape raises
_PICKLE = "application/x-python-serialize"


class RemoteControl:
    """Sends commands that only read. Create it with `open_remote_control`."""

    def __init__(self, mailbox: Any, reply_queue: Any) -> None:
        self._mailbox = mailbox
        self._reply_queue = reply_queue

    def ask_all(self, command: str, expected: int = 0) -> dict[str, Any]:
        """Return each worker's answer by its name. With `expected`, wait longer, but only for that many."""
        return self._ask(command, {}, None, expected)

    def ask(self, names: Sequence[str], command: str, **arguments: object) -> dict[str, Any]:
        """Return the answers of these workers."""
        return self._ask(command, arguments, list(names), len(names)) if names else {}

    def _ask(self, command: str, arguments: dict[str, object], names: list[str] | None, count: int) -> dict[str, Any]:
        mailbox = self._mailbox
        ticket = uuid()
        replies = dict[str, Any]()
        reply_to = {"exchange": mailbox.reply_exchange.name, "routing_key": mailbox.oid}
        Producer(mailbox.connection.default_channel, mailbox.exchange, serializer="json").publish(  # type: ignore[no-untyped-call]
            {"method": command, "arguments": arguments, "destination": names}
            | {"ticket": ticket, "reply_to": reply_to},
            headers={"clock": 1, "expires": 0},
        )
        while not count or len(replies) < count:
            if (message := self._receive(LONG_REPLY_WAIT if count else REPLY_WAIT)) is None:
                break
            if message.headers.get("ticket") == ticket:
                with suppress(ContentDisallowed, DecodeError, *MALFORMED):
                    replies.update(decode_message(message))
        return replies

    def _receive(self, timeout: float) -> Any:
        """Return the next reply, or None after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        pause = 0.002
        while (message := self._reply_queue.get(no_ack=True, accept=["json"])) is None and time.monotonic() < deadline:
            time.sleep(pause)
            pause = min(0.1, pause * 1.5)
        return message


@contextmanager
def open_remote_control(connection: Connection) -> Iterator[RemoteControl]:
    """Create a temporary queue for replies, and delete it afterwards."""
    mailbox = Mailbox("celery", type="fanout", connection=connection)  # type: ignore[no-untyped-call]
    queue = mailbox.reply_queue(connection.default_channel)
    queue.declare()
    try:
        yield RemoteControl(mailbox, queue)
    finally:
        queue.delete()


def decode_message(message: Any) -> Any:
    """Decode JSON, or the plain data of a pickle. Raises ContentDisallowed or DecodeError."""
    return load_plain_pickle(bytes(message.body)) if message.content_type == _PICKLE else message.decode()


def load_plain_pickle(data: bytes) -> Any:
    """Decode a pickle without importing or calling anything that it names. Raises DecodeError."""
    try:
        for opcode, argument, _position in pickletools.genops(data):  # it also checks every length against the data
            if opcode.name.endswith("PUT") and int(argument or 0) > len(data):  # the memo would be that large
                raise ValueError("memo index")
        return _PlainUnpickler(io.BytesIO(data)).load()
    except (pickle.UnpicklingError, EOFError, RecursionError, OverflowError, *MALFORMED) as exc:
        raise DecodeError(type(exc).__name__) from exc


class _Opaque(OrderedDict[Any, Any]):
    """Stands for any object in a pickle. It keeps the items of a mapping, such as a `Counter`."""

    def __init__(self, *arguments: object, **_keywords: object) -> None:
        super().__init__(arguments[0] if arguments and isinstance(arguments[0], dict) else {})

    def __hash__(self) -> int:  # type: ignore[override]
        return id(self)

    def __call__(self, *_arguments: object) -> _Opaque:
        return _Opaque()

    def __setstate__(self, _state: object) -> None:
        """Drop the object's attributes."""

    def extend(self, _items: object) -> None:
        """Drop the items of a list's subclass."""

    append = extend


class _PlainUnpickler(pickle.Unpickler):
    def find_class(self, _module: str, _name: str, /) -> type:
        return type("Opaque", (_Opaque,), {})  # a new class each time, because a pickle can set a class's attributes
