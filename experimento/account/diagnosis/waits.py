"""Diagnose requests in flight that are not making progress."""

from dataclasses import replace

from experimento.account.diagnosis import vanished
from experimento.account.diagnosis.context import NO_SETTINGS, SECOND, Case, Context, about, decided, fact, undecided
from experimento.account.endings import Ending, Fate
from experimento.account.tasks import Stage, Task
from experimento.findings.catalogue import Diagnosis
from experimento.findings.finding import Fact
from experimento.findings.remedies import SHORT_VISIBILITY, Remedy

_UNRECORDED = 3  # seconds after which a live worker would have recorded a message that it took
_SILENT = 600  # seconds after which a holder that cannot be checked is suspect


def explain(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a message that waits for a consumer, for its visibility timeout, or for an ETA beyond that timeout."""
    if ending.fate is not Fate.UNDER_WAY:
        return None
    if ending.cause is Stage.QUEUED:
        return _unconsumed(context, task.queue)
    if ending.cause is Stage.TAKEN:
        return _held(context, ending.task, task) or _distant_eta(context, ending.task, task)
    return (_interrupted(context, task) or _discarded(context, task)) if ending.cause is Stage.RUNNING else None


def explain_unrecorded(context: Context, ending: Ending) -> Case | None:
    """Diagnose a message that only the broker knows, because its publisher keeps no journal."""
    if ending.fate is not Fate.UNDER_WAY:
        return None
    if ending.cause is Stage.TAKEN:
        return _held(context, ending.task, Task())
    cases = [_unconsumed(context, queue) for queue, messages in context.broker.waiting.items() if messages]
    return cases[0] if ending.cause is Stage.QUEUED and cases and all(cases) else None  # its queue is unknown


def _interrupted(context: Context, task: Task) -> Case | None:
    """Diagnose a run in a container that has restarted. The account cannot see its process, so it still waits."""
    worker = context.worker(task.receiver)
    if worker is None or not worker.was_killed or worker.task(task.name).acks_late:
        return None
    if not task.runners or any(map(context.is_alive, task.runners)):  # a pool child may outlive its worker
        return None
    evidence = fact("acked_early", task=task.name), about("worker_replaced", worker)
    return decided(Diagnosis.EARLY_ACK, worker, task, *evidence)


def _discarded(context: Context, task: Task) -> Case | None:
    """Diagnose a prefetched message that a restart of Redis erased. Its worker lives, so the account still waits."""
    worker = context.worker(task.receiver)
    if worker is None or worker.pool != "prefork" or task.runners or not vanished.has_restarted(context, task):
        return None
    if not any(time > task.at / SECOND for time in worker.reconnected):
        return None
    case = vanished.explain(context, task)
    return replace(case, evidence=(*case.evidence, about("prefetch_discarded", worker)))


def _unconsumed(context: Context, queue: str) -> Case | None:
    if not context.broker.waiting.get(queue):  # the journal may have a routing key instead of a queue
        return None
    consumed = {name for worker in context.running for name in worker.queues}
    if queue in context.broker.consumers:
        evidence = None if context.broker.consumers[queue] else fact("no_consumers", queue=queue)
    elif queue in consumed or queue in context.unrecorded_queues or context.lacks_a_worker:
        evidence = None
    elif not context.workers:
        return undecided((Diagnosis.NO_CONSUMER,), fact("no_worker", queue=queue), NO_SETTINGS)
    elif consumed:
        evidence = fact("not_consumed", queue=queue, queues=", ".join(f"`{name}`" for name in sorted(consumed)))
    else:
        evidence = fact("no_worker", queue=queue)
    return Case(Diagnosis.NO_CONSUMER, Remedy.CONSUME_QUEUE, (evidence,)) if evidence else None


def _held(context: Context, task_id: str, task: Task) -> Case | None:
    """Diagnose an unacknowledged message that no worker is going to acknowledge."""
    broker, worker = context.broker, context.worker(task.receiver)
    taken = broker.taken.get(task_id)
    age = broker.time - taken if taken else 0.0
    received = max((step.time / SECOND for step in task.steps if step.kind == "received"), default=0.0)
    if taken and received < taken - _UNRECORDED:  # no journal has this delivery
        killed = [other for other in context.workers if other.was_killed and not context.ended_before(other, taken)]
        if age < _UNRECORDED or not killed or context.lacks_a_worker:
            return None
        return _returning(context, taken, about("holder_ended", killed[-1]))
    is_alive = context.is_alive(task.receiver)
    if is_alive is False:
        host, _slash, process = task.receiver.partition("/")
        holder = fact("holder_ended", node=worker.node if worker else host, pid=process.partition(".")[0])
        return _returning(context, taken, holder)
    if worker and not task.runners and any(time > received for time in worker.reconnected):
        return _returning(context, taken, about("holder_reconnected", worker))
    if is_alive is None and age > _SILENT and task_id not in broker.etas:
        case = _returning(context, taken, fact("holder_unseen", seconds=age))
        return replace(undecided((Diagnosis.HELD,), *case.evidence), weight=case.weight)
    return None


def _returning(context: Context, taken: float | None, holder: Fact) -> Case:
    """Say when a held message returns. The running worker with the shortest timeout restores it."""
    timeout = _timeout(context)
    if timeout is None or taken is None:
        return Case(Diagnosis.HELD, Remedy.SHORTER_VISIBILITY, (holder, *(() if timeout else (NO_SETTINGS,))))
    until = taken + timeout
    left = until - context.broker.time
    if left > 0:
        when = fact("returns", limit=timeout, until=until, seconds=left)
    else:
        when = fact("overdue", limit=timeout, until=until)
    if timeout > SHORT_VISIBILITY and left > 0:
        remedy = Remedy.SHORTER_VISIBILITY
    else:
        remedy = Remedy.AWAIT_SWEEP if context.running else Remedy.START_WORKER
    return Case(Diagnosis.HELD, remedy, (holder, when, fact("sweep")), weight=until)


def _distant_eta(context: Context, task_id: str, task: Task) -> Case | None:
    """Diagnose a message that will be delivered again before its ETA."""
    timeout, taken, eta = _timeout(context), context.broker.taken.get(task_id), context.broker.etas.get(task_id)
    if timeout is None or taken is None or eta is None or eta - taken <= timeout:
        return None
    evidence = (
        fact("eta_ahead", seconds=eta - taken, limit=timeout),
        fact("deliveries", n=task.received, runs=task.started),
    )
    return Case(Diagnosis.ETA_BEYOND_TIMEOUT, Remedy.VISIBILITY_ABOVE_ETA, evidence, weight=eta - taken)


def _timeout(context: Context) -> float | None:
    timeouts = (worker.visibility_timeout for worker in context.running or context.workers[-1:])
    return min(filter(None, timeouts), default=None)
