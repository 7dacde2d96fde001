"""Aggregate the journal events of one task id, and determine its stage.

Timestamps are never used to order events, because a receipt can carry an earlier time than its publication.
"""

import re
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import Enum
from sys import intern
from typing import NamedTuple

from celery_accounting.event import BROADCAST, IGNORED, REDELIVERED, REPLACED, REQUEUED, Event, Kind, Successor
from celery_accounting.process_name import MASKS_VALUES
from celery_accounting.standard_messages import mask_stored_error
from comun.secrets import mask

SECOND = 1_000_000  # a journal's times are in microseconds
_COUNTERS = {  # (kind, detail) → counter; other events use the counter named after their kind
    ("rejected", REQUEUED): "requeued",
    ("finished", REPLACED): "replaced",
    ("finished", IGNORED): "ignored",
}
WITH_ERROR = frozenset(("failed", "rejected", "retried"))  # kinds whose detail may quote an exception
_ATTEMPT = re.compile(r"attempt (\d{1,3})")
ANNOTATIONS = (Kind.EXPIRES, Kind.EXPECTS)  # they add to a known task, and leave its times alone
_KINDS = frozenset(map(str, Kind)) - {str(Kind.WORKER)}
_MAX_STEPS = 64  # worker events kept per task; a crash loop has no end


class Stage(Enum):
    """How far a task got. If an id was published several times, the worst stage counts."""

    FINISHED = "finished"
    FAILED = "failed"  # permanently: raised an exception, or was rejected, revoked or expired
    QUEUED = "queued"  # its message is waiting in a queue
    TAKEN = "taken"  # unacknowledged: the broker redelivers it if the worker dies
    RUNNING = "running"  # a live process holds it
    HANDED_OVER = "handed over"  # its message left the queue, but no worker recorded receiving it
    DROPPED = "dropped"  # a worker received it and died before starting it
    BROKEN_OFF = "broken off"  # a worker died while running it
    IGNORED = "ignored"  # it raised Ignore: Celery stores no result and publishes no successor
    UNSENT = "unsent"  # its message, its retry or its replacement was never published

    @property
    def is_lost(self) -> bool:
        return self in (Stage.HANDED_OVER, Stage.DROPPED, Stage.BROKEN_OFF)

    @property
    def is_pending(self) -> bool:
        return self in (Stage.QUEUED, Stage.TAKEN, Stage.RUNNING)


class WorkerEvent(NamedTuple):
    """One event of a task in a worker. The time is in epoch microseconds, on the clock of the process's host."""

    kind: str
    time: int
    process: str
    detail: str


