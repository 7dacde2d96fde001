"""Ask an application's workers what they are doing: by remote control, by their heartbeats, and by their connections.

Only plain data is decoded, and the temporary reply queues are deleted.
"""

import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import redis
from amqp.exceptions import AccessRefused, NotFound
from kombu.connection import Connection
from kombu.entity import Exchange, Queue
from kombu.exceptions import ContentDisallowed, DecodeError
from kombu.messaging import Consumer
from kombu.utils.uuid import uuid

from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect, get_redis_channel, make_redis_client
from comun.brokers.control import MALFORMED, RemoteControl, decode_message, open_remote_control
from comun.brokers.health import (
    QueueEvidence,
    QueueVerdict,
    RunningTask,
    Survey,
    WorkerStatus,
    WorkerTraits,
    classify_queue,
)
from comun.brokers.obstacles import TASK_ATTRIBUTES, find_obstacle, find_slowest_limit, get_setting
from comun.brokers.queues import QueueState, measure_queue, read_queue_state
from comun.causes import Obstacle
from comun.text import clean

HEARTBEAT_WAIT = 2.5  # seconds; a worker sends one every two
_THROTTLE_MARGIN = 2.0  # seconds beyond two periods of a rate limit, after which it no longer explains an idle worker
_START_TOLERANCE = 5.0  # seconds by which two readings of one process's start may differ
_STEADY_AGE = 10  # seconds; the connection of a `celery inspect` is younger
_STEADY_IDLE = 2  # seconds; a worker sends a BRPOP every second
_REFUSED = (NotFound, AccessRefused, redis.ResponseError)


def take_survey(address: BrokerAddress, *, previous: Survey | None = None, use_remote_control: bool = True) -> Survey:
    """Survey the workers, which takes a few seconds. Raises StoreUnavailable or ConfigurationError.

    If fewer answer than in the `previous` survey, they are asked again and given more time.
    """
    started = time.monotonic()
    previous = previous or Survey(started)
    workers: tuple[WorkerStatus, ...] = ()
    with connect(address.without_restoring()) as connection:
        if use_remote_control:
            with suppress(*_REFUSED), open_remote_control(connection) as control:
                workers = tuple(_inspect_workers(control, previous, started))
        workers = workers or _collect_heartbeats(connection, address)
    survey = Survey(started, workers)
    if not address.is_redis:
        return survey
    with connect(address) as connection:  # a new one: the first has polled, as a worker does
        return _add_redis_facts(survey, connection)


def diagnose_queues(address: BrokerAddress, queues: Collection[str], limit: float) -> dict[str, QueueVerdict]:
    """Return why each queue is not served, for queues in which the caller knows that something waits.

    A task that has run for `limit` seconds counts as stuck. Raises as `take_survey` does, which it calls twice.
    """
    first = _measure_queues(address, queues)
    before = take_survey(address)
    after = take_survey(address, previous=before)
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
            expected_wait=((length or 0) + after.count_prefetched(queue)) * elapsed / drained if drained else None,
        )
        verdicts[queue] = classify_queue(evidence, limit)
    return verdicts


def count_processed(before: Survey, after: Survey, queue: str, *, include_shared: bool = False) -> int:
    """Return the tasks that the workers of this queue started between two surveys.

    Workers that may consume other queues too count only with `include_shared`.
    """
    earlier = {worker.name: worker.processed for worker in before.workers}
    consumers = (worker for worker in after.list_consumers(queue) if include_shared or len(worker.queues or ()) == 1)
    return sum(max(0, worker.processed - earlier.get(worker.name, worker.processed)) for worker in consumers)


def _measure_queues(address: BrokerAddress, queues: Collection[str]) -> dict[str, QueueState]:
    with connect(address) as connection:
        if not address.is_redis:
            return {queue: read_queue_state(connection, queue) for queue in queues}
        client = make_redis_client(connection)
        channel = get_redis_channel(connection)
        return {queue: QueueState(measure_queue(client, channel, queue), 0) for queue in queues}


def _inspect_workers(control: RemoteControl, previous: Survey, now: float) -> Iterator[WorkerStatus]:
    """Yield the workers that answer every `inspect` query."""
    known = {worker.name: worker for worker in previous.workers if worker.has_answered}
    if len(queues := control.ask_all("active_queues")) < len(known):
        queues |= control.ask_all("active_queues", len(known))
    reserved = control.ask(list(queues), "reserved", safe=True)
    active = control.ask(list(reserved), "active", safe=True)
    stats = control.ask(list(active), "stats")
    workers = {}
    for name, figures in stats.items():
        with suppress(*MALFORMED):
            worker = _parse_worker(name, queues[name], figures, active[name], reserved[name])
            workers[name] = _carry_over(worker, known.get(worker.name), figures, now - previous.started)
    workers |= _read_traits(control, {name: worker for name, worker in workers.items() if not worker.traits}, stats)
    workers |= _read_throttles(control, {name: worker for name, worker in workers.items() if worker.has_room}, queues)
    yield from workers.values()


def _carry_over(worker: WorkerStatus, earlier: WorkerStatus | None, stats: Any, elapsed: float) -> WorkerStatus:
    """Add what the previous survey knew, if it saw the same process."""
    if not earlier or not (traits := earlier.traits):
        return worker
    process = _identify_process(stats)
    if process.pid != traits.pid or abs(process.started - traits.started) > _START_TOLERANCE:
        return worker
    idle_for = earlier.idle_for + elapsed if earlier.processed == worker.processed else 0.0
    return replace(worker, traits=traits, idle_for=idle_for)


