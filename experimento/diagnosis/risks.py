"""Derive the risks of an application from its workers' recorded settings and its broker's persistence."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from experimento.diagnosis.model import Risk
from experimento.findings.catalogue import Diagnosis, remedy_for
from experimento.findings.finding import Fact
from experimento.findings.worker import TaskSettings, Worker

LONG_HOLD = 300.0  # seconds; a shorter visibility timeout is a trade-off against duplicates rather than a risk
_CONTENT_TYPES = {  # of kombu's serializers; `accept_content` takes either name
    "json": "application/json",
    "pickle": "application/x-python-serialize",
    "yaml": "application/x-yaml",
    "msgpack": "application/x-msgpack",
}


@dataclass(frozen=True, slots=True)
class Expected:
    """The experiment file's description of the application. Durations are in seconds."""

    deadline: float  # within which a request must finish
    longest: float | None = None  # run time of the longest task, if the file states it
    tasks: Sequence[str] = ()  # that each request publishes
    queues: Sequence[str] = ()  # that the load publishes to


def risks_of(workers: Sequence[Worker], expected: Expected, *, append_only: bool | None) -> list[Risk]:
    """Return the risks before the trade-offs, each once with all its tasks. `append_only` is None if unknown."""
    found = [risk for worker in workers for risk in _of_worker(worker, expected, append_only=append_only)]
    found += _of_deployment(workers, expected)
    tasks: dict[tuple[object, ...], set[str]] = defaultdict(set)
    first: dict[tuple[object, ...], Risk] = {}
    for risk in found:
        key = (risk.diagnosis, risk.remedy, risk.is_tradeoff, risk.fact.code, *risk.fact.values.items())
        first.setdefault(key, risk)
        tasks[key].update(risk.tasks)
    order = list(Diagnosis)
    merged = [
        replace(risk, tasks=tuple(sorted(tasks[key], key=lambda name: (name not in expected.tasks, name))))
        for key, risk in first.items()
    ]
    return sorted(merged, key=lambda risk: (risk.is_tradeoff, order.index(risk.diagnosis)))


_Match = tuple[Diagnosis, Fact, bool]  # and whether it is a trade-off


def _of_worker(worker: Worker, expected: Expected, *, append_only: bool | None) -> Iterator[Risk]:
    for name, task in worker.own_tasks.items():
        for diagnosis, fact, is_tradeoff in (*_of_delivery(worker, task, expected), *_of_task(worker, task, expected)):
            yield Risk(diagnosis, remedy_for(diagnosis, worker, name), fact, (name,), is_tradeoff)
    for diagnosis, fact, is_tradeoff in _of_broker(worker, expected, append_only=append_only):
        yield Risk(diagnosis, remedy_for(diagnosis, worker), fact, (), is_tradeoff)


def _of_delivery(worker: Worker, task: TaskSettings, expected: Expected) -> Iterator[_Match]:
    """Yield the consequences of the moment at which a task is acknowledged."""
    if not task.acks_late:
        yield Diagnosis.EARLY_ACK, Fact("early_ack"), False
    if worker.pool == "prefork" and not task.retry_on_worker_lost:
        if task.acks_late and task.reject_on_worker_lost:
            yield Diagnosis.CRASH_LOOP, Fact("requeued_on_crash"), True
        else:
            yield Diagnosis.KILLED_CHILD, Fact("not_requeued"), False
    timeout = worker.visibility_timeout
    if timeout is None or not task.acks_late:
        return
    longest = task.time_limit or task.soft_time_limit
    if expected.longest is not None:
        longest = min(expected.longest, longest or expected.longest)
    if longest is None:
        yield Diagnosis.RUN_BEYOND_TIMEOUT, Fact("unlimited_run", {"timeout": timeout}), True
    elif longest > timeout:
        yield Diagnosis.RUN_BEYOND_TIMEOUT, Fact("long_run", {"timeout": timeout, "longest": longest}), False


