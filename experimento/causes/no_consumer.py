"""Messages wait in a queue that no worker consumes."""

from collections.abc import Iterator

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import Advice, Case, Cause, Context, Deployment, Fact, Prediction
from experimento.journal.tasks import Stage, Task

CONSUME_QUEUE = Advice(
    "consume_queue",
    N_("Arranque un trabajador con esa cola en `-Q`, o corrija `task_routes`."),
    N_("Todos los mensajes acumulados se ejecutan entonces, también los que ya no sirven."),
)
NO_CONSUMER = Cause(
    "no_consumer",
    N_("cola sin consumidor"),
    "userguide/workers.html#worker-queues",
    [CONSUME_QUEUE],
    evidence={
        "not_consumed": N_("Ningún trabajador en marcha que lleve diario consume `{queue}`; consumen {queues}."),
        "no_worker": N_("Los mensajes esperan en `{queue}`, y no hay ningún trabajador en marcha que lleve diario."),
        "no_consumers": N_("RabbitMQ no tiene ningún consumidor en `{queue}`."),
    },
    settings={"no_consumer": N_("Ningún trabajador con diario consume la cola `{queue}`.")},
)


@NO_CONSUMER.predicts
def _predict(deployment: Deployment) -> Iterator[Prediction]:
    for queue in deployment.expected.queues:
        if not any(queue in worker.queues for worker in deployment.workers):
            yield Prediction(Fact.of("no_consumer", queue=queue))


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
    if names := ", ".join(f"`{name}`" for name in sorted(consumed_queues)):
        return NO_CONSUMER.blame(Fact.of("not_consumed", queue=queue, queues=names))
    return NO_CONSUMER.blame(Fact.of("no_worker", queue=queue))
