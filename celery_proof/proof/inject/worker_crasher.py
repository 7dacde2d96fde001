"""What the faults that end a whole worker have in common: the messages that it held must be delivered again."""

import json
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from celery_accounting import pause
from celery_accounting.event import Kind
from celery_accounting.faults import ClockEvent, ClockEventKind
from celery_proof.proof.inject.task_crasher import TaskCrasher
from celery_proof.proof.model.evidence import Crash
from celery_proof.proof.observe.probe import DueDeliveries, Probe
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect, get_redis_channel, make_redis_client
from comun.http.conditions import parse_json
from experimento.account.brokers.snapshot import read_snapshot
from experimento.journal.tasks import SECOND, Stage, parse_time
from experimento.journal.worker_records import read_workers
from experimento.system.containers import list_containers

_LONG_AGO = "2000-01-01T00:00:00+00:00"  # in the past on any worker's clock


class WorkerCrasher(TaskCrasher):
    """The base of the faults that end a worker."""

    def _redeliver(self, crash: Crash, probe: Probe) -> tuple[Crash, DueDeliveries]:
        """Requeue an ended worker's messages. Return the crash with their hold, and the deliveries to expect."""
        held_crash = self._add_hold(crash)
        requeued = self._requeue_messages(held_crash, probe)
        if requeued:
            crash = replace(held_crash, returned=requeued)
        elif self._will_rabbitmq_requeue(crash):
            requeued = [crash.task]
        return crash, self._count_due(probe, requeued)

    def _requeue_messages(self, crash: Crash, probe: Probe) -> list[str]:
        """On Redis, requeue the request's messages that dead workers had, and return their task ids.

        This saves waiting for `crash.held`. A message that would have expired by then is requeued as expired.
        """
        probe.read()
        if not self._system.broker.is_redis:
            return []
        dead = probe.list_dead_processes()
        if crash.worker:
            dead.add(crash.worker.process)
        receivers = {event.task: event.process for event in probe.events if event.kind == Kind.RECEIVED}
        orphans = {task for task, process in receivers.items() if process in dead}
        crashed_at = crash.time / SECOND + probe.clock_lead
        announce = partial(self._skip_hold, crash, probe)
        return _restore_unacknowledged(self._system.broker, orphans, crashed_at, crash.held, announce)

    def _skip_hold(self, crash: Crash, probe: Probe, tasks: Sequence[str]) -> None:
        """Let the request's keys expire for some tasks as they would during the visibility timeout."""
        if watcher := self._follower.watcher:
            skip = ClockEvent(ClockEventKind.SKIPPED, wait=self._add_hold(crash).held, tasks=tasks)
            self._control.clock.write([*watcher.list_expiring_keys(probe), skip])

    def _will_rabbitmq_requeue(self, crash: Crash) -> bool:
        """Return whether RabbitMQ will requeue the crashed task. That takes a moment, so the queue may not show it."""
        if not self._system.broker.is_rabbitmq or not crash.was_cut:
            return False
        if crash.deploy is not None and crash.has_returned:
            return False
        status = self._control.read_status(pause.RESERVED)
        return status is not None and (crash.task, crash.point.attempt) in status.unacknowledged

    def _count_due(self, probe: Probe, requeued: Iterable[str] = ()) -> DueDeliveries:
        """Return the deliveries to expect: the `requeued` task ids, and whatever waits in the request's queues."""
        snapshot = read_snapshot(self._system.broker, self._follower.queues)
        tasks = probe.trace.tasks
        by_task = Counter(task for task in tasks if snapshot.ids.get(task) is Stage.QUEUED)
        by_task |= Counter(task for task in requeued if task in tasks)
        if self._system.broker.is_rabbitmq:
            return DueDeliveries(by_task, unidentified=sum(snapshot.details.waiting.values()))
        return DueDeliveries(by_task)

    def _add_hold(self, crash: Crash) -> Crash:
        """Record how long a message would have been held. The worker with the shortest timeout restores it."""
        recorded = read_workers(self._system.journals, list_containers(self._system))
        workers = [worker for worker in recorded if worker.is_alive]
        if crash.worker:
            workers.insert(0, crash.worker)
        timeouts = [worker.visibility_timeout for worker in workers if worker.visibility_timeout]
        is_restored = any(worker.restores_messages for worker in workers if worker.visibility_timeout)
        return replace(crash, held=min(timeouts, default=0.0), is_stranded=not is_restored)


def _restore_unacknowledged(
    broker: BrokerAddress, tasks: Collection[str], before: float, hold: float, announce: Callable[[list[str]], None]
) -> list[str]:
    """Requeue the unacknowledged Redis messages of these task ids, as a visibility timeout of `hold` s would.

    A message counts only if a worker took it `before` that epoch time. Returns the requeued task ids, which
    `announce` gets before any worker does. Errors from `connect` propagate.
    """
    requeued = []
    with connect(broker) as connection:
        channel = get_redis_channel(connection)
        client = make_redis_client(connection)
        index_key = channel.global_keyprefix + channel.unacked_index_key
        messages_key = channel.global_keyprefix + channel.unacked_key
        for tag, taken_at in client.zrangebyscore(index_key, 0, before, withscores=True):
            task = ""
            with suppress(ValueError, LookupError, TypeError):  # acknowledged meanwhile, or not a Celery task
                message, *route = parse_json(client.hget(messages_key, tag))
                task = message["headers"].get("id") or message["properties"]["correlation_id"]
            if task in tasks:
                expires = message["headers"].get("expires")
                if expires and parse_time(expires) <= taken_at + hold:
                    message["headers"]["expires"] = _LONG_AGO
                    client.hset(messages_key, tag, json.dumps([message, *route]))
                requeued.append(task)
                announce(requeued)
                channel.qos.restore_by_tag(tag)
    return requeued
