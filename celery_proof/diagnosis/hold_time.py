"""Work out how long a worker may hold a message unacknowledged, and the redelivery timeout that this needs.

The broker counts from the delivery, so the hold is the sum of the ETA, the wait behind other prefetched messages, and
the run if the acknowledgement follows it. Durations are in seconds.
"""

from collections.abc import Iterator
from math import ceil
from typing import NamedTuple

from celery_proof.diagnosis.deployment import Change, Deployment, Scope
from celery_proof.diagnosis.timings import Timing
from experimento.journal.workers import Worker

MARGIN = 1.5  # of an advised timeout over the longest known hold
_MAX_MARGIN = 2.0  # above which the hold no longer explains a long timeout
_DEFAULT_VISIBILITY = 3600  # seconds


class Hold(NamedTuple):
    """The longest time that one worker may hold a message of one task."""

    worker: Worker
    task: str
    delay: float
    wait: float
    run: float

    @property
    def total(self) -> float:
        return self.delay + self.wait + self.run


def find_run_limit(deployment: Deployment, worker: Worker, name: str) -> float | None:
    """Return the lower of `[app] longest` and the enforced time limit."""
    limits = (deployment.expected.longest, worker.get_enforced_limit(name))
    return min(filter(None, limits), default=None)


def find_longest_run(deployment: Deployment, worker: Worker, name: str) -> float | None:
    """Return the longest run that was declared, allowed or measured, or else a limit that the pool ignores."""
    task = worker.task(name)
    measured = deployment.timings.get(name, Timing()).run
    stated = find_run_limit(deployment, worker, name) or task.time_limit or task.soft_time_limit
    return max((seconds for seconds in (stated, measured) if seconds is not None), default=None)


def list_holds(deployment: Deployment) -> Iterator[Hold]:
    """Yield the hold of each task in each worker whose broker redelivers after a timeout. Unknown times count as 0."""
    for worker in deployment.task_workers:
        if find_timeout(deployment, worker) is None:
            continue
        runs = {name: find_longest_run(deployment, worker, name) or 0.0 for name in worker.own_tasks}
        slowest = max(runs.values(), default=0.0)
        for name, task in worker.own_tasks.items():
            timing = deployment.timings.get(name, Timing())
            is_late = task.acks_late or worker.pool == "solo"  # solo sends no acknowledgement while a task runs
            wait = _count_runs_ahead(worker, is_late=is_late) * slowest
            if task.rate_limit:
                wait += (worker.prefetch_multiplier or 0) * (worker.concurrency or 1) / task.rate_limit
            delay = max(task.retry_delay or 0.0, timing.delay)
            yield Hold(worker, name, delay, max(wait, timing.wait), runs[name] if is_late else 0.0)


def _count_runs_ahead(worker: Worker, *, is_late: bool) -> int:
    """Return how many runs in a row a prefetched message may wait for."""
    multiplier = worker.prefetch_multiplier
    if not multiplier or worker.prefetch_disabled:
        return 0
    if worker.pool == "solo":  # one slot, whatever its concurrency; it takes nothing from Redis while it runs a task
        return multiplier * (worker.concurrency or 1) - 1 if worker.uses_rabbitmq else 0
    return multiplier - is_late  # a running message counts towards the prefetch limit until it is acknowledged


def find_timeout(deployment: Deployment, worker: Worker) -> float | None:
    """Return the time after which the broker redelivers a worker's message. On Redis, any worker's timeout applies."""
    if worker.uses_rabbitmq:
        return deployment.expected.consumer_timeout
    if worker.visibility_timeout is None or not worker.ack_emulation:
        return None
    peers = (other for other in deployment.workers if other.transport == worker.transport)
    return min(other.visibility_timeout for other in (worker, *peers) if other.visibility_timeout)


def find_longest_hold(deployment: Deployment) -> Hold | None:
    return max(list_holds(deployment), key=lambda hold: hold.total, default=None)


def list_computed_delays(deployment: Deployment) -> list[str]:
    """Return the tasks whose longest retry delay is unknown."""
    return sorted({name for _worker, name, task in deployment.list_tasks() if task.has_computed_delay})


def advise_timeout(deployment: Deployment, margin: float = MARGIN) -> int:
    """Return the longest acceptable timeout, or a longer one if a hold needs it.

    It also covers each task's default retry delay, because a helper may call `retry()` unseen.
    """
    hold = find_longest_hold(deployment)
    delay = max((task.default_retry_delay or 0.0 for _worker, _name, task in deployment.list_tasks()), default=0.0)
    needed = max(margin * (hold.total if hold else 0.0), MARGIN * delay)
    return max(ceil(deployment.acceptable_hold), ceil(needed / 60) * 60 if needed > 60 else ceil(needed))


def is_timeout_needed(deployment: Deployment, timeout: float) -> bool:
    """Return whether a timeout is acceptable, or no shorter one would be safe by much."""
    return timeout <= advise_timeout(deployment, _MAX_MARGIN)


def change_timeout(worker: Worker, seconds: int) -> Change:
    """Return the change that gives a worker's broker this redelivery timeout."""
    if worker.uses_rabbitmq:
        return Change(Scope.RABBITMQ, "consumer_timeout", seconds * 1_000)
    return Change(Scope.OPTION, "visibility_timeout", seconds)


def find_chosen_timeout(worker: Worker) -> float:
    """Return a timeout that was raised on purpose, perhaps for an ETA that no journal shows; 0 if there is none."""
    timeout = worker.visibility_timeout or 0.0
    ignored = worker.configuration.ignored_timeout if worker.configuration else None
    return max(timeout if timeout > _DEFAULT_VISIBILITY else 0.0, ignored or 0.0)
