"""An unacknowledged message stays out of its queue until the visibility timeout, because its worker is gone."""

from collections.abc import Iterator

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import MAY_RUN_TWICE, Advice, Case, Cause, Context, Deployment, Fact, Prediction, Trial
from experimento.journal.tasks import SECOND, Stage, Task

SHORT_VISIBILITY = 120  # seconds: the timeout that SHORTER_VISIBILITY suggests
EXAMPLE = f'broker_transport_options = {{"visibility_timeout": {SHORT_VISIBILITY}}}'
_RECORDING_DELAY = 3  # seconds after which a live worker would have recorded a message that it took
_MAX_SILENCE = 600  # seconds after which a holder that cannot be checked is suspect

SHORTER_VISIBILITY = Advice(
    "shorter_visibility",
    N_(
        "Reduzca `visibility_timeout` a algo más que la mayor espera más la ejecución, por ejemplo `{example}`. Detenga"
        " los trabajadores con SIGTERM, que devuelve sus mensajes enseguida."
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
        "Espere a la próxima búsqueda, o arranque un trabajador cuando el plazo haya vencido. Detenga los trabajadores "
        "con SIGTERM, que devuelve sus mensajes enseguida."
    ),
    MAY_RUN_TWICE,
)

HELD = Cause(
    "held_until_visibility_timeout",
    N_("mensajes retenidos hasta el plazo de visibilidad"),
    "getting-started/backends-and-brokers/redis.html#redis-visibility-timeout",
    (SHORTER_VISIBILITY, START_WORKER, AWAIT_SWEEP),
    Trial.WORKER_KILL,
    evidence={
        "holder_ended": N_("{node} (PID {pid}) tomó el mensaje y terminó sin confirmarlo."),
        "holder_reconnected": N_("{node} (PID {pid}) tomó el mensaje y después perdió su conexión con el broker."),
        "holder_unseen": N_("El mensaje lleva {seconds} sin confirmar, y desde aquí no se ve si su trabajador vive."),
        "returns": N_(
            "El plazo de visibilidad es de {limit}: el último mensaje vuelve a su cola a partir de {until}, dentro de "
            "{seconds}."
        ),
        "overdue": N_("El plazo de visibilidad, de {limit}, venció en {until}."),
        "sweep": N_(
            "Por omisión, un trabajador busca los mensajes vencidos al arrancar y luego cada 100 s, más o menos."
        ),
    },
    settings={
        "held": N_(
            "Los mensajes que un trabajador tenía reservados al morir no vuelven a la cola hasta pasado el plazo de "
            "visibilidad: {timeout}."
        )
    },
)


@HELD.predicts
def _predict(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.workers:
        if (timeout := worker.visibility_timeout) is not None:
            is_short = timeout <= deployment.acceptable_hold
            yield Prediction(Fact.of("held", timeout=timeout), worker, is_tradeoff=is_short)


@HELD.detects_unrecorded
def _detect_unrecorded(context: Context, ending: Ending) -> Case | None:
    return _detect(context, ending, Task())


@HELD.detects(Outcome.UNDER_WAY)
def _detect(context: Context, ending: Ending, task: Task) -> Case | None:
    if (ending.fate, ending.cause) != (Outcome.UNDER_WAY, Stage.TAKEN):
        return None
    broker, worker = context.broker, context.worker(task.receiver)
    taken_at = broker.taken.get(ending.task)
    age = broker.time - taken_at if taken_at else 0.0
    received_at = max((step.time / SECOND for step in task.steps if step.kind == "received"), default=0.0)
    if taken_at and received_at < taken_at - _RECORDING_DELAY:  # no journal has this delivery
        killed = [other for other in context.workers if other.was_killed and not context.ended_before(other, taken_at)]
        is_orphaned = age >= _RECORDING_DELAY and killed and not context.lacks_a_worker
        return _blame_holder(context, taken_at, Fact.of_worker("holder_ended", killed[-1])) if is_orphaned else None
    is_alive = context.is_alive(task.receiver)
    if is_alive is False:
        host, _slash, process = task.receiver.partition("/")
        holder = Fact.of("holder_ended", node=worker.node if worker else host, pid=process.partition(".")[0])
        return _blame_holder(context, taken_at, holder)
    if worker and not task.runners and any(time > received_at for time in worker.reconnected):
        return _blame_holder(context, taken_at, Fact.of_worker("holder_reconnected", worker))
    if is_alive is None and age > _MAX_SILENCE and ending.task not in broker.etas:
        case = _blame_holder(context, taken_at, Fact.of("holder_unseen", seconds=age))
        return Case.undecided((HELD,), *case.evidence)._replace(weight=case.weight)
    return None


def _blame_holder(context: Context, taken_at: float | None, holder: Fact) -> Case:
    """Return a case that says when the message returns to its queue."""
    timeout = context.visibility_timeout
    if timeout is None or taken_at is None:
        return HELD.blame(holder, *(() if timeout else (Fact("no_settings"),)))
    until = taken_at + timeout
    remaining = until - context.broker.time
    if remaining > 0:
        expiry = Fact.of("returns", limit=timeout, until=until, seconds=remaining)
    else:
        expiry = Fact.of("overdue", limit=timeout, until=until)
    if timeout > SHORT_VISIBILITY and remaining > 0:
        remedy = SHORTER_VISIBILITY
    else:
        remedy = AWAIT_SWEEP if context.running else START_WORKER
    return HELD.blame(holder, expiry, Fact("sweep"), remedy=remedy, weight=until)
