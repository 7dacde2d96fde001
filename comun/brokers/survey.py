"""Ask an application's workers what they are doing: by remote control, by their heartbeats, and by their connections.

Only JSON is decoded, and the temporary reply queues are deleted.
"""

import time
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

import redis
from amqp.exceptions import AccessRefused, NotFound
from kombu.connection import Connection
from kombu.entity import Exchange, Queue
from kombu.exceptions import ContentDisallowed, DecodeError
from kombu.messaging import Consumer
from kombu.pidbox import Mailbox
from kombu.utils.uuid import uuid

from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect, get_redis_channel, make_redis_client
from comun.brokers.health import QueueEvidence, RunningTask, Survey, Verdict, WorkerStatus, classify_queue
from comun.brokers.queues import QueueState, measure_queue, read_queue_state
from comun.text import clean

REPLY_WAIT = 1.0  # seconds without a further reply after which a broadcast is over, as in `celery inspect`
LONG_REPLY_WAIT = 4.0  # the same, for workers that are known to exist
HEARTBEAT_WAIT = 2.5  # seconds; a worker sends one every two
_MALFORMED = (LookupError, TypeError, ValueError, AttributeError)


def take_survey(address: BrokerAddress, expected: int = 0) -> Survey:
    """Survey the workers, which takes a few seconds. Raises StoreUnavailable or ConfigurationError.

    If fewer than `expected` answer, they are asked again and given more time.
    """
    started = time.monotonic()
    with connect(address.without_restoring()) as connection:
        workers = tuple(_inspect_workers(connection, expected)) or _collect_heartbeats(connection, address)
    survey = Survey(started, workers)
    if not address.is_redis:
        return survey
    with connect(address) as connection:  # a new one: the first has polled, as a worker does
        return _add_redis_facts(survey, connection)


def diagnose_queues(address: BrokerAddress, queues: Collection[str], limit: float) -> dict[str, Verdict]:
    """Return why each queue is not served, for queues in which the caller knows that something waits.

    A task that has run for `limit` seconds counts as stuck. Raises as `take_survey` does, which it calls twice.
    """
    first = _measure_queues(address, queues)
    before = take_survey(address)
    after = take_survey(address, sum(worker.has_answered for worker in before.workers))
    verdicts = {}
    for queue, (length, consumers) in _measure_queues(address, queues).items():
        processed = count_processed(before, after, queue)
        drained = max((first[queue].messages or 0) - (length or 0), processed)
        elapsed = time.monotonic() - before.started
        evidence = QueueEvidence(
            queue,
            before,
            after,
            length or 0,
            None if address.is_redis else consumers,
            was_never_empty=bool(length and first[queue].messages),
            is_still=not drained,
            expected_wait=(length or 0) * elapsed / drained if drained else None,
        )
        verdicts[queue] = classify_queue(evidence, limit)
    return verdicts


def count_processed(before: Survey, after: Survey, queue: str) -> int:
    """Return the tasks that the workers of this queue, and of no other, started between two surveys."""
    earlier = {worker.name: worker.processed for worker in before.workers}
    consumers = (worker for worker in after.workers if worker.queues == frozenset([queue]))
    return sum(max(0, worker.processed - earlier.get(worker.name, worker.processed)) for worker in consumers)


def _measure_queues(address: BrokerAddress, queues: Collection[str]) -> dict[str, QueueState]:
    with connect(address) as connection:
        if not address.is_redis:
            return {queue: read_queue_state(connection, queue) for queue in queues}
        client, channel = make_redis_client(connection), get_redis_channel(connection)
        return {queue: QueueState(measure_queue(client, channel, queue), 0) for queue in queues}


