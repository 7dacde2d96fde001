"""The suite's queues, for who puts messages in and who looks at them: lists in the store, unless RabbitMQ has them."""

from collections.abc import Sequence
from typing import Any, Protocol, cast

import redis

from comun import store
from comun.config.addresses import is_rabbitmq
from comun.messages import QUEUES
from comun.messaging.envelope import ENTRY
from comun.store import entries
from comun.store.script import Script

Put = tuple[str, str | bytes]  # a queue, and the entry for it as `envelope.wrap` writes it

# Arguments: of each message its queue and itself.
_PUT = "for place = 1, #ARGV, 2 do redis.call('LPUSH', ARGV[place], ARGV[place + 1]) end"


class Queues(Protocol):
    """Every method raises StoreUnavailable while the broker is away."""

    def put(self, messages: Sequence[Put]) -> None:
        """Put messages into their queues; when it returns, the broker has them. Some may be there if it raises."""

    def waiting(self) -> dict[str, int]:
        """Count the messages that wait, by queue; what workers have taken is not among them."""

    def is_busy(self) -> bool:
        """Tell whether any message waits in any queue."""

    def oldest(self) -> dict[str, str | None]:
        """Return the entry that waits longest in each queue, None for an empty one; nothing of queues that hide it."""

    def taken(self, request: Any) -> bytes:
        """Return the entry that a task was called with, by its Celery request; a long one is cut."""
        return cast(bytes, request.properties[ENTRY][0])

    def keep(self, tags: Sequence[str]) -> None:
        """Say that these messages are being worked on, so that they are not put back as a dead worker's."""


class Lists(Queues):
    """The queues as kombu's Redis transport has them: pushed on the left, popped on the right."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._put = Script(client, _PUT)

    def put(self, messages: Sequence[Put]) -> None:
        """Push messages onto their queues, all in one round trip."""
        with store.translated():
            self._put(*[word for message in messages for word in message])

    def waiting(self) -> dict[str, int]:
        return {queue: length or 0 for queue, length in self._ask("llen").items()}

    def is_busy(self) -> bool:
        with store.translated():
            return bool(self._client.exists(*QUEUES))  # an empty list is a key that does not exist

    def oldest(self) -> dict[str, str | None]:
        return self._ask("lindex", -1)

    def keep(self, tags: Sequence[str]) -> None:
        with store.translated():
            now, _ = self._client.time()
            self._client.zadd(store.UNACKED_INDEX, dict.fromkeys(tags, now), xx=True)

    def _ask(self, command: str, *words: int) -> dict[str, Any]:
        pipe = self._client.pipeline(transaction=False)
        for queue in QUEUES:
            getattr(pipe, command)(queue, *words)
        return dict(zip(QUEUES, entries.answers(pipe), strict=True))


def connect(broker_url: str, client: redis.Redis, **patience: float) -> Queues:
    """Return the queues behind a broker's address; `client` is the store's, and has its own patience.

    Nothing connects yet.
    """
    if is_rabbitmq(broker_url):
        from comun.messaging.rabbitmq import Exchanged  # noqa: PLC0415 only for who uses it

        return Exchanged(broker_url, **patience)
    return Lists(client)


def celery_options(broker_url: str) -> dict[str, Any]:
    """Return what Celery has to be told to work with the broker."""
    if is_rabbitmq(broker_url):
        from comun.messaging import rabbitmq as way  # noqa: PLC0415 only for who uses it
    else:
        from comun.messaging import redis_transport as way  # type: ignore[no-redef]  # noqa: PLC0415 nor is this for who only looks
    return way.options(broker_url)
