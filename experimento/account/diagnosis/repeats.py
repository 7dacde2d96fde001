"""Diagnose tasks that ran, or will run, more than once."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import pairwise
from typing import NamedTuple

from celery_accounting.event import ETA
from experimento.account.diagnosis.context import NO_SETTINGS, SECOND, Case, Context, decided, fact, undecided
from experimento.account.endings import Cause, Ending, Fate
from experimento.account.tasks import Stage, Step, Task
from experimento.findings.catalogue import Diagnosis
from experimento.findings.remedies import Remedy
from experimento.findings.worker import Worker

_CRASHES = 3  # deaths of one task's process that make a loop; fewer may be unrelated kills
_CONSUMER_TIMEOUT = 900  # seconds: the shortest default of RabbitMQ's `consumer_timeout`
_LAG = 0.5  # share of the timeout that must be visible in the journals; a receipt is recorded after the delivery
_NOTICED = 3 * SECOND  # a worker records a reconnection at its next heartbeat
_BEYOND = (Diagnosis.ETA_BEYOND_TIMEOUT, Diagnosis.RUN_BEYOND_TIMEOUT)


class _Redelivery(NamedTuple):
    """A second delivery of a message that its worker still held. Times are in seconds."""

    worker: Worker | None
    delivered: float  # the first delivery, in epoch seconds
    held: float  # until the second
    waited: float | None  # until the run started; None if it had not started


def explain_loop(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a task that is requeued after each death of its process."""
    if task.finished or task.stage is Stage.FAILED or task.started < 2:
        return None
    worker = context.worker_of(task)
    settings = worker.task(task.name) if worker else None
    if settings and settings.acks_late and not settings.acks_on_timeout and _times_out(task, settings.time_limit):
        limit = fact("limit", setting="time_limit", limit=settings.time_limit or 0)
        return decided(Diagnosis.TIME_LIMIT, worker, task, limit, fact("requeued_on_timeout", runs=task.started))
    deaths = [context.is_alive(runner) for runner in task.runners]
    # A process that cannot be checked has ended if the broker redelivered its message too soon for a timeout.
    unseen = 0 if None not in deaths or _beyond_timeout(context, task, ending.task) else deaths[:-1].count(None)
    crashes = deaths.count(False) + unseen
    if crashes < _CRASHES:
        return None
    is_child = len({step.process for step in task.steps if step.kind == "received"}) < crashes
    if is_child and settings and settings.retry_on_worker_lost:
        return None  # `max_retries` will end it
    case = decided(Diagnosis.CRASH_LOOP, worker, task, fact("crashes", n=crashes))
    is_retryable = is_child and settings is not None and settings.retry_on_worker_lost is False
    return replace(case, remedy=Remedy.RETRY_ON_LOST if is_retryable else case.remedy, weight=crashes)


