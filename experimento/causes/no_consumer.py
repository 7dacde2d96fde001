"""Messages wait in a queue that no worker consumes."""

from collections.abc import Sequence

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import Advice, Case, Cause, Context, Fact
from experimento.journal.tasks import Stage, Task
from experimento.journal.workers import Worker

CONSUME_QUEUE = Advice(
    "consume_queue",
    N_("Arranque un trabajador con esa cola en `-Q`, o corrija `task_routes`."),
    N_("Todos los mensajes acumulados se ejecutan entonces, también los que ya no sirven."),
)
KEEP_RECONNECTING = Advice(
    "keep_reconnecting",
    N_("Active `broker_connection_retry`, con `broker_connection_max_retries = None`."),
    N_("Un trabajador con una dirección equivocada reintenta sin fin en vez de terminar."),
)
NO_CANCELLATION = Advice(
    "no_cancellation",
    N_("Desactive `worker_cancel_long_running_tasks_on_connection_loss`."),
    N_("Tras una desconexión, una tarea puede ejecutarse a la vez que su reentrega."),
)
_UNSERVED = N_("`{queue}` tiene mensajes, y ningún trabajador la consume.")
NO_CONSUMER = Cause(
    "no_consumer",
    N_("cola sin consumidor"),
    "userguide/workers.html#worker-queues",
    [CONSUME_QUEUE, KEEP_RECONNECTING, NO_CANCELLATION],
    evidence={
        "not_consumed": N_("Ningún trabajador en marcha que lleve diario consume `{queue}`; consumen {queues}."),
        "no_worker": N_("Los mensajes esperan en `{queue}`, y no hay ningún trabajador en marcha que lleve diario."),
        "no_queues": N_(
            "Los mensajes esperan en `{queue}`. {node} (PID {pid}) está en marcha y no consume ninguna cola, como tras "
            "`cancel_consumer`."
        ),
        "unserved": _UNSERVED,
        "no_consumers": N_("RabbitMQ no tiene ningún consumidor en `{queue}`."),
    },
    settings={
        "no_consumer": N_("Ningún trabajador con diario consume la cola `{queue}`."),
        "unserved": _UNSERVED,
        "no_reconnection": N_("Un trabajador que pierde la conexión con el broker termina en vez de reconectarse."),
        "cannot_cancel": N_("El pool {pool} no sabe cancelar una tarea: al perder la conexión, el trabajador termina."),
        "gives_up": N_("Un trabajador termina si el broker no responde durante unos {seconds}."),
    },
)


@NO_CONSUMER.detects(Outcome.UNDER_WAY)
def _detect(context: Context, ending: Ending, task: Task) -> Case | None:
    return _check_queue(context, task.queue) if ending.cause is Stage.QUEUED else None


@NO_CONSUMER.detects_unrecorded
def _detect_unrecorded(context: Context, ending: Ending) -> Case | None:
    """The message's queue is unknown, so every queue with messages must lack a consumer."""
    if (ending.fate, ending.cause) != (Outcome.UNDER_WAY, Stage.QUEUED):
        return None
    cases = [_check_queue(context, queue) for queue, messages in context.broker.waiting.items() if messages]
    return cases[0] if cases and all(cases) else None


def _check_queue(context: Context, queue: str) -> Case | None:
    if not context.broker.waiting.get(queue):  # the journal may have a routing key instead of a queue
        return None
    if queue in context.broker.consumers:
        return None if context.broker.consumers[queue] else NO_CONSUMER.blame(Fact.of("no_consumers", queue=queue))
    consumed_queues = {name for worker in context.running for name in worker.queues}
    if queue in consumed_queues or queue in context.unrecorded_queues or context.lacks_a_worker:
        return None
    if not context.workers:
        return Case.undecided((NO_CONSUMER,), Fact.of("no_worker", queue=queue), Fact("no_settings"))
    return NO_CONSUMER.blame(_describe_workers(context.running, queue))


def _describe_workers(running: Sequence[Worker], queue: str) -> Fact:
    """Say what the running workers consume instead of a queue."""
    if names := sorted({name for worker in running for name in worker.queues}):
        return Fact.of("not_consumed", queue=queue, queues=", ".join(f"`{name}`" for name in names))
    if running:
        return Fact.of("no_queues", queue=queue, node=running[-1].node, pid=str(running[-1].pid))
    return Fact.of("no_worker", queue=queue)
