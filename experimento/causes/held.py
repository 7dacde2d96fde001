"""An unacknowledged message stays out of its queue until the visibility timeout, because its worker is gone."""

from collections.abc import Sequence

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import LONG_HOLD, MAY_RUN_TWICE, Advice, Case, Cause, Context, Fact
from experimento.causes.trials import Trial
from experimento.journal.tasks import SECOND, Stage, Task
from experimento.journal.workers import Worker

SHORT_VISIBILITY = int(LONG_HOLD)  # seconds: no advice lowers a timeout below this
DEFAULT_PERIOD = 100  # seconds between kombu's searches for overdue messages
_RECORDING_DELAY = 3  # seconds after which a live worker would have recorded a message that it took
_MAX_SILENCE = 600  # seconds after which a holder that cannot be checked is suspect

SHORTER_VISIBILITY = Advice(
    "shorter_visibility",
    N_(
        "Reduzca `visibility_timeout` en `broker_transport_options`, pero no por debajo del mayor reintento o ETA más "
        "la espera y la ejecución; `diagnose` calcula el valor. Un trabajador que recibe SIGTERM devuelve sus mensajes "
        "cuando terminan sus tareas en curso."
    ),
    N_("Una tarea que espera o dura más que ese plazo puede ejecutarse dos veces."),
)
START_WORKER = Advice(
    "start_worker",
    N_("Arranque un trabajador: solo los trabajadores devuelven a la cola los mensajes cuyo plazo ha vencido."),
    MAY_RUN_TWICE,
)
AWAIT_SWEEP = Advice(  # the timeout is already short, or has run out
    "await_sweep",
    N_(
        "Espere a la próxima búsqueda, o arranque un trabajador cuando el plazo haya vencido. Un trabajador que recibe "
        "SIGTERM devuelve sus mensajes cuando terminan sus tareas en curso."
    ),
    MAY_RUN_TWICE,
)
ADD_RESTORER = Advice(
    "add_restorer",
    N_("Mantenga en marcha un trabajador prefork en ese Redis, aunque su cola esté vacía: busca por todos."),
    N_("Es un proceso más que supervisar, y desde entonces el plazo de visibilidad se aplica a todas las tareas."),
)
SWEEP_OFTEN = Advice(
    "sweep_often",
    N_("Reduzca `unacked_restore_interval` y `unacked_restore_throttle` en `broker_transport_options`."),
    N_("Cada búsqueda cuesta unas pocas órdenes a Redis."),
)

HELD = Cause(
    "held_until_visibility_timeout",
    N_("mensajes retenidos hasta el plazo de visibilidad"),
    "getting-started/backends-and-brokers/redis.html#redis-visibility-timeout",
    (SHORTER_VISIBILITY, START_WORKER, AWAIT_SWEEP, ADD_RESTORER, SWEEP_OFTEN),
    Trial.WORKER_KILL,
    evidence={
        "holder_ended": N_("{node} (PID {pid}) tomó el mensaje y terminó sin confirmarlo."),
        "holder_reconnected": N_("{node} (PID {pid}) tomó el mensaje y después perdió su conexión con el broker."),
        "holder_unseen": N_("El mensaje lleva {seconds} sin confirmar, y desde aquí no se ve si su trabajador vive."),
        "returns": N_(
            "El plazo de visibilidad es de {limit}: el último mensaje vuelve a su cola a partir de {until}, dentro de "
            "{seconds}."
        ),
        "would_hold": N_(
            "En producción, su mensaje no habría vuelto a la cola antes de {until}: el plazo de visibilidad es de "
            "{limit}. La prueba lo devolvió enseguida."
        ),
        "overdue": N_("El plazo de visibilidad, de {limit}, venció en {until}."),
        "sweep": N_(
            "Por omisión, un trabajador busca los mensajes vencidos al arrancar y luego cada 100 s, más o menos."
        ),
        "own_sweep": N_("Un trabajador busca los mensajes vencidos al arrancar y luego cada {seconds}."),
        "no_sweep": N_("Un trabajador con el pool {pool} no busca los mensajes vencidos mientras está en marcha."),
    },
    settings={
        "held": N_(
            "Los mensajes que un trabajador tenía reservados al morir no vuelven a la cola hasta pasado el plazo de "
            "visibilidad: {timeout}."
        ),
        "rare_sweep": N_("Los trabajadores solo buscan los mensajes vencidos cada {seconds}."),
        "never_restored": N_(
            "Un trabajador con el pool {pool} no busca los mensajes vencidos mientras está en marcha: los de un "
            "trabajador muerto siguen retenidos después del plazo de visibilidad, sin límite."
        ),
    },
)