def explain_repeat(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a redelivery by timeout, and any other repeated effect."""
    if ending.fate not in (Fate.EFFECT_TWICE, Fate.STARTED_TWICE, Fate.UNDER_WAY):
        return None
    case = _beyond_timeout(context, task, ending.task)
    return case or (_repeated_effect(context, ending, task) if ending.fate is Fate.EFFECT_TWICE else None)


def _repeated_effect(context: Context, ending: Ending, task: Task) -> Case:
    runs = fact("deliveries", n=task.received, runs=task.started)
    if ending.cause is Cause.REPUBLISHED:
        published = fact("publications", n=task.publications, runs=task.started)
        return Case(Diagnosis.PUBLISHED_TWICE, Remedy.IDEMPOTENCY_KEY, (published,))
    if ending.cause is Cause.REDELIVERED and not context.worker_of(task):
        return undecided((*_BEYOND, Diagnosis.NOT_IDEMPOTENT), runs, NO_SETTINGS)
    effects = fact("other_tasks", missing=ending.missing) if ending.missing else fact("several_effects")
    if task.started > 1:
        evidence = (runs, effects) if ending.cause is Cause.EFFECTS else (runs,)
        return Case(Diagnosis.NOT_IDEMPOTENT, Remedy.IDEMPOTENCY_KEY, evidence)
    case = undecided((Diagnosis.NOT_IDEMPOTENT, Diagnosis.PUBLISHED_TWICE), effects)
    return replace(case, remedy=Remedy.IDEMPOTENCY_KEY)  # it serves for both


def _times_out(task: Task, limit: float | None) -> bool:
    """Return whether every run lasted until the hard time limit. Older versions of Celery record no error for it."""
    starts = [step.time for step in task.steps if step.kind == "started"]
    if len({step.process for step in task.steps if step.kind == "received"}) > 1 and not task.failed:
        return False  # its worker died
    return limit is not None and all(later - earlier >= _LAG * limit * SECOND for earlier, later in pairwise(starts))


def _beyond_timeout(context: Context, task: Task, task_id: str) -> Case | None:
    """Diagnose a message that the broker delivered again because it stayed unacknowledged for too long."""
    if not task.is_redelivery:
        return None
    # A retry's message may be received before the run's end is recorded, so a wait is surer evidence than a run.
    for redelivery in sorted(_redeliveries(context, task), key=lambda redelivery: redelivery.waited is not None):
        worker, delivered, held, waited = redelivery
        if worker is None or (waited is not None and not worker.task(task.name).acks_late):
            continue
        eta = max((time - delivered for time in _etas(context, task, task_id)), default=0.0)
        timeout = _timeout(context, worker, delivered, delivered + held)
        if timeout is None and worker.transport == "amqp" and held >= _CONSUMER_TIMEOUT:
            candidate = _BEYOND[0] if waited is None and eta > _LAG * held else _BEYOND[1]
            case = undecided((candidate,), fact("late_redelivery", seconds=held))
            return replace(case, remedy=Remedy.CONSUMER_TIMEOUT, weight=held)
        if timeout is not None and held >= _LAG * timeout:
            return _overrun(task, redelivery, eta, timeout)
    return None


def _overrun(task: Task, redelivery: _Redelivery, eta: float, timeout: float) -> Case:
    runs, held = fact("deliveries", n=task.received, runs=task.started), redelivery.held
    if redelivery.waited is None and eta > _LAG * timeout:
        evidence = fact("eta_ahead", seconds=eta, limit=timeout)
        return Case(Diagnosis.ETA_BEYOND_TIMEOUT, Remedy.VISIBILITY_ABOVE_ETA, (evidence, runs), weight=eta)
    evidence = fact("still_prefetched" if redelivery.waited is None else "still_running", seconds=held, limit=timeout)
    is_run = redelivery.waited is not None and redelivery.waited < _LAG * timeout
    remedy = Remedy.VISIBILITY_ABOVE_RUN if is_run else Remedy.VISIBILITY_ABOVE_WAIT
    return Case(Diagnosis.RUN_BEYOND_TIMEOUT, remedy, (evidence, runs), weight=held)


def _redeliveries(context: Context, task: Task) -> Iterator[_Redelivery]:
    """Yield each delivery that came while a worker that had not died was still holding the previous one."""
    steps = sorted(task.steps, key=lambda step: step.time)
    receipts = [place for place, step in enumerate(steps) if step.kind == "received"]
    for number, (first, second) in enumerate(pairwise(receipts), 1):
        ends = sum(step.kind not in ("received", "started") for step in steps[:second])
        start = next((step for step in steps[first:second] if step.kind == "started"), None)
        if ends < number and _was_held(context, task, steps[first], steps[second], start):
            delivered, again = steps[first].time / SECOND, steps[second].time / SECOND
            waited = start.time / SECOND - delivered if start else None
            yield _Redelivery(context.worker(steps[first].process), delivered, again - delivered, waited)


def _was_held(context: Context, task: Task, first: Step, second: Step, start: Step | None) -> bool:
    worker = context.worker(first.process)
    if worker and worker.transport == "amqp":
        return True  # its timeout closes the channel, which may end the worker
    if worker is None or any(first.time < time * SECOND < second.time + _NOTICED for time in worker.reconnected):
        return False
    if start and start.process in task.runners and context.is_alive(start.process) is False:
        return False
    is_alive = worker.is_alive or (worker.stopped or 0) * SECOND > second.time
    return bool(is_alive or second.process == first.process or task.finished > 1)


def _timeout(context: Context, worker: Worker, since: float, until: float) -> float | None:
    """Return the shortest visibility timeout of the workers of that time: any of them restores the message."""
    others = (other for other in context.workers if other.started < until and not context.ended_before(other, since))
    timeouts = (other.visibility_timeout for other in (worker, *others) if other.transport == worker.transport)
    return min(filter(None, timeouts), default=None)


def _etas(context: Context, task: Task, task_id: str) -> Iterator[float]:
    """Yield the ETA of each run, and that of the message that the broker holds, in epoch seconds."""
    for step in task.steps:
        if step.kind == "started" and ETA in step.detail:
            with suppress(ValueError):
                eta = datetime.fromisoformat(step.detail.partition(ETA)[2].partition(" ")[0])
                yield (eta if eta.tzinfo else eta.replace(tzinfo=UTC)).timestamp()
    if task_id in context.broker.etas:
        yield context.broker.etas[task_id]
