"""A task is lost with its process, because its message was acknowledged early or is not requeued."""

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes import vanished
from experimento.causes.model import MAY_RUN_TWICE, Advice, Case, Cause, Context, Fact
from experimento.causes.trials import Trial
from experimento.journal.tasks import Stage, Task
from experimento.journal.workers import Worker

_ACKNOWLEDGED = ("cancelled", "not requeued: acknowledged before")  # only tasks without `acks_late` record these

_TWICE_OR_LOOP = N_(
    "La tarea puede entonces ejecutarse dos veces, así que debe ser idempotente. Una tarea que siempre mata su proceso "
    "se repetirá sin fin."
)
LATE_ACK_AND_REJECT = Advice(
    "late_ack_and_reject",
    N_("Active `task_acks_late` y `task_reject_on_worker_lost`."),
    _TWICE_OR_LOOP,
    runs_task_again=True,
)
LATE_ACK = Advice("late_ack", N_("Active `task_acks_late`."), _TWICE_OR_LOOP, runs_task_again=True)
TASK_LATE_ACK = Advice(  # the task overrides the application's setting
    "task_late_ack",
    N_("Quite `acks_late=False` de la tarea: anula el ajuste de la aplicación."),
    MAY_RUN_TWICE,
    runs_task_again=True,
)
REJECT_ON_LOST = Advice(
    "reject_on_lost", N_("Active `task_reject_on_worker_lost`."), _TWICE_OR_LOOP, runs_task_again=True
)
TASK_REJECT_ON_LOST = Advice(
    "task_reject_on_lost",
    N_("Quite `reject_on_worker_lost=False` de la tarea: anula el ajuste de la aplicación."),
    _TWICE_OR_LOOP,
    runs_task_again=True,
)
FIX_CRASH = Advice(
    "fix_crash",
    N_("Corrija la causa de la caída del proceso, como la falta de memoria o un fallo en una extensión en C."),
    N_("Ningún ajuste de entrega hace que esta tarea termine: hay que cambiar el código o darle más recursos."),
)
_REMEDIES = (LATE_ACK_AND_REJECT, LATE_ACK, TASK_LATE_ACK, REJECT_ON_LOST, TASK_REJECT_ON_LOST, FIX_CRASH)

EARLY_ACK = Cause(
    "early_ack",
    N_("confirmación antes de la ejecución"),
    "userguide/configuration.html#std-setting-task_acks_late",
    _REMEDIES,
    Trial.WORKER_KILL,
    evidence={
        "acked_early": N_("`{task}` se confirmó antes de ejecutarse (`acks_late` está desactivado)."),
        "worker_killed": N_("Su trabajador, {node} (PID {pid}), murió sin una parada ordenada."),
        "worker_ended": N_("Su trabajador, {node} (PID {pid}), se detuvo o dejó de dar señales antes de terminarla."),
        "worker_replaced": N_(
            "Su trabajador, {node} (PID {pid}), murió y se reinició. Sus procesos no se ven desde aquí, así que la "
            "petición cuenta como en curso durante `longest`."
        ),
        "not_requeued": N_("Se interrumpió o pidió volver a la cola, y su mensaje ya no estaba en el broker."),
        "only_counted": N_("RabbitMQ solo dice cuántos mensajes esperan. Repita la cuenta con la cola vacía."),
    },
    settings={
        "early_ack": N_(
            "El mensaje se confirma antes de la ejecución (`acks_late` está desactivado): si el trabajador muere, la "
            "tarea en curso se pierde."
        )
    },
)
KILLED_CHILD = Cause(
    "killed_child",
    N_("muerte de un proceso del pool"),
    "userguide/configuration.html#std-setting-task_reject_on_worker_lost",
    _REMEDIES,
    Trial.CHILD_KILL,
    evidence={
        "child_died": N_("El proceso del pool que la ejecutaba murió, y su trabajador siguió vivo."),
        "acked_when_lost": N_(
            "Celery confirmó el mensaje en vez de devolverlo a la cola (`reject_on_worker_lost` está desactivado)."
        ),
    },
    settings={
        "not_requeued": N_(
            "Si muere el proceso del pool que la ejecuta, por ejemplo por falta de memoria, la tarea falla y su mensaje"
            " no vuelve a la cola."
        ),
        "last_retry": N_("Una tarea cuyo proceso muere en el último intento que permite `max_retries` falla."),
    },
)


