"""A run is stopped at its time limit."""

from itertools import pairwise

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import Advice, Case, Cause, Context, Fact, Rank
from experimento.causes.redelivery import MIN_VISIBLE_SHARE
from experimento.journal.tasks import SECOND, Task

_SETTINGS_BY_ERROR = {"TimeLimitExceeded": "time_limit", "SoftTimeLimitExceeded": "soft_time_limit"}

LONGER_TIME_LIMIT = Advice(
    "longer_time_limit",
    N_(
        "Suba el límite de tiempo (`time_limit` o `soft_time_limit`) por encima de la ejecución más larga, o divida la "
        "tarea."
    ),
    N_("Una tarea bloqueada ocupa su proceso durante más tiempo."),
)
USE_PREFORK = Advice(
    "use_prefork",
    N_("Use el pool prefork, o ponga un plazo a cada llamada de la tarea que pueda bloquearse."),
    N_("Cada tarea simultánea ocupa entonces un proceso."),
)
ACK_ON_TIMEOUT = Advice(
    "ack_on_timeout",
    N_("Confirme los mensajes que superan su límite: `task_acks_on_timeout` o `task_acks_on_failure_or_timeout`."),
    N_("Una tarea que supera su límite falla y no se repite."),
)
TIME_LIMIT = Cause(
    "time_limit",
    N_("límite de tiempo superado"),
    "userguide/workers.html#worker-time-limits",
    [LONGER_TIME_LIMIT, USE_PREFORK, ACK_ON_TIMEOUT],
    evidence={
        "limit": N_("Su `{setting}` es de {limit}."),
        "requeued_on_timeout": N_(
            "Vuelve a la cola cada vez que lo supera, porque no se confirma en ese caso; ejecuciones: {runs}."
        ),
    },
    settings={
        "time_limit": N_("Una ejecución de más de {seconds} se interrumpe."),
        "limit_ignored": N_("El pool {pool} no aplica `{setting}`: una tarea bloqueada ocupa su lugar sin límite."),
        "timeout_loop": N_("Una tarea que supera su límite de {seconds} no se confirma, y puede repetirse sin fin."),
    },
)


@TIME_LIMIT.detects(Outcome.FAILED)
def _detect_failure(context: Context, ending: Ending, task: Task) -> Case | None:
    worker = context.worker_of(task)
    error_type = task.error_type
    is_greenlet = error_type == "Timeout" and worker and worker.pool == "gevent" and worker.task(task.name).time_limit
    setting = "time_limit" if is_greenlet else _SETTINGS_BY_ERROR.get(error_type)
    if not setting or not ending.is_failure_of(task):
        return None
    limit = getattr(worker.task(task.name), setting) if worker else None
    limits = [Fact.of("limit", setting=setting, limit=limit)] if limit else []
    return TIME_LIMIT.blame(*limits, Fact.of("error", error=task.why))


@TIME_LIMIT.detects(rank=Rank.TIMEOUT_LOOP)
def _detect_loop(context: Context, _ending: Ending, task: Task) -> Case | None:
    """Diagnose a task whose every run lasted until the hard limit. Older versions of Celery record no error for it."""
    if not task.is_looping or (worker := context.worker_of(task)) is None:
        return None
    settings = worker.task(task.name)
    if not settings.acks_late or settings.acks_on_timeout or (limit := settings.time_limit) is None:
        return None
    if len({step.process for step in task.steps if step.kind == "received"}) > 1 and not task.failed:
        return None  # its worker died
    starts = [step.time for step in task.steps if step.kind == "started"]
    if any(later - earlier < MIN_VISIBLE_SHARE * limit * SECOND for earlier, later in pairwise(starts)):
        return None
    requeues = Fact.of("requeued_on_timeout", runs=task.started)
    return TIME_LIMIT.blame(Fact.of("limit", setting="time_limit", limit=limit), requeues)
