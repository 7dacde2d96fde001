"""Diagnose a message that left the broker although no worker acknowledged it."""

from bisect import bisect_left

from experimento.account.diagnosis.context import NO_SETTINGS, SECOND, Case, Context, fact, undecided
from experimento.account.tasks import Stage, Task
from experimento.findings.catalogue import Diagnosis, remedy_for
from experimento.findings.finding import Fact
from experimento.findings.remedies import Remedy
from experimento.findings.worker import Worker

_RESOLUTION = 1.0  # seconds: Redis reports its uptime in whole seconds


def explain(context: Context, task: Task | None) -> Case:
    """Choose among a broker restart, an eviction and the pop-then-record gap. `task` is None if no journal has it."""
    if context.broker.transport == "amqp":
        return _on_rabbitmq(context, task)
    broker = context.broker
    causes: dict[Diagnosis, tuple[Fact, ...]] = {}
    if has_restarted(context, task):
        restart = fact("restarted" if task else "restarted_meanwhile", at=broker.started or 0)
        causes[Diagnosis.BROKER_RESTART] = (restart, fact("append_only" if broker.append_only else "no_append_only"))
    elif broker.evicted:
        causes[Diagnosis.EVICTED] = (fact("evictions", n=broker.evicted),)
    if gap := _pop_gap(context, task):
        causes[Diagnosis.POP_GAP] = (gap,)
    evidence = [fact("vanished"), *(reason for reasons in causes.values() for reason in reasons)]
    if broker.started is None:
        return undecided((*causes, Diagnosis.BROKER_RESTART, Diagnosis.REMOVED), *evidence, fact("uptime_unknown"))
    if Diagnosis.BROKER_RESTART not in causes:
        evidence.append(fact("not_restarted"))
    if len(causes) == 1:
        (diagnosis,) = causes
        is_persistent = diagnosis is Diagnosis.BROKER_RESTART and broker.append_only
        return Case(diagnosis, Remedy.KEEP_BROKER_DATA if is_persistent else diagnosis.remedy, tuple(evidence))
    if causes:
        return undecided(tuple(causes), *evidence)
    if not context.workers:
        return undecided((Diagnosis.POP_GAP, Diagnosis.REMOVED), *evidence, NO_SETTINGS)
    unseen = (Diagnosis.POP_GAP,) if any(worker.is_alive is None for worker in context.workers) else ()
    return undecided((*unseen, Diagnosis.REMOVED), *evidence, fact("removal_unrecorded"))


def has_restarted(context: Context, task: Task | None) -> bool:
    """Return whether Redis started after the last time that it is known to have had the message."""
    started = context.broker.started
    return started is not None and _last_seen(context, task) < started + _RESOLUTION


def _last_seen(context: Context, task: Task | None) -> float:
    """Return the time of a task's last event. For a task without events, return that of the account's first."""
    return task.at / SECOND if task else context.began


def _consumers(context: Context, task: Task | None, since: float) -> list[Worker]:
    """Return the workers that may have consumed a message's queue since a time."""
    workers = (worker for worker in context.workers if task is None or task.queue in worker.queues)
    return [worker for worker in workers if not context.ended_before(worker, since)]


def _pop_gap(context: Context, task: Task | None) -> Fact | None:
    """Return the evidence if enough workers died or lost their connection to explain the undelivered messages.

    kombu sends BRPOP, and stores the message in its `unacked` hash only after reading the reply.
    """
    if task and task.stage is not Stage.HANDED_OVER:
        return None
    is_restart, since = has_restarted(context, task), _last_seen(context, task)

    def interruptions(since: float) -> int:
        workers = _consumers(context, task, since)
        reconnections = sum(time > since for worker in workers for time in worker.reconnected)
        return sum(worker.was_killed for worker in workers) + (0 if is_restart else reconnections)

    times = context.undelivered.get(task.queue if task else "", [])
    first, last = 0, len(times)
    if task:  # count only the messages on its side of the broker's start
        earlier = bisect_left(times, (context.broker.started or 0) + _RESOLUTION)
        first, last = (0, earlier) if is_restart else (earlier, last)
    if first == last or not interruptions(since):
        return None
    total = interruptions(times[first] if task else since)
    return fact("pop_gap", n=total, lost=last - first) if last - first <= total else None


def _on_rabbitmq(context: Context, task: Task | None) -> Case:
    """RabbitMQ requeues unacknowledged messages, so it loses one only in a restart or when it is told to."""
    since = _last_seen(context, task)
    workers = _consumers(context, task, since)
    queue = task.queue if task else ""
    transient = [worker for worker in workers if not worker.persistent_messages or queue in worker.transient_queues]
    reconnections = [
        fact("reconnected", node=worker.node, at=time)
        for worker in workers
        for time in worker.reconnected
        if time > since
    ]
    evidence = (fact("vanished"), *([fact("transient")] if transient else []), *reconnections[:1])
    if transient and reconnections:
        return Case(Diagnosis.BROKER_RESTART, remedy_for(Diagnosis.BROKER_RESTART, transient[0]), evidence)
    return undecided((Diagnosis.BROKER_RESTART, Diagnosis.REMOVED), *evidence, fact("uptime_unknown"))
