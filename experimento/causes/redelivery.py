"""The broker delivers a message again, because its ETA or its run keeps it unacknowledged for too long."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from math import inf
from typing import NamedTuple

from celery_accounting.event import ETA
from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import Advice, Case, Cause, Context, Fact, Rank
from experimento.journal.tasks import SECOND, Stage, Task, WorkerEvent, parse_time
from experimento.journal.workers import Worker

MIN_VISIBLE_SHARE = 0.5  # of a timeout that the journals must show, since a receipt is recorded after the delivery
_MIN_CONSUMER_TIMEOUT = 900  # seconds: the shortest default of RabbitMQ's `consumer_timeout`
_MAX_STARTUP = 60  # seconds between a worker's connection to the broker and its record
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
    N_(
        "Suba `consumer_timeout` de RabbitMQ por encima del mayor reintento o ETA más la espera y la ejecución. AMQP "
        "no permite leerlo: indíquelo en `[app] consumer_timeout`, o se suponen 30 min."
    ),
    N_("Un trabajador bloqueado retiene sus mensajes todo ese tiempo."),
)
LIMIT_PREFETCH = Advice(
    "limit_prefetch",
    N_("Ponga en `worker_prefetch_multiplier` un valor distinto de 0."),
    N_("Un trabajador con tareas muy cortas espera más al broker."),
)
NO_HEARTBEAT = Advice(
    "no_heartbeat",
    N_("Ponga `broker_heartbeat = 0`, o use otro pool."),
    N_("Si la máquina de un trabajador desaparece, RabbitMQ retiene sus mensajes hasta que TCP lo nota."),
)
SLOWER_HEARTBEAT = Advice(
    "slower_heartbeat", N_("Suba `broker_heartbeat`."), N_("Una conexión rota tarda más en notarse.")
)

ETA_BEYOND_TIMEOUT = Cause(
    "eta_beyond_timeout",
    N_("ETA posterior al plazo de reentrega"),
    "userguide/calling.html#calling-eta",
    (VISIBILITY_ABOVE_ETA, CONSUMER_TIMEOUT),
    evidence={
        "eta_ahead": N_("Su ETA llega {seconds} después de la entrega, y el plazo de visibilidad es de {limit}.")
    },
    settings={
        "eta": N_("Una tarea con un `countdown` o `eta` de más de {timeout} puede ejecutarse varias veces."),
        "long_delay": N_(
            "Un reintento o una ETA espera hasta {longest} en el trabajador, y el plazo de reentrega es de {timeout}: "
            "la tarea se repite sin que nada falle."
        ),
        "long_delay_and_wait": N_(
            "Entre su reintento o ETA, la espera y la ejecución, un mensaje puede pasar {longest} sin confirmar, y el "
            "plazo de reentrega es de {timeout}: la tarea se repite sin que nada falle."
        ),
    },
)
RUN_BEYOND_TIMEOUT = Cause(
    "run_beyond_timeout",
    N_("ejecución más larga que el plazo de reentrega"),
    "getting-started/backends-and-brokers/redis.html#redis-caveats",
    (VISIBILITY_ABOVE_RUN, VISIBILITY_ABOVE_WAIT, CONSUMER_TIMEOUT, LIMIT_PREFETCH, NO_HEARTBEAT, SLOWER_HEARTBEAT),
    evidence={
        "still_running": N_(
            "Se confirma al terminar (`acks_late`), y seguía ejecutándose {seconds} después de la entrega; el plazo de "
            "visibilidad es de {limit}."
        ),
        "still_prefetched": N_(
            "Seguía esperando su turno en el trabajador {seconds} después de la entrega; el plazo de visibilidad es de "
            "{limit}."
        ),
        "early_redelivery": N_(
            "Redis lo entregó otra vez a los {seconds}, mientras su trabajador aún lo tenía, y el menor plazo de "
            "visibilidad registrado es de {limit}. Busque un trabajador sin diario en ese Redis, aunque sea de otra "
            "aplicación, con un `visibility_timeout` más corto."
        ),
        "late_redelivery": N_(
            "RabbitMQ lo entregó otra vez tras {seconds} sin confirmar; su `consumer_timeout` no se puede leer por "
            "AMQP."
        ),
    },
    settings={
        "unlimited_run": N_(
            "Nada limita la duración de las tareas: un mensaje que pase sin confirmar más de {timeout}, esperando en "
            "el trabajador o ejecutándose, puede ejecutarse dos veces."
        ),
        "long_run": N_(
            "Una tarea puede durar {longest}, y el plazo de reentrega es de {timeout}: el broker puede entregarla otra "
            "vez mientras se ejecuta."
        ),
        "long_wait": N_(
            "Detrás de otros mensajes reservados, uno puede pasar {longest} sin confirmar, y el plazo de reentrega es "
            "de {timeout}: el broker puede entregarlo otra vez."
        ),
        "unlimited_prefetch": N_(
            "Con `worker_prefetch_multiplier = 0` un trabajador reserva toda la cola: los mensajes que esperan más de "
            "{timeout} se entregan otra vez."
        ),
        "starved_acks": N_(
            "Con el pool {pool}, esta versión de Celery solo envía las confirmaciones tras 2 s de silencio, y los "
            "latidos lo impiden: los mensajes quedan sin confirmar."
        ),
        "no_heartbeat": N_(
            "El pool solo no envía latidos mientras ejecuta una tarea: si dura más de {seconds}, RabbitMQ puede cerrar "
            "la conexión y entregarla otra vez."
        ),
    },
)
ETA_BEYOND_TIMEOUT.advises(lambda worker, _task: CONSUMER_TIMEOUT if worker.uses_rabbitmq else VISIBILITY_ABOVE_ETA)
RUN_BEYOND_TIMEOUT.advises(lambda worker, _task: CONSUMER_TIMEOUT if worker.uses_rabbitmq else VISIBILITY_ABOVE_RUN)


class _Redelivery(NamedTuple):
    """A second delivery of a message that its worker still held. Times are in seconds."""

    worker: Worker | None
    delivered_at: float  # the first delivery, in epoch seconds
    held_for: float  # until the second
    wait_time: float | None  # until the run started; None if it had not started


@ETA_BEYOND_TIMEOUT.detects(Outcome.UNDER_WAY)
def _detect_distant_eta(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a message that will be delivered again before its ETA."""
    taken_at = context.broker.taken.get(ending.task)
    eta = context.broker.etas.get(ending.task)
    holder = context.worker(task.receiver)
    restorer = context.find_restorer(holder)
    timeout = restorer.visibility_timeout if restorer else None
    if ending.cause is not Stage.TAKEN or not (timeout and taken_at and eta) or eta - taken_at <= timeout:
        return None
    return _blame_eta(task, eta - taken_at, timeout, Fact.list_for_restorer(restorer, holder))


