"""A task raises an exception that no other cause explains."""

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import MAY_RUN_TWICE, Advice, Case, Cause, Context, Fact, Rank
from experimento.journal.tasks import Task

FIX_OR_RETRY = Advice(
    "fix_or_retry",
    N_(
        "Corrija el error. Si es pasajero, reintente con `autoretry_for` y `retry_backoff`, y un `max_retries` "
        "suficiente."
    ),
    MAY_RUN_TWICE,
    runs_task_again=True,
)
FIX_ERROR = Advice(  # the task already retries
    "fix_error",
    N_("Corrija el error: la tarea ya reintenta. Si es pasajero, suba `max_retries` o la espera entre intentos."),
    N_("Un error permanente tarda más en verse."),
)
NO_DEDUPLICATION = Advice(
    "no_deduplication",
    N_("Desactive `worker_deduplicate_successful_tasks`, o configure un backend de resultados."),
    MAY_RUN_TWICE,
)

TASK_ERROR = Cause(
    "task_error",
    N_("error en la tarea"),
    "userguide/tasks.html#task-autoretry",
    (FIX_OR_RETRY, FIX_ERROR, NO_DEDUPLICATION),
    settings={
        "blind_deduplication": N_(
            "`worker_deduplicate_successful_tasks` consulta un backend de resultados que no existe: todo mensaje "
            "entregado por segunda vez falla sin ejecutarse."
        )
    },
    evidence={
        "backend_failed": N_(
            "El backend de resultados tiene un fallo o una revocación, y ningún diario tiene el error: búsquelo en el "
            "resultado guardado."
        )
    },
)


@TASK_ERROR.detects(Outcome.FAILED, rank=Rank.FALLBACK)
def _detect(context: Context, ending: Ending, task: Task) -> Case | None:
    if not ending.is_failure_of(task):
        return _detect_backend_failure(context, ending)
    retries = [Fact.of_deliveries(task)] if task.started > 1 else []
    remedy = FIX_ERROR if task.retried else FIX_OR_RETRY
    return TASK_ERROR.blame(*retries, Fact.of("error", error=task.why or "FAILURE"), remedy=remedy, error=task.why)


@TASK_ERROR.detects_unrecorded
def _detect_backend_failure(_context: Context, ending: Ending) -> Case | None:
    return Case.undecided((), Fact("backend_failed")) if ending.fate is Outcome.FAILED else None
