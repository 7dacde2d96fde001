"""The broker delivers a message again, because its ETA or its run keeps it unacknowledged for too long."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple

from celery_accounting.event import ETA
from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import Advice, Case, Cause, Context, Deployment, Fact, Prediction, Rank
from experimento.journal.tasks import SECOND, Stage, Task, WorkerEvent, parse_time
from experimento.journal.workers import Worker

MIN_VISIBLE_SHARE = 0.5  # of a timeout that the journals must show, since a receipt is recorded after the delivery
_MIN_CONSUMER_TIMEOUT = 900  # seconds: the shortest default of RabbitMQ's `consumer_timeout`
_RECONNECTION_DELAY = 3 * SECOND  # a worker records a reconnection at its next heartbeat

_LATER_RETURN = N_("Los mensajes de un trabajador que muere tardan todo ese tiempo en volver.")
VISIBILITY_ABOVE_ETA = Advice(
    "visibility_above_eta",
    N_(
        "Suba `visibility_timeout` en `broker_transport_options` por encima del mayor `countdown` o `eta`, en todas las"
        " aplicaciones de ese Redis, o programe las tareas lejanas desde una base de datos."
    ),
    _LATER_RETURN,
)
VISIBILITY_ABOVE_RUN = Advice(
    "visibility_above_run",
    N_(
        "Suba `visibility_timeout` en `broker_transport_options` por encima de la ejecución más larga, en todas las "
        "aplicaciones de ese Redis, o divida la tarea."
    ),
    _LATER_RETURN,
)
VISIBILITY_ABOVE_WAIT = Advice(
    "visibility_above_wait",
    N_(
        "Suba `visibility_timeout` en `broker_transport_options` por encima de la mayor espera en un trabajador más la "
        "ejecución, o reserve menos mensajes por trabajador."
    ),
    _LATER_RETURN,
)
CONSUMER_TIMEOUT = Advice(
    "consumer_timeout",
    N_("Suba `consumer_timeout` de RabbitMQ por encima de la mayor espera más la ejecución."),
    N_("Un trabajador bloqueado retiene sus mensajes todo ese tiempo."),
)

ETA_BEYOND_TIMEOUT = Cause(
    "eta_beyond_timeout",
    N_("ETA posterior al plazo de reentrega"),
    "userguide/calling.html#calling-eta",
    (VISIBILITY_ABOVE_ETA, CONSUMER_TIMEOUT),
    evidence={
        "eta_ahead": N_("Su ETA llega {seconds} después de la entrega, y el plazo de visibilidad es de {limit}.")
    },
    settings={"eta": N_("Una tarea con un `countdown` o `eta` de más de {timeout} puede ejecutarse varias veces.")},
)
RUN_BEYOND_TIMEOUT = Cause(
    "run_beyond_timeout",
    N_("ejecución más larga que el plazo de reentrega"),
    "getting-started/backends-and-brokers/redis.html#redis-caveats",
    (VISIBILITY_ABOVE_RUN, VISIBILITY_ABOVE_WAIT, CONSUMER_TIMEOUT),
    evidence={
        "still_running": N_(
            "Se confirma al terminar (`acks_late`), y seguía ejecutándose {seconds} después de la entrega; el plazo de "
            "visibilidad es de {limit}."
        ),
        "still_prefetched": N_(
            "Seguía esperando su turno en el trabajador {seconds} después de la entrega; el plazo de visibilidad es de "
            "{limit}."
        ),
        "late_redelivery": N_(
            "RabbitMQ lo entregó otra vez tras {seconds} sin confirmar; su `consumer_timeout` no se puede leer por "
            "AMQP."
        ),
    },
    settings={
        "unlimited_run": N_(
            "Nada limita la duración de las tareas: una que dure más que el plazo de visibilidad, {timeout}, puede "
            "ejecutarse dos veces."
        ),
        "long_run": N_(
            "Una tarea puede durar {longest}, y el plazo de visibilidad es de {timeout}: Redis puede entregarla otra "
            "vez mientras se ejecuta."
        ),
    },
)
ETA_BEYOND_TIMEOUT.advises(lambda worker, _task: CONSUMER_TIMEOUT if worker.uses_rabbitmq else VISIBILITY_ABOVE_ETA)
RUN_BEYOND_TIMEOUT.advises(lambda worker, _task: CONSUMER_TIMEOUT if worker.uses_rabbitmq else VISIBILITY_ABOVE_RUN)


class _Redelivery(NamedTuple):
    """A second delivery of a message that its worker still held. Times are in seconds."""

    worker: Worker | None
    delivered_at: float  # the first delivery, in epoch seconds
    hold_time: float  # until the second
    wait_time: float | None  # until the run started; None if it had not started


@ETA_BEYOND_TIMEOUT.predicts
def _predict_distant_eta(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.workers:
        if worker.visibility_timeout is not None:
            yield Prediction(Fact.of("eta", timeout=worker.visibility_timeout), worker, is_tradeoff=True)


@RUN_BEYOND_TIMEOUT.predicts
def _predict_long_run(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        if (timeout := worker.visibility_timeout) is None or not task.acks_late:
            continue
        longest = task.time_limit or task.soft_time_limit
        if (declared := deployment.expected.longest) is not None:
            longest = min(declared, longest or declared)
        if longest is None:
            yield Prediction(Fact.of("unlimited_run", timeout=timeout), worker, name, is_tradeoff=True)
        elif longest > timeout:
            yield Prediction(Fact.of("long_run", timeout=timeout, longest=longest), worker, name)


@ETA_BEYOND_TIMEOUT.detects(Outcome.UNDER_WAY)
def _detect_distant_eta(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a message that will be delivered again before its ETA."""
    taken_at, eta = context.broker.taken.get(ending.task), context.broker.etas.get(ending.task)
    timeout = context.visibility_timeout
    if ending.cause is not Stage.TAKEN or not (timeout and taken_at and eta) or eta - taken_at <= timeout:
        return None
    return _blame_eta(task, eta - taken_at, timeout)


