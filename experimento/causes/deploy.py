"""A deploy cuts a task short: its grace period ends, its SIGTERM misses the worker, or it hits the task."""

import re
from typing import NamedTuple

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import Advice, Case, Cause, Context, Fact, Rank
from experimento.causes.trials import Trial
from experimento.journal.tasks import Stage, Task
from experimento.journal.workers import Worker

_PAGE = "userguide/workers.html#stopping-the-worker"
# billiard's handler exits with -(256 - 15). The main process reports the signal if the child had no handler.
_SIGTERM = re.compile(
    r"SystemExit: -241\b|WorkerLostError: .*(?:signal 15\b|exitcode (?:15|-241)\b|SystemExit\(-241\))"
)
_SIGQUIT = re.compile(r"SystemExit: -253\b")  # -(256 - 3): a cold shutdown passes its signal on to the pool

LONGER_GRACE = Advice(
    "longer_grace",
    N_(
        "Alargue el plazo de gracia por encima de la tarea más larga: `stop_grace_period` en Compose, "
        "`terminationGracePeriodSeconds` en Kubernetes o `TimeoutStopSec` en systemd. Ponga el mismo valor en `grace`, "
        "en el `[[process]]`."
    ),
    N_("Un despliegue puede tardar tanto como la tarea más larga."),
)
EXEC_WORKER = Advice(
    "exec_worker",
    N_(
        "Arranque el trabajador con `exec celery …` en el script o en `sh -c`, o use la forma de lista de `CMD` en el "
        "Dockerfile. Cámbielo también en `start`, y quite `wrapper`."
    ),
    N_("El script ya no puede ejecutar nada después del trabajador."),
)
SIGNAL_MAIN_ONLY = Advice(
    "signal_main_only",
    N_(
        "Envíe SIGTERM solo al proceso principal: `KillMode=mixed` en systemd, o `stopasgroup=false` en supervisord. "
        "Donde no se puede, como en Heroku, confirme tarde y devuelva a la cola las tareas de un proceso perdido."
    ),
    N_("El despliegue espera a las tareas en curso. Con la confirmación tardía, en cambio, se ejecutan dos veces."),
    runs_task_again=True,
)
UPGRADE_CELERY = Advice(
    "upgrade_celery",
    N_("Actualice Celery y kombu: la versión 5.7 termina la tarea en curso y no pierde ese mensaje al parar."),
    N_("Hay que probar la aplicación con las versiones nuevas."),
)
LONGER_SOFT_SHUTDOWN = Advice(
    "longer_soft_shutdown",
    N_(
        "Suba `worker_soft_shutdown_timeout` y el plazo de gracia por encima de la tarea más larga, o quite "
        "`REMAP_SIGTERM` para que SIGTERM espere a las tareas en curso."
    ),
    N_("Un despliegue puede tardar tanto como la tarea más larga."),
)

GRACE_EXCEEDED = Cause(
    "grace_exceeded",
    N_("la tarea dura más que el plazo de gracia"),
    _PAGE,
    [LONGER_GRACE],
    Trial.DEPLOY,
    evidence={
        "killed_while_stopping": N_("{node} (PID {pid}) recibió la orden de parar, y murió antes de terminar."),
        "grace": N_("El plazo de gracia es de {limit}."),
    },
)
SIGNAL_SWALLOWED = Cause(
    "signal_swallowed",
    N_("un envoltorio no reenvía SIGTERM"),
    _PAGE,
    [EXEC_WORKER],
    Trial.DEPLOY,
    evidence={
        "swallowed": N_(
            "SIGTERM llegó a `{wrapper}` y nunca al trabajador, que siguió tomando tareas hasta el SIGKILL."
        )
    },
)
POOL_SIGNALLED = Cause(
    "pool_signalled",
    N_("SIGTERM llega también al proceso del pool"),
    _PAGE,
    [SIGNAL_MAIN_ONLY],
    Trial.DEPLOY,
    evidence={"pool_signalled": N_("El proceso que ejecutaba la tarea recibió SIGTERM, y terminó sin esperarla.")},
)
COLD_SHUTDOWN = Cause(
    "cold_shutdown",
    N_("la parada en frío cancela la tarea"),
    "userguide/workers.html#worker-cold-shutdown",
    [LONGER_SOFT_SHUTDOWN],
    Trial.DEPLOY,
    evidence={
        "cancelled_by_shutdown": N_(
            "El trabajador recibió SIGQUIT, o SIGTERM con `REMAP_SIGTERM=SIGQUIT`, y no esperó a la tarea."
        )
    },
)
FAULTY_SHUTDOWN = Cause(
    "faulty_shutdown",
    N_("la parada de este Celery pierde trabajo"),
    _PAGE,
    [UPGRADE_CELERY],
    Trial.DEPLOY,
    evidence={
        "solo_interrupted": N_("SIGTERM interrumpió la tarea que ejecutaba el pool `solo`."),
        "popped_while_stopping": N_("El trabajador sacó de Redis un mensaje mientras paraba, y no lo devolvió."),
    },
)


