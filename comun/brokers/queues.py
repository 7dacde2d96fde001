"""Measure an application's queues. No message is consumed, moved or marked as delivered."""

from typing import Any, NamedTuple

from amqp.exceptions import NotFound
from kombu.connection import Connection


class QueueState(NamedTuple):
    """The state of a RabbitMQ queue."""

    messages: int | None  # None: there is no such queue
    consumers: int


def read_queue_state(connection: Connection, queue: str) -> QueueState:
    """Return the state of a RabbitMQ queue. The declaration is passive, so it creates and changes nothing."""
    try:
        with connection.channel() as channel:  # type: ignore[no-untyped-call]
            declared = channel.queue_declare(queue, passive=True)
    except NotFound:
        return QueueState(None, 0)
    return QueueState(int(declared.message_count), int(declared.consumer_count))


def list_queue_keys(channel: Any, queue: str) -> list[str]:
    """Return the keys of a Redis queue's lists, one for each priority step, in the order that workers read them."""
    steps = sorted({0, *channel.priority_steps})
    return [f"{channel.global_keyprefix}{queue}{f'{channel.sep}{step}' if step else ''}" for step in steps]


def measure_queue(client: Any, channel: Any, queue: str) -> int:
    """Return how many messages wait in a Redis queue."""
    pipe = client.pipeline(transaction=False)
    for key in list_queue_keys(channel, queue):
        pipe.llen(key)
    return sum(length for length in pipe.execute(raise_on_error=False) if isinstance(length, int))