@dataclass(slots=True)
class Task:
    """The journal events of one task id: counts by kind, and details from the latest events."""

    name: str = ""
    queue: str = ""
    request: str = ""
    parent: str = ""
    root: str = ""
    process: str = ""  # last process to handle it, `HOST/PID.BORN-NAMESPACE-TOKEN`
    at: int = 0  # time of the last event, in epoch microseconds on the clock of `host`
    host: str = ""  # host that recorded the last event
    why: str = ""  # failure reason
    ended: int = 0  # when its first run returned, in epoch microseconds
    expires: float = 0.0  # expiry time in epoch seconds; 0: never
    published: int = 0
    received: int = 0
    started: int = 0
    finished: int = 0
    retried: int = 0
    failed: int = 0  # lines: Celery reports one failure up to three times
    rejected: int = 0
    requeued: int = 0
    replaced: int = 0
    revoked: int = 0
    stage: Stage = Stage.HANDED_OVER
    ignored: int = 0
    unsent: int = 0  # publications that raised an exception
    attempts: int = 0  # a bit for each attempt number that has started
    resent: int = 0  # publications by one of its own runs: retries and replacements
    first: int = 0  # the earliest event, in microseconds
    receiver: str = ""  # the worker's main process
    runners: tuple[str, ...] = ()  # processes with a run that has no end yet
    is_open: bool = False  # the last worker event is `received` or `started`
    successors: tuple[Successor, ...] = ()
    steps: tuple[WorkerEvent, ...] = ()  # its first worker events, as evidence of a cause
    has_canvas: bool = False  # its journal records successors; older ones do not
    was_redelivered: bool = False  # by the broker's own flag
    is_broadcast: bool = False  # every worker runs it
    is_shared: bool = False  # its lines name different requests
    is_mixed: bool = False  # its lines name different tasks or parents, as several messages may
    copies: int = 1  # equivalent tasks that it stands for in `Account.sample`, including itself

    def note(self, event: Event, host: str, process: str) -> None:
        """Record one event from a process on a host. Raises ValueError if the event is malformed."""
        kind = event.kind
        time = int(event.time)
        if kind not in _KINDS:
            raise ValueError(kind[:100])
        if kind == "expires":
            self.expires = parse_time(event.detail)
            return
        if kind == "expects":
            if (successor := Successor.parse(event.detail)) not in self.successors:
                self.successors += (successor,)
            return
        if (event.request, event.parent, event.name) != (self.request, self.parent, self.name):  # usually unchanged
            self.is_mixed |= bool(self.name and event.name != self.name)
            self.is_mixed |= bool(self.parent and event.parent not in ("", self.parent))
            self.is_shared |= bool(self.request and event.request and event.request != self.request)
            self.name = self.name or intern(event.name)  # a replacement reuses the id under another name
            self.request = intern(event.request) or self.request
            self.parent = (intern(event.parent) if event.parent != event.task else "") or self.parent
            self.root = intern(event.root) or self.root
        counter = _COUNTERS.get((kind, event.detail), kind)
        if kind in ("published", "unsent"):
            self.queue = intern(event.detail) or self.queue
            self.resent += kind == "published" and self._is_resent(event, process)
        else:
            detail = mask_detail(event) if kind in WITH_ERROR else event.detail
            self._record_worker_event(counter, detail, process)
            if len(self.steps) < _MAX_STEPS:
                self.steps += (WorkerEvent(intern(kind), time, process, detail),)
        setattr(self, counter, getattr(self, counter) + 1)
        if counter in ("finished", "ignored") and not self.ended:
            self.ended = time
        if not 0 < self.first <= time:
            self.first = time
        self.at = time
        self.host = host

    def _is_resent(self, event: Event, process: str) -> bool:
        """Return whether a publication was made by a run of this same id.

        Older journals record that only for replacements. In those, the first publication never counts, because in a
        thread pool its line may follow the start of the run.
        """
        return event.parent == event.task or (not self.has_canvas and self.published > 0 and process in self.runners)

    def _record_worker_event(self, counter: str, detail: str, process: str) -> None:
        """Track which processes received and are running this id."""
        self.process = process
        self.is_open = counter in ("received", "started")
        if counter == "received":
            self.queue = self.queue or intern(detail)  # a worker knows the routing key only
            self.receiver = process
        elif counter == "started":
            self.runners += (process,)
            if attempt := _ATTEMPT.match(detail):
                self.has_canvas = True
                self.attempts = self.attempts | 1 << int(attempt[1])
            self.is_broadcast |= detail.endswith(BROADCAST)
            self.was_redelivered |= detail.endswith(REDELIVERED)
        else:
            if process in self.runners:
                index = self.runners.index(process)
                self.runners = self.runners[:index] + self.runners[index + 1 :]
            # A hard time limit also reports the death of the process, so keep the first failure as the reason.
            if detail and counter in ("failed", "rejected", "revoked", "retried") and not self.failed:
                self.why = detail

    @property
    def failures(self) -> int:
        """The number of failure events: at least one per failed run or message."""
        return self.failed + self.rejected + self.revoked

    @property
    def continued(self) -> int:
        """The number of runs that requested another message with this id: retries and replacements."""
        return max(self.resent, self.retried + self.replaced, self.attempts.bit_count() - 1)

    @property
    def publications(self) -> int:
        """The number of independent messages with this id. Each needs its own final event."""
        return max(1, (self.received if self.is_broadcast else self.published) - self.continued)

    @property
    def repeated(self) -> bool:
        """Whether it ran again without a retry, replacement or requeue."""
        is_forked = self.has_canvas and self.finished > 1  # a run that retries or is replaced does not finish
        is_forked &= self.started > 1  # a worker that skips a redelivery may record an end before the run does
        return (is_forked or self.started > 1 + self.continued + self.requeued) and not self.is_broadcast

    @property
    def was_retried_twice(self) -> bool:
        """Whether one run published several retries, as when `except Exception` catches the task's own `Retry`."""
        runs = self.retried + self.replaced + self.failed + len(self.runners)  # every run that may have published one
        return self.has_canvas and self.resent > min(runs, self.started - self.finished) and self.retried > 0

    @property
    def is_redelivery(self) -> bool:
        """Whether the broker delivered one of its messages again, although no run had requeued it."""
        expected = self.publications + self.continued + self.requeued
        return self.received > expected and (self.was_redelivered or self.published > self.resent)

    @property
    def was_killed_after_result(self) -> bool:
        """Whether a worker recorded its end, because the process that ran it died after storing the result."""
        runners = {step.process for step in self.steps if step.kind == Kind.STARTED}
        finishers = {step.process for step in self.steps if step.kind == Kind.FINISHED}
        return bool(runners and finishers - runners)

    @property
    def error_type(self) -> str:
        return self.why.partition(":")[0]

    @property
    def is_looping(self) -> bool:
        """Whether it has started several times without finishing or failing for good."""
        return self.started > 1 and not self.finished and self.stage is not Stage.FAILED

    @property
    def is_unseen(self) -> bool:
        """Whether no journal has a worker event for it."""
        return not self.process