@RUN_BEYOND_TIMEOUT.detects(Outcome.EFFECT_TWICE, Outcome.STARTED_TWICE, Outcome.UNDER_WAY, rank=Rank.REDELIVERY)
def detect_redelivery(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a message that the broker has delivered again because of a timeout."""
    if not task.is_redelivery:
        return None
    # A retry's message may be received before the run's end is recorded, so a wait is surer evidence than a run.
    for redelivery in sorted(_find_redeliveries(context, task), key=lambda item: item.wait_time is not None):
        worker, delivered_at, hold_time, wait_time = redelivery
        if worker is None or (wait_time is not None and not worker.task(task.name).acks_late):
            continue
        delay = max((eta - delivered_at for eta in _list_etas(context, task, ending.task)), default=0.0)
        timeout = _find_shortest_timeout(context, worker, delivered_at, delivered_at + hold_time)
        if timeout is None and worker.uses_rabbitmq and hold_time >= _MIN_CONSUMER_TIMEOUT:
            is_eta = wait_time is None and delay > MIN_VISIBLE_SHARE * hold_time
            evidence = Fact.of("late_redelivery", seconds=hold_time)
            case = Case.undecided((ETA_BEYOND_TIMEOUT if is_eta else RUN_BEYOND_TIMEOUT,), evidence)
            return case._replace(remedy=CONSUMER_TIMEOUT, weight=hold_time)
        if timeout is None or hold_time < MIN_VISIBLE_SHARE * timeout:
            continue
        if wait_time is None and delay > MIN_VISIBLE_SHARE * timeout:
            return _blame_eta(task, delay, timeout)
        evidence = Fact.of(
            "still_prefetched" if wait_time is None else "still_running", seconds=hold_time, limit=timeout
        )
        is_run = wait_time is not None and wait_time < MIN_VISIBLE_SHARE * timeout
        remedy = VISIBILITY_ABOVE_RUN if is_run else VISIBILITY_ABOVE_WAIT
        return RUN_BEYOND_TIMEOUT.blame(evidence, Fact.of_deliveries(task), remedy=remedy, weight=hold_time)
    return None


def _blame_eta(task: Task, delay: float, timeout: float) -> Case:
    evidence = Fact.of("eta_ahead", seconds=delay, limit=timeout)
    return ETA_BEYOND_TIMEOUT.blame(evidence, Fact.of_deliveries(task), weight=delay)


def _find_redeliveries(context: Context, task: Task) -> Iterator[_Redelivery]:
    """Yield each delivery that came while a worker that had not died was still holding the previous one."""
    steps = sorted(task.steps, key=lambda step: step.time)
    receipts = [index for index, step in enumerate(steps) if step.kind == "received"]
    for number, (first, second) in enumerate(pairwise(receipts), 1):
        ends = sum(step.kind not in ("received", "started") for step in steps[:second])
        start = next((step for step in steps[first:second] if step.kind == "started"), None)
        if ends < number and _was_held(context, task, steps[first], steps[second], start):
            delivered_at, again_at = steps[first].time / SECOND, steps[second].time / SECOND
            wait_time = start.time / SECOND - delivered_at if start else None
            yield _Redelivery(context.worker(steps[first].process), delivered_at, again_at - delivered_at, wait_time)


def _was_held(context: Context, task: Task, first: WorkerEvent, second: WorkerEvent, start: WorkerEvent | None) -> bool:
    worker = context.worker(first.process)
    if worker and worker.uses_rabbitmq:
        return True  # its timeout closes the channel, which may end the worker
    if worker is None or any(
        first.time < time * SECOND < second.time + _RECONNECTION_DELAY for time in worker.reconnected
    ):
        return False
    if start and start.process in task.runners and context.is_alive(start.process) is False:
        return False
    is_alive = worker.is_alive or (worker.stopped or 0) * SECOND > second.time
    return bool(is_alive or second.process == first.process or task.finished > 1)


def _find_shortest_timeout(context: Context, worker: Worker, since: float, until: float) -> float | None:
    """Return the shortest visibility timeout of the workers of that time: any of them restores the message."""
    others = (other for other in context.workers if other.started < until and not context.ended_before(other, since))
    timeouts = (other.visibility_timeout for other in (worker, *others) if other.transport == worker.transport)
    return min(filter(None, timeouts), default=None)


def _list_etas(context: Context, task: Task, task_id: str) -> Iterator[float]:
    """Yield the ETA of each run, and that of the message that the broker holds, in epoch seconds."""
    for step in task.steps:
        if step.kind == "started" and ETA in step.detail:
            with suppress(ValueError):
                yield parse_time(step.detail.partition(ETA)[2].partition(" ")[0])
    if task_id in context.broker.etas:
        yield context.broker.etas[task_id]
