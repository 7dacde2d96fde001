"""What is known about an application before any request is sent, and what a rule predicts from that."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from celery_proof.diagnosis.timings import Timing
from experimento.account.evidence import QueueWait
from experimento.account.outcomes import Outcome
from experimento.causes.model import LONG_HOLD, Advice, Fact
from experimento.journal.workers import Beat, Publication, Publisher, TaskSettings, Worker

CONSUMER_TIMEOUT = 1800.0  # seconds: RabbitMQ's default
RESTORE_QUEUE = "restore-only"  # of a worker that runs no task, and only returns overdue messages to Redis


class Scope(Enum):
    """The place of a change."""

    SETTING = auto()  # a Celery setting, by its documented name
    OPTION = auto()  # a key of `broker_transport_options`
    TASK = auto()  # an option of the predicted task, which overrides the setting
    REDIS = auto()
    RABBITMQ = auto()
    WORKER = auto()  # another worker, for the queue that is the value


class Change(NamedTuple):
    """A value that removes a risk."""

    scope: Scope
    name: str
    value: object

    @classmethod
    def enabling(cls, option: str, worker: Worker, task: str) -> Change:
        """Return the change that turns on a task's option: in the application's settings, unless the task sets it."""
        is_own = option in worker.task(task).overrides or getattr(worker.defaults, option, False)
        return cls(Scope.TASK, option, value=True) if is_own else cls(Scope.SETTING, f"task_{option}", value=True)


class Prediction(NamedTuple):
    """A setting that allows a cause."""

    fact: Fact
    worker: Worker | None = None
    task: str = ""  # empty if it concerns no task in particular
    is_tradeoff: bool = False  # every choice of this setting has a cost
    remedy: Advice | None = None  # by default, the one that the cause chooses for the worker
    changes: tuple[Change, ...] = ()  # empty if no value removes it
    publisher: Publisher | None = None  # the process that needs the changes, if it is not the worker
    outcomes: tuple[Outcome, ...] = ()  # if the task accepts one of these, it accepts the whole risk


@dataclass(frozen=True, slots=True)
class Expected:
    """The experiment file's description of the application. Durations are in seconds."""

    deadline: float  # within which a request must finish
    longest: float | None = None  # run time of the longest task, if the file states it
    tasks: Sequence[str] = ()  # that each request publishes
    queues: Sequence[str] = ()  # that the load publishes to
    consumer_timeout: float = CONSUMER_TIMEOUT
    long_hold: float = LONG_HOLD  # a delay after a crash that is acceptable whatever the deadline
    accepted: Sequence[tuple[str, str]] = ()  # the task and the outcome of each `[[accept]]`
    ignored: Sequence[str] = ()  # the tasks that belong to no request
    periodic_task: str = ""  # its next tick makes up for a message that a crash drops


class Deployment(NamedTuple):
    """Everything that is known about an application before any request is sent."""

    workers: Sequence[Worker]
    expected: Expected
    append_only: bool | None  # of Redis; None if unknown
    eviction_policy: str | None = None  # likewise
    timings: Mapping[str, Timing] = {}  # measured, by task name
    beats: Sequence[Beat] = ()
    queues: Mapping[str, QueueWait] = {}  # those in which something waits now
    publishers: Sequence[Publisher] = ()  # the current ones
    uncommitted: Sequence[Publication] = ()  # made before their commit, by code that still runs

    @property
    def acceptable_hold(self) -> float:
        """The seconds up to which a timeout is a trade-off rather than a risk."""
        return max(self.expected.long_hold, self.expected.deadline)

    @property
    def task_workers(self) -> list[Worker]:
        """The workers that run tasks."""
        return [worker for worker in self.workers if worker.queues != (RESTORE_QUEUE,)]

    def list_tasks(self) -> Iterator[tuple[Worker, str, TaskSettings]]:
        """Yield each of the application's tasks in each worker, with its name and settings."""
        return ((worker, *task) for worker in self.task_workers for task in worker.own_tasks.items())


def name_publishers(publishers: Iterable[Publisher]) -> str:
    """Return a text such as "`gunicorn` (web1, PID 7, +3)", with one entry for all the processes of a program."""
    programs: dict[str, dict[tuple[str, str], None]] = {}
    for publisher in publishers:
        programs.setdefault(publisher.program, {})[publisher.host, publisher.process.partition(".")[0]] = None
    names = []
    for program, ((host, pid), *others) in programs.items():
        names.append(f"`{program}` ({host}, PID {pid}{f', +{len(others)}' if others else ''})")
    return ", ".join(names)