def mask_detail(event: Event) -> str:
    """Return the error of an event. Earlier agents recorded the values in its message."""
    return mask(event.detail if event.process.endswith(MASKS_VALUES) else mask_stored_error(event.detail))


def parse_time(text: str) -> float:
    """Convert Celery's ISO 8601 time, by default in UTC, to epoch seconds. Raises ValueError."""
    time = datetime.fromisoformat(text)
    return (time if time.tzinfo else time.replace(tzinfo=UTC)).timestamp()


def determine_stage(
    task_id: str, task: Task, held: Mapping[str, Stage], went_on: Container[str], lives: Callable[[Task], bool]
) -> Stage:
    """Return the stage of a task.

    `held` maps the ids in the broker to their stages. `went_on` contains the tasks whose successors prove that they
    returned. `lives` returns whether a task's last process is still alive.
    """
    returned = task.finished + task.ignored
    failures = task.failures
    broker_stage = held.get(task_id)
    if returned >= task.publications:
        return _find_pending_copy(task, broker_stage, lives) or (Stage.FINISHED if task.finished else Stage.IGNORED)
    if broker_stage:
        return broker_stage
    if task.is_open and lives(task):
        return Stage.RUNNING
    if returned + failures >= task.publications:
        return Stage.FAILED
    return _determine_unfinished_stage(task, lives, has_successors=task_id in went_on and not (returned or failures))


def _determine_unfinished_stage(task: Task, is_process_alive: Callable[[Task], bool], *, has_successors: bool) -> Stage:
    """Return the stage of a task with a message that has no final event and is not in the broker."""
    is_coming_back = task.retried + task.requeued
    ended = task.continued + task.requeued + task.finished + task.ignored + task.failures
    if task.started > ended or task.received > task.started + task.revoked:  # a process had it
        lost_stage = Stage.BROKEN_OFF if task.started > ended else Stage.DROPPED
        return Stage.RUNNING if is_process_alive(task) else Stage.FINISHED if has_successors else lost_stage
    if has_successors and task.started and not is_coming_back:
        return Stage.FINISHED
    never_published = task.unsent and not task.published and task.is_unseen
    never_resent = bool(task.has_canvas or task.replaced) and task.continued > task.resent
    never_resent &= task.published <= task.continued
    return Stage.UNSENT if never_published or never_resent else Stage.HANDED_OVER


def _find_pending_copy(
    task: Task, broker_stage: Stage | None, is_process_alive: Callable[[Task], bool]
) -> Stage | None:
    """Return the stage of another delivery of a task that has already returned, if one is pending.

    A message that is merely unacknowledged does not count: the acknowledgement follows the end of the run.
    """
    if broker_stage is Stage.QUEUED or (broker_stage and task.received > task.started + task.revoked):
        return broker_stage
    if task.is_open and task.runners and is_process_alive(task):
        return Stage.RUNNING
    # With `at=0`, only a process that is known to be alive counts, and none of another host.
    return (
        Stage.RUNNING if any(is_process_alive(replace(task, process=runner, at=0)) for runner in task.runners) else None
    )


def find_request(task_id: str, tasks: Mapping[str, Task]) -> str:
    """Return a task's request id. A task without the request header inherits it from its publisher."""
    if (task := tasks.get(task_id)) and task.request:
        return task.request
    visited = set[str]()
    while (task := tasks.get(task_id)) and task_id not in visited:
        if task.request:
            return task.request
        visited.add(task_id)
        task_id = task.parent or task.root or task_id
    return task_id