def lacks_restorer(workers: Sequence[Worker]) -> bool:
    """Return whether these workers use Redis, and none of them returns overdue messages to their queues."""
    on_redis = [worker for worker in workers if worker.transport == "redis"]
    return bool(on_redis) and not any(worker.restores_messages for worker in on_redis)


@HELD.detects_unrecorded
def _detect_unrecorded(context: Context, ending: Ending) -> Case | None:
    return _detect(context, ending, Task())


@HELD.detects(Outcome.UNDER_WAY)
def _detect(context: Context, ending: Ending, task: Task) -> Case | None:
    if (ending.fate, ending.cause) != (Outcome.UNDER_WAY, Stage.TAKEN):
        return None
    broker = context.broker
    worker = context.worker(task.receiver)
    taken_at = broker.taken.get(ending.task)
    age = broker.time - taken_at if taken_at else 0.0
    received_at = max((step.time / SECOND for step in task.steps if step.kind == "received"), default=0.0)
    if taken_at and received_at < taken_at - _RECORDING_DELAY:  # no journal has this delivery
        killed = [other for other in context.workers if other.was_killed and not context.ended_before(other, taken_at)]
        is_orphaned = age >= _RECORDING_DELAY and killed and not context.lacks_a_worker
        return (
            _blame_holder(context, taken_at, Fact.of_worker("holder_ended", killed[-1]), killed[-1])
            if is_orphaned
            else None
        )
    is_alive = context.is_alive(task.receiver)
    if is_alive is False:
        host, _slash, process = task.receiver.partition("/")
        holder = Fact.of("holder_ended", node=worker.node if worker else host, pid=process.partition(".")[0])
        return _blame_holder(context, taken_at, holder, worker)
    if worker and not task.runners and any(time > received_at for time in worker.reconnected):
        return _blame_holder(context, taken_at, Fact.of_worker("holder_reconnected", worker), worker)
    if is_alive is None and age > _MAX_SILENCE and ending.task not in broker.etas:
        case = _blame_holder(context, taken_at, Fact.of("holder_unseen", seconds=age), worker)
        return Case.undecided((HELD,), *case.evidence)._replace(weight=case.weight)
    return None


def _blame_holder(context: Context, taken_at: float | None, holder: Fact, worker: Worker | None) -> Case:
    """Return a case that says when the message returns to its queue."""
    restorer = context.find_restorer(worker) or context.find_restorer(None)
    timeout = restorer.visibility_timeout if restorer else None
    if timeout is None or taken_at is None:
        return HELD.blame(holder, *(() if timeout else (Fact("no_settings"),)))
    until = taken_at + timeout
    remaining = until - context.broker.time
    if remaining > 0:
        expiry = Fact.of("returns", limit=timeout, until=until, seconds=remaining)
    else:
        expiry = Fact.of("overdue", limit=timeout, until=until)
    if lacks_restorer(context.running):
        sweep = Fact.of("no_sweep", pool=context.running[0].pool)
        return HELD.blame(holder, expiry, sweep, remedy=ADD_RESTORER, weight=until)
    period = min((worker.restore_period or DEFAULT_PERIOD for worker in context.running), default=DEFAULT_PERIOD)
    sweep = Fact("sweep") if period == DEFAULT_PERIOD else Fact.of("own_sweep", seconds=period)
    if timeout > SHORT_VISIBILITY and remaining > 0:
        remedy = SHORTER_VISIBILITY
    else:
        remedy = AWAIT_SWEEP if context.running else START_WORKER
    return HELD.blame(holder, expiry, *Fact.list_for_restorer(restorer, worker), sweep, remedy=remedy, weight=until)