def _inspect_workers(connection: Connection, expected: int) -> Iterator[WorkerStatus]:
    """Yield the workers that answer all four questions."""
    mailbox = Mailbox("celery", type="fanout", connection=connection, accept=["json"], serializer="json")  # type: ignore[no-untyped-call]

    def broadcast(command: str, limit: int | None = None, **arguments: object) -> dict[str, Any]:
        replies: dict[str, Any] = {}
        with suppress(ContentDisallowed, DecodeError, AccessRefused, redis.exceptions.NoPermissionError, *_MALFORMED):
            mailbox.multi_call(
                command, arguments, LONG_REPLY_WAIT if limit else REPLY_WAIT, limit, callback=replies.update
            )  # type: ignore[no-untyped-call]
        return replies

    if len(queues := broadcast("active_queues")) < expected:
        queues |= broadcast("active_queues", expected)
    if not queues:
        return
    reserved, active = (broadcast(command, len(queues), safe=True) for command in ("reserved", "active"))
    stats = broadcast("stats", len(queues))
    for name, bound in queues.items():
        with suppress(*_MALFORMED):
            yield _parse_worker(name, bound, stats[name], active[name], reserved[name])


def _parse_worker(name: str, queues: Any, stats: Any, active: Any, reserved: Any) -> WorkerStatus:
    pool, now = stats["pool"], time.time()
    return WorkerStatus(
        str(clean(name, 80)),
        processed=int(sum(stats["total"].values())),
        active=len(active),
        queues=frozenset(queue["name"] for queue in queues),
        slots=int(stats.get("autoscaler", {}).get("max") or pool.get("max-concurrency") or 0),
        running=tuple(
            RunningTask(str(task["id"]), str(clean(task["name"], 80)), max(0.0, now - (task["time_start"] or now)))
            for task in active
        ),
        reserved=frozenset(str(task["id"]) for task in reserved),
        is_solo=pool.get("processes") == [stats["pid"]],
    )


def _collect_heartbeats(connection: Connection, address: BrokerAddress) -> tuple[WorkerStatus, ...]:
    """Listen to the heartbeats that workers send by default, also without task events and remote control."""
    workers: dict[str, WorkerStatus] = {}

    def note(message: Any) -> None:
        with suppress(ContentDisallowed, DecodeError, *_MALFORMED):
            event = message.decode()
            if event["type"] == "worker-heartbeat":
                name = str(clean(event["hostname"], 80))
                workers[name] = WorkerStatus(name, int(event["processed"]), int(event["active"]))

    exchange = Exchange("celeryev", type="fanout" if address.is_redis else "topic", no_declare=not address.is_redis)  # type: ignore[no-untyped-call]
    queue = Queue(f"celeryev.{uuid()}", exchange, "worker.heartbeat", durable=False, exclusive=True, auto_delete=True)  # type: ignore[no-untyped-call]
    with (
        suppress(NotFound, AccessRefused, redis.exceptions.NoPermissionError),
        Consumer(connection.default_channel, [queue], no_ack=True, on_message=note, accept=["json"]),  # type: ignore[no-untyped-call]
    ):
        _drain_for(connection.drain_events, HEARTBEAT_WAIT)
    return tuple(workers.values())


def _drain_for(drain: Callable[..., object], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while (remaining := deadline - time.monotonic()) > 0:
        with suppress(TimeoutError):
            drain(timeout=remaining)


def _add_redis_facts(survey: Survey, connection: Connection) -> Survey:
    """Add the workers' connections and the unacknowledged messages, as far as the server's ACL allows."""
    client, channel = make_redis_client(connection), get_redis_channel(connection)
    with suppress(redis.ResponseError):
        database = str(channel.pool.connection_kwargs.get("db", 0))
        clients = [entry for entry in client.client_list() if entry["db"] == database]
        polling = [entry for entry in clients if entry["cmd"] == "brpop"]  # a worker has one, which does nothing else
        survey = replace(
            survey,
            connections=len(polling),
            paused=sum("b" not in entry["flags"] for entry in polling),
            subscribers=sum("P" in entry["flags"] for entry in clients),
        )
    with suppress(redis.ResponseError):
        index = f"{channel.global_keyprefix}{channel.unacked_index_key}"
        survey = replace(survey, held=client.zcard(index))
        uptime = client.info("server")["uptime_in_seconds"]
        if client.zcount(index, "-inf", time.time() - uptime):
            survey = replace(survey, orphaned_since=uptime)
    return survey