class Deploy(NamedTuple):
    """How a `[[process]]` took a deploy that the suite made."""

    workers: tuple[str, ...]  # their keys
    grace: float  # seconds
    to_all: bool  # every process got SIGTERM
    was_killed: bool
    wrapper: str = ""  # the program that swallowed the signal, if one did

    def blame(self, worker: Worker, *, was_interrupted: bool) -> Case | None:
        """Return why this deploy harmed a worker's task; None if the worker shut down as it should.

        `was_interrupted` means that the task's run did not reach its end.
        """
        if self.wrapper:
            return SIGNAL_SWALLOWED.blame(Fact.of("swallowed", wrapper=self.wrapper))
        if self.to_all and worker.pool == "prefork" and was_interrupted:
            return POOL_SIGNALLED.blame(Fact("pool_signalled"))
        if self.was_killed:
            grace = Fact.of("grace", limit=self.grace)
            return GRACE_EXCEEDED.blame(Fact.of_worker("killed_while_stopping", worker), grace)
        return None


@POOL_SIGNALLED.detects(Outcome.FAILED, rank=Rank.SPECIFIC)
def _detect_signalled_pool(_context: Context, ending: Ending, task: Task) -> Case | None:
    if not (ending.is_failure_of(task) and _SIGTERM.match(task.why)):
        return None
    return POOL_SIGNALLED.blame(Fact("pool_signalled"), Fact.of("error", error=task.why))


@COLD_SHUTDOWN.detects(Outcome.FAILED, rank=Rank.SPECIFIC)
def _detect_cold_shutdown(_context: Context, ending: Ending, task: Task) -> Case | None:
    if not (ending.is_failure_of(task) and _SIGQUIT.match(task.why)):
        return None
    return COLD_SHUTDOWN.blame(Fact("cancelled_by_shutdown"), Fact.of("error", error=task.why))


@FAULTY_SHUTDOWN.detects(Outcome.FAILED, rank=Rank.SPECIFIC)
def _detect_interrupted_solo(_context: Context, ending: Ending, task: Task) -> Case | None:
    is_interrupted = ending.is_failure_of(task) and task.error_type == "WorkerShutdown"
    return FAULTY_SHUTDOWN.blame(Fact("solo_interrupted")) if is_interrupted else None


@GRACE_EXCEEDED.detects(Outcome.LOST, rank=Rank.SPECIFIC)
def _detect_kill_during_shutdown(context: Context, ending: Ending, task: Task) -> Case | None:
    worker = context.worker(task.receiver)
    if ending.cause is not Stage.BROKEN_OFF or not (worker and worker.stopping and worker.was_killed):
        return None
    if worker.task(task.name).acks_late:
        return None  # the broker should have kept its message
    return GRACE_EXCEEDED.blame(Fact.of_worker("killed_while_stopping", worker), Fact.of("acked_early", task=task.name))
