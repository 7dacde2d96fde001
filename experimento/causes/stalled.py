"""A worker stays alive and takes no more messages."""

from collections.abc import Iterator

from comun.i18n.language import N_
from experimento.causes.model import Advice, Cause, Change, Deployment, Fact, Prediction, Scope, Trial

_HANGING_KOMBU = (5, 7)

REMOTE_CONTROL = Advice(
    "remote_control",
    N_("Active `worker_enable_remote_control`."),
    N_("Quien pueda escribir en el broker puede dar órdenes a los trabajadores."),
)
STALLED = Cause(
    "stalled_worker",
    N_("trabajador que no consume"),
    "userguide/workers.html#remote-control",
    [REMOTE_CONTROL],
    Trial.BROKER_KILL,
    settings={
        "hangs_after_restart": N_(
            "Con kombu {version}, sin control remoto y con `worker_prefetch_multiplier = 1`, un trabajador puede dejar "
            "de consumir para siempre tras un reinicio de Redis."
        )
    },
)


@STALLED.predicts
def _predict_hang(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.task_workers:
        is_exposed = worker.transport == "redis" and worker.prefetch_multiplier == 1 and not worker.remote_control
        if is_exposed and worker.has_event_loop and worker.get_version("kombu") >= _HANGING_KOMBU:
            changes = (Change(Scope.SETTING, "worker_enable_remote_control", value=True),)
            yield Prediction(Fact.of("hangs_after_restart", version=worker.versions["kombu"]), worker, changes=changes)
