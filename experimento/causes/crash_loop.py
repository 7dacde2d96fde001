"""A task is requeued without end, because each run kills its process."""

from comun.i18n.language import N_
from experimento.account.outcomes import Ending
from experimento.causes.model import Advice, Case, Cause, Context, Fact, Rank
from experimento.causes.redelivery import detect_redelivery
from experimento.journal.tasks import Task

_MIN_CRASHES = 3  # deaths of one task's process that make a loop; fewer may be unrelated kills

_GIVES_UP = N_("Al llegar al límite la tarea no se hace, aunque las caídas no fueran culpa suya.")
COUNT_DELIVERIES = Advice(
    "count_deliveries",
    N_(
        "Corrija la causa de la caída, y haga que la tarea cuente sus intentos fuera del proceso y desista tras unos "
        "pocos: `max_retries` no cuenta las reentregas."
    ),
    _GIVES_UP,
)
RETRY_ON_LOST = Advice(
    "retry_on_lost",
    N_(
        "Corrija la causa de la caída, y active `task_retry_on_worker_lost` para que `max_retries` limite los intentos."
    ),
    _GIVES_UP,
)
DELIVERY_LIMIT = Advice(
    "delivery_limit",
    N_("Corrija la causa de la caída, y use una cola quorum con `delivery-limit` y un exchange de mensajes muertos."),
    _GIVES_UP,
)

CRASH_LOOP = Cause(
    "crash_loop",
    N_("bucle de caídas"),
    "userguide/configuration.html#std-setting-task_reject_on_worker_lost",
    (COUNT_DELIVERIES, RETRY_ON_LOST, DELIVERY_LIMIT),
    evidence={
        "crashes": N_("Su proceso murió en {n} ejecuciones, y el mensaje volvió a la cola sin contar como reintento.")
    },
    settings={"requeued_on_crash": N_("Una tarea que siempre mata su proceso vuelve a la cola sin fin.")},
)
CRASH_LOOP.advises(lambda worker, _task: DELIVERY_LIMIT if worker.uses_rabbitmq else COUNT_DELIVERIES)


@CRASH_LOOP.detects(rank=Rank.CRASH_LOOP)
def _detect(context: Context, ending: Ending, task: Task) -> Case | None:
    if not task.is_looping:
        return None
    liveness = [context.is_alive(runner) for runner in task.runners]
    # A process that cannot be checked has ended if the broker redelivered its message too soon for a timeout.
    unchecked = 0 if None not in liveness or detect_redelivery(context, ending, task) else liveness[:-1].count(None)
    crashes = liveness.count(False) + unchecked
    worker = context.worker_of(task)
    is_child = len({step.process for step in task.steps if step.kind == "received"}) < crashes
    retries = worker.task(task.name).retry_on_worker_lost if worker and is_child else None
    if crashes < _MIN_CRASHES or retries:  # `max_retries` will end it
        return None
    case = CRASH_LOOP.blame_worker(worker, task, Fact.of("crashes", n=crashes))
    return case._replace(remedy=RETRY_ON_LOST if retries is False else case.remedy, weight=crashes)
