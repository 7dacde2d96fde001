"""The evidence that the rules share, and the result of a rule."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from math import inf

from celery_accounting.event import Role, Successor
from experimento.account.endings import Account, Ending, Fate, request_of
from experimento.account.gaps import Damage
from experimento.account.tasks import Stage, Task
from experimento.findings.catalogue import Diagnosis, remedy_for
from experimento.findings.finding import Fact
from experimento.findings.remedies import Remedy
from experimento.findings.worker import Worker

SECOND = 1_000_000  # a journal's times are in microseconds
_REPLAYED = 50_000  # requests above which the account's sample stands for their tasks
NO_SETTINGS = Fact("no_settings")


@dataclass(frozen=True, slots=True)
class Case:
    """The diagnosis of one request."""

    diagnosis: Diagnosis
    remedy: Remedy
    evidence: tuple[Fact, ...]
    candidates: tuple[Diagnosis, ...] = ()
    error: str = ""  # cases with different errors are different findings
    weight: float = 0.0  # a finding shows the evidence of its case with the highest weight


def decided(diagnosis: Diagnosis, worker: Worker | None, task: Task, *evidence: Fact) -> Case:
    """Return a case with the remedy that fits the worker. Without its settings, the evidence says so."""
    return Case(diagnosis, remedy_for(diagnosis, worker, task.name), evidence if worker else (*evidence, NO_SETTINGS))


def undecided(candidates: tuple[Diagnosis, ...], *evidence: Fact) -> Case:
    """Return a case whose evidence fits several causes, or does not prove its only one."""
    return Case(Diagnosis.UNDECIDED, Remedy.GATHER_EVIDENCE, evidence, candidates)


def fact(code: str, **values: str | float) -> Fact:
    return Fact(code, values)


def about(code: str, worker: Worker) -> Fact:
    """Return a fact that names a worker."""
    return fact(code, node=worker.node, pid=str(worker.pid))


class Context:
    """An account with the indexes that the rules need. `endings` are the requests that did not simply finish."""

    def __init__(self, account: Account, endings: Mapping[str, Ending]) -> None:
        self.account, self.broker, self.workers = account, account.broker, account.workers
        self._endings = endings
        self._by_key = {worker.key: worker for worker in account.workers}

    def worker(self, process: str) -> Worker | None:
        """Return the settings of a worker's main process."""
        return self._by_key.get(process)

    def worker_of(self, task: Task) -> Worker | None:
        """Return the worker that received a task last, or that discarded it on arrival."""
        return self.worker(task.receiver or task.process)

    def is_alive(self, process: str) -> bool | None:
        """Return whether a process was running at the snapshot; None if that cannot be checked."""
        worker = self.worker(process)
        return worker.is_alive if worker else self.account.alive.get(process)

    def ended_before(self, worker: Worker, time: float) -> bool:
        """Return whether a worker is known to have ended before a time, in epoch seconds."""
        end = worker.stopped or self._replaced.get(worker.key)
        return worker.is_alive is False and end is not None and end < time

    @cached_property
    def _replaced(self) -> dict[str, float]:
        """The start of the next worker with the same role, by worker."""
        following: dict[object, float] = {}
        starts = {}
        for worker in reversed(self.workers):
            if start := following.get(worker.role):
                starts[worker.key] = start
            following[worker.role] = worker.started
        return starts

    @cached_property
    def running(self) -> list[Worker]:
        """The workers that are not known to have ended."""
        return [worker for worker in self.workers if worker.is_alive is not False]

    @cached_property
    def lacks_a_worker(self) -> bool:
        """Whether gossip revealed a worker whose journal is missing."""
        return any(gap.damage is Damage.WORKER for gap in self.account.gaps)

    @cached_property
    def unrecorded_queues(self) -> set[str]:
        """The queues of the workers that have a journal and no recorded settings, unless they have ended."""
        receivers = {(task.queue, task.receiver) for task in self.account.sample.values() if task.receiver}
        return {queue for queue, name in receivers if not self.worker(name) and self.is_alive(name) is not False}

    @cached_property
    def has_publishers(self) -> bool:
        """Whether the requests' publishers keep a journal."""
        first_tasks = [task for task in self._own_tasks if not task.parent]
        return bool(first_tasks) and all(task.published or task.unsent for task in first_tasks)

    @cached_property
    def began(self) -> float:
        """The time of the requests' first event, in epoch seconds; infinity without any."""
        return min((task.first / SECOND for task in self._own_tasks), default=inf)

    @cached_property
    def _own_tasks(self) -> list[Task]:
        """The tasks of the account's requests. The journals may also hold earlier runs."""
        if len(self.account.endings) > _REPLAYED:
            return list(self.account.sample.values())
        tasks = self.account.own_tasks
        return [task for task_id, task in tasks.items() if request_of(task_id, tasks) in self.account.endings]

    @cached_property
    def members(self) -> dict[Successor, list[Task]]:
        """The known tasks of each chord's header, by its body."""
        members = defaultdict(list)
        for task in self.account.sample.values():
            for successor in task.successors:
                if successor.role is Role.CHORD:
                    members[successor].append(task)
        return members

    @cached_property
    def undelivered(self) -> dict[str, list[float]]:
        """The publication times of the lost messages that reached no worker, by queue; 0 and "" if unknown."""
        times = defaultdict(list)
        for ending in self._endings.values():
            task = self.account.tasks.get(ending.task)
            if ending.fate is Fate.LOST and (task is None or ending.cause is Stage.HANDED_OVER):
                times[task.queue if task else ""].append(task.at / SECOND if task else 0.0)
        return {queue: sorted(each) for queue, each in times.items()}

    @cached_property
    def dropped(self) -> Counter[str]:
        """The number of lost messages that each worker received and did not start."""
        dropped = (ending for ending in self._endings.values() if ending.cause is Stage.DROPPED)
        return Counter(self.account.tasks[ending.task].receiver for ending in dropped)