@EARLY_ACK.advises
@KILLED_CHILD.advises
def _choose_remedy(worker: Worker, task: str) -> Advice:
    settings = worker.task(task)
    defaults = worker.defaults
    if not settings.acks_late:
        if defaults.acks_late:
            return TASK_LATE_ACK
        return LATE_ACK if settings.reject_on_worker_lost else LATE_ACK_AND_REJECT
    if settings.retry_on_worker_lost or settings.reject_on_worker_lost:
        return FIX_CRASH
    return TASK_REJECT_ON_LOST if defaults.reject_on_worker_lost else REJECT_ON_LOST


@EARLY_ACK.detects(Outcome.FAILED)
def _detect_reported_loss(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a run whose worker reported that it was cut short."""
    if not ending.is_failure_of(task):
        return None
    worker = context.worker_of(task)
    if task.error_type == "WorkerLostError":
        return _blame_killed_child(worker, task, Fact.of("error", error=task.why))
    return _blame_early_ack(worker, task, Fact("not_requeued")) if task.why in _ACKNOWLEDGED else None


@EARLY_ACK.detects(Outcome.UNDER_WAY)
def _detect_replaced_worker(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a run in a container that has restarted. The account cannot see its process, so it still waits."""
    worker = context.worker(task.receiver)
    if ending.cause is not Stage.RUNNING or not (worker and worker.was_killed):
        return None
    # A pool child may outlive its worker.
    if worker.task(task.name).acks_late or not task.runners or any(map(context.is_alive, task.runners)):
        return None
    return _blame_early_ack(worker, task, Fact.of_worker("worker_replaced", worker))


@EARLY_ACK.detects(Outcome.LOST, Outcome.INCOMPLETE)
def _detect_silent_loss(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a message that died with a worker's process. With late acknowledgement, the broker lost it instead."""
    is_lost = ending.fate is Outcome.LOST and isinstance(ending.cause, Stage)
    is_suspect = ending.fate is Outcome.INCOMPLETE and ending.cause in (Reason.SOME_WAIT, Reason.WITNESS_DOUBTED)
    was_running = task.stage is Stage.BROKEN_OFF
    if not ((was_running and (is_lost or is_suspect)) or (is_lost and task.stage is Stage.DROPPED)):
        return None
    worker = context.worker(task.receiver)
    if worker and worker.task(task.name).acks_late:
        return None
    if was_running and context.is_alive(task.receiver):
        case = _blame_killed_child(worker, task)  # Celery reports the failure only after `worker_lost_wait`
    elif worker is None:
        case = Case.undecided((EARLY_ACK, vanished.BROKER_RESTART), Fact("vanished"), Fact("no_settings"))
    else:
        # A message is acknowledged just before it starts, so each pool slot can lose only one that has not started.
        is_too_many = context.dropped[task.receiver] > (worker.concurrency or 1)
        if not was_running and (is_too_many or vanished.has_restarted(context, task)):
            return None
        case = _blame_early_ack(
            worker, task, Fact.of_worker("worker_killed" if worker.was_killed else "worker_ended", worker)
        )
    return case._replace(evidence=(*case.evidence, Fact("only_counted"))) if ending.cause is Reason.SOME_WAIT else case


def _blame_early_ack(worker: Worker | None, task: Task, evidence: Fact) -> Case:
    return EARLY_ACK.blame_worker(worker, task, Fact.of("acked_early", task=task.name), evidence)


def _blame_killed_child(worker: Worker | None, task: Task, *evidence: Fact) -> Case:
    if worker and not worker.task(task.name).acks_late:
        evidence += (Fact.of("acked_early", task=task.name),)
    elif worker and not worker.task(task.name).reject_on_worker_lost:
        evidence += (Fact("acked_when_lost"),)
    return KILLED_CHILD.blame_worker(worker, task, Fact("child_died"), *evidence)