def _identify_process(stats: Any) -> WorkerTraits:
    return WorkerTraits(int(stats["pid"]), time.monotonic() - float(stats.get("uptime", 0)))


def _read_traits(control: RemoteControl, workers: Mapping[str, WorkerStatus], stats: Any) -> dict[str, WorkerStatus]:
    """Return the workers whose settings could be read, with their traits."""
    tasks = control.ask(list(workers), "registered", taskinfoitems=TASK_ATTRIBUTES, builtins=True)
    examined = {}
    for name, settings in control.ask(list(tasks), "conf").items():
        with suppress(*MALFORMED):
            worker = workers[name]
            pids = stats[name]["pool"].get("processes")
            is_prefork = bool(pids) and not worker.is_solo
            obstacle = find_obstacle(settings, tasks[name], worker.queues or (), is_prefork=is_prefork)
            traits = _identify_process(stats[name])._replace(
                obstacle=Obstacle.UNREADABLE if list(settings) == ["error"] else obstacle,
                has_eta_limit=bool(get_setting(settings, "worker_eta_task_limit")),
            )
            examined[name] = replace(worker, traits=traits)
    return examined


def _read_throttles(control: RemoteControl, idle: Mapping[str, WorkerStatus], queues: Any) -> dict[str, WorkerStatus]:
    """Return the idle workers that may be holding tasks back. `reserved` lists neither kind of those tasks."""
    throttled = {}
    for name, tasks in control.ask(list(idle), "registered", taskinfoitems=["rate_limit"]).items():
        with suppress(*MALFORMED):
            limit, period = find_slowest_limit(tasks)
            if limit and idle[name].idle_for < 2 * period + _THROTTLE_MARGIN:
                throttled[name] = replace(idle[name], throttle=str(clean(limit, 100)))
    # Otherwise each countdown widens the prefetch window, and the list of them may be very long.
    fixed = [
        name
        for name, worker in idle.items()
        if (worker.traits and worker.traits.has_eta_limit)
        or any(_get_arguments(queue).get("x-queue-type") == "quorum" for queue in queues[name])
    ]
    for name, scheduled in control.ask(fixed, "scheduled").items():
        if scheduled and isinstance(scheduled, list) and name in idle:
            throttled[name] = replace(idle[name], throttle=f"{len(scheduled)} countdown")
    return throttled


def _get_arguments(queue: Any) -> Mapping[str, Any]:
    return arguments if isinstance(arguments := queue.get("queue_arguments"), dict) else {}


def _is_bounded(queue: Any) -> bool:
    limits = ("x-max-length", "x-max-length-bytes")
    return bool(queue.get("max_length") or queue.get("max_length_bytes") or _get_arguments(queue).keys() & limits)


def _parse_worker(name: str, queues: Any, stats: Any, active: Any, reserved: Any) -> WorkerStatus:
    pool = stats["pool"]
    now = time.time()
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
        bounded=frozenset(queue["name"] for queue in queues if _is_bounded(queue)),
    )


def _collect_heartbeats(connection: Connection, address: BrokerAddress) -> tuple[WorkerStatus, ...]:
    """Listen to the heartbeats that workers send by default, also without task events and remote control."""
    workers: dict[str, WorkerStatus] = {}

    def note(message: Any) -> None:
        with suppress(DecodeError, *MALFORMED):
            try:
                event = decode_message(message)
            except ContentDisallowed:  # a signed one shows only its sender, which may be busy
                event = {"type": "worker-heartbeat", "processed": 0, "active": 1, **message.headers}
            if event["type"] == "worker-heartbeat":
                name = str(clean(event["hostname"], 80))
                workers[name] = WorkerStatus(name, int(event["processed"]), int(event["active"]))

    exchange = Exchange("celeryev", type="fanout" if address.is_redis else "topic", no_declare=not address.is_redis)  # type: ignore[no-untyped-call]
    queue = Queue(f"celeryev.{uuid()}", exchange, "worker.heartbeat", durable=False, exclusive=True, auto_delete=True)  # type: ignore[no-untyped-call]
    with (
        suppress(*_REFUSED),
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
    client = make_redis_client(connection)
    channel = get_redis_channel(connection)
    with suppress(redis.ResponseError):
        database = str(channel.pool.connection_kwargs.get("db", 0))
        clients = [entry for entry in client.client_list() if entry["db"] == database]
        polling = [entry for entry in clients if entry["cmd"] == "brpop"]  # a worker has one, which does nothing else
        survey = replace(
            survey,
            connections=len(polling),
            paused=sum("b" not in entry["flags"] for entry in polling),
            subscribers=sum("P" in entry["flags"] for entry in clients),
            steady=sum(int(entry["age"]) >= _STEADY_AGE and int(entry["idle"]) <= _STEADY_IDLE for entry in polling),
        )
    with suppress(redis.ResponseError):
        index = f"{channel.global_keyprefix}{channel.unacked_index_key}"
        survey = replace(survey, held=client.zcard(index))
        if not survey.held:  # no worker holds anything back
            survey = replace(survey, workers=tuple(replace(worker, throttle="") for worker in survey.workers))
        uptime = client.info("server")["uptime_in_seconds"]
        if client.zcount(index, "-inf", time.time() - uptime):
            survey = replace(survey, orphaned_since=uptime)
    return survey
