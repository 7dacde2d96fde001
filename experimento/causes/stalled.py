"""Requests wait although their queue has a worker: it takes nothing, its pool is stuck, or it is behind.

`comun.brokers.health` tells these apart, for the monitor's queue targets too.
"""

from comun.causes import Code
from comun.i18n.language import N_
from experimento.account.evidence import QueueWait
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import MAY_RUN_TWICE, Advice, Case, Cause, Context, Fact, Rank
from experimento.causes.no_consumer import NO_CONSUMER
from experimento.journal.tasks import Stage, Task

RESTART_WORKER = Advice(
    "restart_worker",
    N_("Reinicie el trabajador, y vigile la cola con un destino del monitor: `inspect ping` puede no notarlo."),
    MAY_RUN_TWICE,
)
REMOTE_CONTROL = Advice(
    "remote_control",
    N_("Active `worker_enable_remote_control`."),
    N_("Quien pueda escribir en el broker puede dar órdenes a los trabajadores."),
)
WIDER_PREFETCH = Advice(
    "wider_prefetch",
    N_("Suba `worker_prefetch_multiplier`, o `--prefetch-multiplier` si el trabajador arranca con esa opción."),
    N_("Un mensaje puede esperar en un trabajador ocupado mientras otro está libre."),
)
_STALLED = {
    "stalled": N_("`{queue}` tiene mensajes y un consumidor, y nada avanza."),
    "stalled_worker": N_("`{queue}` tiene mensajes, y {detail} no toma ninguno."),
}
STALLED = Cause(
    "stalled_worker",
    N_("trabajador que no consume"),
    "userguide/workers.html#remote-control",
    [RESTART_WORKER, REMOTE_CONTROL, WIDER_PREFETCH],
    evidence=_STALLED,
    settings={
        **_STALLED,
        "green_hang": N_(
            "Con el pool {pool} y `worker_prefetch_multiplier = 1`, un trabajador con todas sus tareas en curso no "
            "nota un reinicio de Redis, y deja de consumir para siempre."
        ),
        "hangs_after_restart": N_(
            "Con kombu {version}, sin control remoto y con `worker_prefetch_multiplier = 1`, un trabajador puede dejar "
            "de consumir para siempre tras un reinicio de Redis."
        ),
    },
)
FREE_POOL = Advice(
    "free_pool",
    N_(
        "Reinicie el trabajador, y ponga un `time_limit` a esas tareas y un plazo a sus llamadas. Si solo son largas, "
        "indique su duración con `--longest` o `[app] longest`, y deles una cola propia."
    ),
    N_("Las tareas interrumpidas se pierden, o se repiten si tienen `acks_late`."),
)
DO_NOT_WAIT = Advice(
    "do_not_wait",
    N_(
        "No espere a una tarea dentro de otra con `get()`: use una cadena o un chord, o envíe las hijas a una cola con "
        "sus propios trabajadores."
    ),
    N_("Hay que dividir la tarea en lo que va antes y lo que va después de sus hijas."),
)
_POOL_STUCK = {
    "pool_stuck": N_("Todos los procesos que atienden `{queue}` siguen con las mismas tareas. {detail}."),
    "waiting_parents": N_(
        "Todos los procesos que atienden `{queue}` ejecutan tareas cuyas hijas esperan en esa misma cola. {detail}."
    ),
}
POOL_STUCK = Cause(
    "pool_stuck",
    N_("todos los procesos del pool están atascados"),
    "userguide/tasks.html#task-synchronous-subtasks",
    [FREE_POOL, DO_NOT_WAIT],
    evidence=_POOL_STUCK,
    settings=_POOL_STUCK,
)
ADD_CAPACITY = Advice(
    "add_capacity",
    N_("Espere a que la cola se vacíe, o añada trabajadores."),
    N_("Más trabajadores cargan más los servicios que usan las tareas."),
)
_BACKLOG = {
    "backlog": N_("Los trabajadores de `{queue}` están ocupados o avanzan, con retraso: {detail}."),
    "oldest_wait": N_("La petición más antigua de `{queue}` lleva {seconds} esperando."),
    "unexplained_wait": N_("Ni el broker ni los trabajadores dicen por qué no avanza `{queue}`."),
}
BACKLOG = Cause(
    "backlog",
    N_("cola con retraso"),
    "userguide/optimizing.html#ensuring-operations",
    [ADD_CAPACITY],
    evidence=_BACKLOG,
    settings=_BACKLOG,
)


def explain_wait(queue: str, wait: QueueWait) -> Case | None:
    """Diagnose why a queue's tasks are waiting."""
    if wait.cause is None:
        return None
    code = wait.cause.code
    detail = wait.cause.detail
    if code is Code.NO_CONSUMER:
        return NO_CONSUMER.blame(Fact.of("unserved", queue=queue))
    if code is Code.STALLED:
        return STALLED.blame(Fact.of("stalled_worker" if detail else "stalled", queue=queue, detail=detail))
    if code is Code.POOL_STUCK:
        fact = Fact.of("waiting_parents" if wait.has_waiting_parents else "pool_stuck", queue=queue, detail=detail)
        return POOL_STUCK.blame(fact, remedy=DO_NOT_WAIT if wait.has_waiting_parents else None)
    if code is Code.BACKLOG:
        return BACKLOG.blame(Fact.of("backlog", queue=queue, detail=detail))
    return Case.undecided((STALLED, POOL_STUCK, BACKLOG), Fact.of("unexplained_wait", queue=queue))


@STALLED.detects(Outcome.UNDER_WAY, rank=Rank.FALLBACK)
def _detect(context: Context, ending: Ending, _task: Task) -> Case | None:
    request = context.account.request(ending.task)
    queues = context.account.queues
    cases = (explain_wait(queue, wait) for queue, wait in queues.items() if request in wait.requests)
    return next(filter(None, cases), None)


@STALLED.detects_unrecorded
def _detect_unrecorded(context: Context, ending: Ending) -> Case | None:
    """The message's queue is unknown, so only one queue may have messages."""
    is_queued = (ending.fate, ending.cause) == (Outcome.UNDER_WAY, Stage.QUEUED)
    queues = context.account.queues
    return explain_wait(*next(iter(queues.items()))) if is_queued and len(queues) == 1 else None