@RUN_BEYOND_TIMEOUT.detects(Outcome.EFFECT_TWICE, Outcome.STARTED_TWICE, Outcome.UNDER_WAY, rank=Rank.REDELIVERY)
def detect_redelivery(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a message that the broker has delivered again because of a timeout."""
    if not task.is_redelivery:
        return None
    unexplained = None
    # A retry's message may be received before the run's end is recorded, so a wait is surer evidence than a run.
    for redelivery in sorted(_find_redeliveries(context, task), key=lambda item: item.wait_time is not None):
        worker, delivered_at, held_for, wait_time = redelivery
        if worker is None or (wait_time is not None and not worker.task(task.name).acks_late):
            continue
        delay = max((eta - delivered_at for eta in _list_etas(context, task, ending.task)), default=0.0)
        restorer = _find_restorer(context, worker, delivered_at, held_for)
        timeout = restorer.visibility_timeout if restorer else None
        others = Fact.list_for_restorer(restorer, worker)
        if timeout is None and worker.uses_rabbitmq and held_for >= _MIN_CONSUMER_TIMEOUT:
            is_eta = wait_time is None and delay > MIN_VISIBLE_SHARE * held_for
            evidence = Fact.of("late_redelivery", seconds=held_for)
            case = Case.undecided((ETA_BEYOND_TIMEOUT if is_eta else RUN_BEYOND_TIMEOUT,), evidence)
            return case._replace(remedy=CONSUMER_TIMEOUT, weight=held_for)
        if timeout is None:
            continue
        if held_for < MIN_VISIBLE_SHARE * timeout:
            unexplained = unexplained or _suspect_unrecorded_worker(task, redelivery, timeout, delay)
            continue
        if wait_time is None and delay > MIN_VISIBLE_SHARE * timeout:
            return _blame_eta(task, delay, timeout, others)
        evidence = Fact.of(
            "still_prefetched" if wait_time is None else "still_running", seconds=held_for, limit=timeout
        )
        is_run = wait_time is not None and wait_time < MIN_VISIBLE_SHARE * timeout
        remedy = VISIBILITY_ABOVE_RUN if is_run else VISIBILITY_ABOVE_WAIT
        return RUN_BEYOND_TIMEOUT.blame(evidence, *others, Fact.of_deliveries(task), remedy=remedy, weight=held_for)
    return None if _has_dead_runner(context, task) else unexplained


def _has_dead_runner(context: Context, task: Task) -> bool:
    """Return whether a process died with the task unfinished, as just after `retry()`. Its worker then requeues it."""
    starters = {step.process for step in task.steps if step.kind == "started"}
    finishers = {step.process for step in task.steps if step.kind == "finished"}
    return any(context.is_alive(process) is False for process in starters - finishers)


def _suspect_unrecorded_worker(task: Task, redelivery: _Redelivery, timeout: float, delay: float) -> Case | None:
    """Diagnose a redelivery that came before every recorded timeout, while its worker went on to finish the task."""
    worker, delivered_at, held_for, wait_time = redelivery
    if worker is None or worker.transport != "redis" or task.finished < 2:
        return None
    is_shutdown_unknown = worker.stopped is not None and worker.stopping is None
    if is_shutdown_unknown or (worker.stopping or inf) < delivered_at + held_for:  # it returns its messages itself
        return None
    cause = ETA_BEYOND_TIMEOUT if wait_time is None and delay > held_for else RUN_BEYOND_TIMEOUT
    evidence = Fact.of("early_redelivery", seconds=held_for, limit=timeout), Fact.of_deliveries(task)
    return Case.undecided((cause,), *evidence)._replace(remedy=cause.remedies[0], weight=held_for)


def _blame_eta(task: Task, delay: float, timeout: float, others: list[Fact]) -> Case:
    evidence = Fact.of("eta_ahead", seconds=delay, limit=timeout)
    return ETA_BEYOND_TIMEOUT.blame(evidence, *others, Fact.of_deliveries(task), weight=delay)


def _find_redeliveries(context: Context, task: Task) -> Iterator[_Redelivery]:
    """Yield each delivery that came while a worker that had not died was still holding the previous one."""
    steps = sorted(task.steps, key=lambda step: step.time)
    receipts = [index for index, step in enumerate(steps) if step.kind == "received"]
    for number, (first, second) in enumerate(pairwise(receipts), 1):
        ends = sum(step.kind not in ("received", "started") for step in steps[:second])
        start = next((step for step in steps[first:second] if step.kind == "started"), None)
        if ends < number and _was_held(context, task, steps[first], steps[second], start):
            delivered_at = steps[first].time / SECOND
            again_at = steps[second].time / SECOND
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


def _find_restorer(context: Context, holder: Worker, since: float, held_for: float) -> Worker | None:
    """Return the worker of that time with the shortest visibility timeout: any of them restores the message.

    A worker restores messages as soon as it connects, and records its start only when it is ready. One that was still
    starting is therefore blamed too, unless the timeout of the others had run out.
    """
    for startup in (0, _MAX_STARTUP):
        others = (
            other
            for other in context.workers
            if other.started < since + held_for + startup
            and not context.ended_before(other, since + MIN_VISIBLE_SHARE * (other.visibility_timeout or 0))
        )
        restorer = context.find_restorer(holder, (holder, *others))
        if restorer is None or held_for >= (restorer.visibility_timeout or 0):
            break
    return restorer


def _list_etas(context: Context, task: Task, task_id: str) -> Iterator[float]:
    """Yield the ETA of each run, and that of the message that the broker holds, in epoch seconds."""
    for step in task.steps:
        if step.kind == "started" and ETA in step.detail:
            with suppress(ValueError):
                yield parse_time(step.detail.partition(ETA)[2].partition(" ")[0])
    if task_id in context.broker.etas:
        yield context.broker.etas[task_id]
