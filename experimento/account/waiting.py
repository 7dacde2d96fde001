"""Find the requests that wait for a worker, and ask the broker and the workers why, as a queue target does."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from comun.brokers.address import BrokerAddress
from comun.brokers.survey import diagnose_queues
from comun.errors import ConfigurationError, StoreUnavailable
from experimento.account.evidence import QueueWait
from experimento.account.outcomes import Account, Outcome
from experimento.journal.tasks import SECOND, Stage, Task, find_request

_USUAL_WAIT = 3.0  # seconds below which a wait needs no cause
_SHORTEST_HANG = 10.0  # seconds
_HANG_FACTOR = 2  # a run is stuck once it lasts this many times the longest one that has ended


def examine_queues(
    account: Account, broker: BrokerAddress, *, longest: float | None = None, queues: Collection[str] = ()
) -> Account:
    """Return the account with its `queues`. Finding a cause takes a few seconds, and uses remote control.

    `longest` is the declared run time of the longest task. `queues` are examined whenever they have messages.
    """
    if not account.broker.transport:
        return account
    waits = _collect_waits(account, queues)
    slow_queues = [queue for queue, wait in waits.items() if wait.age is None or wait.age >= _USUAL_WAIT]
    limit = longest or max(_SHORTEST_HANG, _HANG_FACTOR * _find_longest_run(account))
    with suppress(ConfigurationError, StoreUnavailable):  # the ages stand without a cause
        for queue, verdict in (diagnose_queues(broker, slow_queues, limit) if slow_queues else {}).items():
            waits[queue] = replace(waits[queue], cause=verdict.cause)
    return replace(account, queues=waits)


def _collect_waits(account: Account, queues: Collection[str]) -> dict[str, QueueWait]:
    tasks = account.sample
    under_way = account.of(Outcome.UNDER_WAY)
    running = {name: task for name, task in tasks.items() if task.runners and task.stage.is_pending}
    loads = Counter(task.receiver for task in running.values())
    busy_workers = {worker.key for worker in account.workers if loads[worker.key] >= (worker.concurrency or 1)}
    waiting: dict[str, dict[str, Task]] = defaultdict(dict)
    for task_id, task in tasks.items():
        if _is_waiting(account, task_id, task, busy_workers):
            waiting[task.queue][task_id] = task
    waits = {
        queue: QueueWait(
            frozenset(request for task_id in own if (request := find_request(task_id, tasks)) in under_way),
            max(0.0, *(account.broker.time - _find_due_time(account, *item) for item in own.items())),
            _are_parents_waiting(account, queue, running, own.values()),
        )
        for queue, own in waiting.items()
        if queue in account.broker.waiting
    }
    # A request whose publisher keeps no journal may be in any queue that has messages.
    unrecorded = frozenset(
        name for name, end in under_way.items() if end.cause is Stage.QUEUED and end.task not in tasks
    )
    for queue, length in account.broker.waiting.items():
        if length and (unrecorded or queue in queues):
            wait = waits.get(queue, QueueWait())
            waits[queue] = replace(wait, requests=wait.requests | unrecorded)
    return {queue: wait for queue, wait in waits.items() if wait.requests or queue in queues}


def _is_waiting(account: Account, task_id: str, task: Task, busy_workers: Collection[str]) -> bool:
    """Return whether a task is in its queue, or is due and reserved by a worker that is not known to have ended."""
    if task.stage is Stage.QUEUED:
        return True
    if not task.stage.is_pending or not task.is_open or task.runners or account.alive.get(task.receiver) is False:
        return False
    if account.broker.transport == "amqp":  # its ETA cannot be read, so only a full pool explains the wait
        return task.receiver in busy_workers
    return account.broker.etas.get(task_id, 0.0) <= account.broker.time


def _find_due_time(account: Account, task_id: str, task: Task) -> float:
    """Return the time since which a task could have started, in epoch seconds."""
    return max((task.at if task.started else task.first) / SECOND, account.broker.etas.get(task_id, 0.0))


def _are_parents_waiting(account: Account, queue: str, running: Mapping[str, Task], waiting: Iterable[Task]) -> bool:
    """Return whether every running task of a queue's workers has published a task that waits in that queue."""
    consumers = {worker.key for worker in account.workers if queue in worker.queues and worker.is_alive is not False}
    blocking = {name for name, task in running.items() if task.receiver in consumers}
    return bool(blocking) and blocking <= {task.parent for task in waiting}


def _find_longest_run(account: Account) -> float:
    starts = ((task, step) for task in account.sample.values() if task.ended for step in task.steps)
    runs = ((task.ended - step.time) / SECOND for task, step in starts if step.kind == "started" and task.started == 1)
    return max(runs, default=0.0)
