"""Read from Redis the facts that explain a late or missing message. A command that is not allowed leaves a blank."""

import json
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import redis

from experimento.account.broker_details import Details


def read(client: Any, channel: Any, queues: Collection[str]) -> Details:
    """Return the server's start and persistence, the queues' lengths, and the times of unacknowledged messages."""
    details = Details("redis", time.time())
    with suppress(redis.ResponseError, KeyError):
        info = client.info()
        # The uptime is the difference of two whole seconds, so the server's fraction of a second is added back.
        uptime = info["uptime_in_seconds"] + info.get("server_time_usec", 0) % 1_000_000 / 1e6
        details = replace(details, started=time.time() - uptime, evicted=info.get("evicted_keys"))
        details = replace(details, append_only=bool(info["aof_enabled"]))
    with suppress(redis.ResponseError):
        details = replace(details, waiting={queue: _length(client, channel, queue) for queue in queues})
    with suppress(redis.ResponseError):
        deliveries = list(_deliveries(client, channel))
        taken = {task_id: delivered for task_id, delivered, _eta in deliveries}
        details = replace(details, taken=taken, etas={task_id: eta for task_id, _delivered, eta in deliveries if eta})
    return details


def _length(client: Any, channel: Any, queue: str) -> int:
    pipe = client.pipeline(transaction=False)
    for step in {0, *channel.priority_steps}:
        pipe.llen(f"{channel.global_keyprefix}{queue}{f'{channel.sep}{step}' if step else ''}")
    return sum(length for length in pipe.execute(raise_on_error=False) if isinstance(length, int))


def _deliveries(client: Any, channel: Any) -> Iterator[tuple[str, float, float | None]]:
    """Yield the task id, delivery time and ETA of each unacknowledged message."""
    prefix = channel.global_keyprefix
    times = dict(client.zscan_iter(f"{prefix}{channel.unacked_index_key}", count=1_000))
    for tag, text in client.hscan_iter(f"{prefix}{channel.unacked_key}", count=1_000) if times else ():
        with suppress(ValueError, LookupError, TypeError, AttributeError):  # not a Celery task
            message = json.loads(text)[0]
            headers = message["headers"]
            yield str(headers.get("id") or message["properties"]["correlation_id"]), times[tag], _eta(headers)


def _eta(headers: dict[str, Any]) -> float | None:
    if not headers.get("eta"):
        return None
    eta = datetime.fromisoformat(headers["eta"])
    return (eta if eta.tzinfo else eta.replace(tzinfo=UTC)).timestamp()
