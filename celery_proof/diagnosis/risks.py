"""Collect the risks that the causes predict for an application, and the settings behind them."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from celery_proof.diagnosis.deployment import Deployment, Expected, Prediction
from celery_proof.diagnosis.model import Risk
from celery_proof.diagnosis.predictions import PREDICTORS
from celery_proof.diagnosis.risk_rating import rate_risk
from experimento.causes.catalogue import Diagnosis, Remedy, choose_remedy
from experimento.journal.workers import Publisher, Worker

_TASK_SETTINGS = {
    "acks_late": "task_acks_late",
    "reject_on_worker_lost": "task_reject_on_worker_lost",
    "retry_on_worker_lost": "task_retry_on_worker_lost",
    "time_limit": "task_time_limit",
    "soft_time_limit": "task_soft_time_limit",
    "acks_on_timeout": "task_acks_on_timeout",
    "retry_delay": "retry_delay",
    "expires": "expires",
    "serializer": "task_serializer",
}


def list_predictions(deployment: Deployment) -> Iterator[tuple[Diagnosis, Prediction]]:
    """Yield what every cause predicts, in the order of the catalogue, except what the experiment file accepts."""
    return (pair for pair in _predict_all(deployment) if not _is_accepted(pair[1], deployment.expected))


def list_accepted_predictions(deployment: Deployment) -> Iterator[tuple[Diagnosis, Prediction]]:
    """Yield the predictions that mean just an outcome that the experiment file accepts for their task."""
    return (pair for pair in _predict_all(deployment) if _is_accepted(pair[1], deployment.expected))


def _is_accepted(prediction: Prediction, expected: Expected) -> bool:
    return any((prediction.task, outcome.value) in expected.accepted for outcome in prediction.outcomes)


def _predict_all(deployment: Deployment) -> Iterator[tuple[Diagnosis, Prediction]]:
    for diagnosis in Diagnosis:
        for predict in PREDICTORS[diagnosis.cause]:
            yield from ((diagnosis, prediction) for prediction in predict(deployment))


def list_risks(deployment: Deployment) -> list[Risk]:
    """Return the risks before the trade-offs, each once with all its tasks."""
    expected = deployment.expected
    risks: dict[tuple[object, ...], Risk] = {}
    tasks: dict[tuple[object, ...], set[str]] = defaultdict(set)
    for diagnosis, (fact, worker, task, is_tradeoff, advice, *_cure) in list_predictions(deployment):
        remedy = Remedy(advice.code) if advice else choose_remedy(diagnosis, worker, task)
        key = (diagnosis, remedy, is_tradeoff, fact.code, *fact.values.items())
        risks.setdefault(key, Risk(diagnosis, remedy, fact, (), is_tradeoff))
        tasks[key].update([task] if task else [])
    merged = [
        replace(risk, tasks=tuple(sorted(tasks[key], key=lambda name: (name not in expected.tasks, name))))
        for key, risk in risks.items()
    ]
    rated = [replace(risk, rating=rate_risk(risk, deployment)) for risk in merged]
    return sorted(rated, key=lambda risk: risk.is_tradeoff)


def collect_settings(
    workers: Sequence[Worker],
    *,
    append_only: bool | None,
    eviction_policy: str | None = None,
    publishers: Sequence[Publisher] = (),
) -> dict[str, str]:
    """Return the settings behind the risks. Values that differ between processes are joined with slashes."""
    values: dict[str, set[str]] = defaultdict(set)
    for worker in workers:
        for name, value in _list_worker_settings(worker):
            values[name].add(f"{value:g}" if isinstance(value, float) else str(value))
    for publisher in (publisher for publisher in publishers if publisher.transport == "amqp"):
        values["confirm_publish"].add(str(publisher.confirm_publish))
        values["task_default_delivery_mode"].add("persistent" if publisher.persistent_messages else "transient")
    if append_only is not None:
        values["appendonly"].add("yes" if append_only else "no")
    if eviction_policy:
        values["maxmemory-policy"].add(eviction_policy)
    return {name: " / ".join(sorted(spellings)) for name, spellings in values.items()}


def _list_worker_settings(worker: Worker) -> Iterator[tuple[str, object]]:
    for option, name in _TASK_SETTINGS.items():
        if (default := getattr(worker.defaults, option)) is not None:
            yield name, default
        for task, task_settings in worker.own_tasks.items():
            if getattr(task_settings, option) != default:
                yield f"{task}: {option}", getattr(task_settings, option)
    if worker.visibility_timeout is not None:
        yield "visibility_timeout", worker.visibility_timeout
    if worker.result_backend:
        yield "result_expires", worker.result_expires
        if worker.chord_expires != worker.result_expires:
            yield "result_chord_expires", worker.chord_expires
    if worker.transport == "amqp":
        yield "task_default_delivery_mode", "persistent" if worker.persistent_messages else "transient"
    if worker.configuration:
        yield (
            ("confirm_publish", worker.confirm_publish)
            if worker.uses_rabbitmq
            else ("ack_emulation", worker.ack_emulation)
        )
        yield "broker_connection_retry", worker.reconnects
        yield "worker_enable_remote_control", worker.remote_control
    yield "accept_content", ", ".join(sorted(worker.accept_content))
    yield "worker_pool", worker.pool
    yield "worker_concurrency", worker.concurrency
    yield "worker_prefetch_multiplier", worker.prefetch_multiplier
    yield "task_queues", ", ".join(sorted(worker.queues))
