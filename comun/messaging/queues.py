"""Select the broker from its URL, and implement `Queues` on Redis lists."""

from collections.abc import Sequence
from typing import Any

import redis

from comun import store
from comun.config.addresses import is_rabbitmq
from comun.messages import QUEUES
from comun.messaging.interface import Put, Queues
from comun.store import entries
from comun.store.script import Script

# Arguments: alternating queue names and entries.
_PUT = "for place = 1, #ARGV, 2 do redis.call('LPUSH', ARGV[place], ARGV[place + 1]) end"


class RedisQueues(Queues):
    """`Queues` on Redis, in kombu's layout: lists that are pushed on the left and popped on the right."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._put = Script(client, _PUT)

    def put(self, messages: Sequence[Put]) -> None:
        """Push messages onto their queues, all in one round trip."""
        with store.translate_errors():
            self._put(*[word for message in messages for word in message])

    def waiting(self) -> dict[str, int]:
        return {queue: length or 0 for queue, length in self._query_queues("llen").items()}

    def is_busy(self) -> bool:
        with store.translate_errors():
            return bool(self._client.exists(*QUEUES))  # Redis deletes empty lists

    def oldest(self) -> dict[str, str | None]:
        return self._query_queues("lindex", -1)

    def keep(self, tags: Sequence[str]) -> None:
        with store.translate_errors():
            now, _ = self._client.time()
            self._client.zadd(store.UNACKED_INDEX, dict.fromkeys(tags, now), xx=True)

    def _query_queues(self, command: str, *words: int) -> dict[str, Any]:
        pipe = self._client.pipeline(transaction=False)
        for queue in QUEUES:
            getattr(pipe, command)(queue, *words)
        return dict(zip(QUEUES, entries.fetch_replies(pipe), strict=True))


def connect(broker_url: str, client: redis.Redis, **patience: float) -> Queues:
    """Return the `Queues` for a broker URL, without connecting yet.

    Redis uses `client` and its timeouts. `patience` is passed to RabbitMQ's `RabbitQueues`.
    """
    if is_rabbitmq(broker_url):
        from comun.messaging.rabbitmq import RabbitQueues  # noqa: PLC0415 load only the transport in use

        return RabbitQueues(broker_url, **patience)
    return RedisQueues(client)


def build_celery_options(broker_url: str) -> dict[str, Any]:
    """Return the Celery settings for a broker URL."""
    if is_rabbitmq(broker_url):
        from comun.messaging import rabbitmq  # noqa: PLC0415 load only the transport in use

        return rabbitmq.register_transport(broker_url)
    from comun.messaging import redis_transport  # noqa: PLC0415 load only the transport in use

    return redis_transport.register_transport(broker_url)