def _of_task(worker: Worker, task: TaskSettings, expected: Expected) -> Iterator[_Match]:
    names = {task.serializer, _CONTENT_TYPES.get(task.serializer)}
    is_decidable = task.serializer in _CONTENT_TYPES  # a custom serializer may be accepted by its content type
    if is_decidable and worker.accept_content and names.isdisjoint(worker.accept_content):
        yield Diagnosis.REFUSED_SERIALIZER, Fact("serializer", {"serializer": task.serializer}), False
    if task.expires:
        yield Diagnosis.EXPIRED, Fact("expires", {"seconds": task.expires}), task.expires >= expected.deadline
    if limits := [limit for limit in (task.time_limit, task.soft_time_limit) if limit]:
        is_enough = expected.longest is None or min(limits) >= expected.longest
        yield Diagnosis.TIME_LIMIT, Fact("time_limit", {"seconds": min(limits)}), is_enough


def _of_broker(worker: Worker, expected: Expected, *, append_only: bool | None) -> Iterator[_Match]:
    if (timeout := worker.visibility_timeout) is not None:
        yield Diagnosis.HELD, Fact("held", {"timeout": timeout}), timeout <= max(LONG_HOLD, expected.deadline)
        yield Diagnosis.ETA_BEYOND_TIMEOUT, Fact("eta", {"timeout": timeout}), True
    if worker.result_backend and (expires := worker.chord_expires) and expires < max(LONG_HOLD, expected.deadline):
        yield Diagnosis.CHORD_BODY_UNSENT, Fact("chord", {"seconds": expires}), expires >= expected.deadline
    if worker.transport == "redis":
        yield Diagnosis.POP_GAP, Fact("pop_gap"), True
        if append_only is False:
            yield Diagnosis.BROKER_RESTART, Fact("no_append_only"), False
    elif worker.transport == "amqp" and (worker.transient_queues or not worker.persistent_messages):
        yield Diagnosis.BROKER_RESTART, Fact("transient"), False


def _of_deployment(workers: Sequence[Worker], expected: Expected) -> Iterator[Risk]:
    """Yield the tasks and queues of the experiment file that no worker serves."""
    for name in expected.tasks:
        if not any(name in worker.tasks for worker in workers):
            yield Risk(Diagnosis.UNREGISTERED, Diagnosis.UNREGISTERED.remedy, Fact("unregistered"), (name,))
    for queue in expected.queues:
        if not any(queue in worker.queues for worker in workers):
            yield Risk(Diagnosis.NO_CONSUMER, Diagnosis.NO_CONSUMER.remedy, Fact("no_consumer", {"queue": queue}))


_TASK_SETTINGS = {
    "acks_late": "task_acks_late",
    "reject_on_worker_lost": "task_reject_on_worker_lost",
    "retry_on_worker_lost": "task_retry_on_worker_lost",
    "time_limit": "task_time_limit",
    "soft_time_limit": "task_soft_time_limit",
    "expires": "expires",
    "serializer": "task_serializer",
}


def settings_of(workers: Sequence[Worker], *, append_only: bool | None) -> dict[str, str]:
    """Return the settings behind the risks. Values that differ between workers are joined with slashes."""
    values: dict[str, set[str]] = defaultdict(set)
    for worker in workers:
        for name, value in _settings(worker):
            values[name].add(f"{value:g}" if isinstance(value, float) else str(value))
    if append_only is not None:
        values["appendonly"].add("yes" if append_only else "no")
    return {name: " / ".join(sorted(each)) for name, each in values.items()}


def _settings(worker: Worker) -> Iterator[tuple[str, object]]:
    for option, name in _TASK_SETTINGS.items():
        if (default := getattr(worker.defaults, option)) is not None:
            yield name, default
        for task, own in worker.own_tasks.items():
            if getattr(own, option) != default:
                yield f"{task}: {option}", getattr(own, option)
    if worker.visibility_timeout is not None:
        yield "visibility_timeout", worker.visibility_timeout
    if worker.result_backend:
        yield "result_expires", worker.result_expires
        if worker.chord_expires != worker.result_expires:
            yield "result_chord_expires", worker.chord_expires
    if worker.transport == "amqp":
        yield "task_default_delivery_mode", "persistent" if worker.persistent_messages else "transient"
    yield "accept_content", ", ".join(sorted(worker.accept_content))
    yield "worker_pool", worker.pool
    yield "worker_concurrency", worker.concurrency
    yield "worker_prefetch_multiplier", worker.prefetch_multiplier
    yield "task_queues", ", ".join(sorted(worker.queues))
