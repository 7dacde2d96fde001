"""All that a trial observed, as plain data. The judge reads nothing else, so a stored trial can be judged again.

These fields are a stored format: a new one needs a default, and any other change a new `stored_proof.VERSION`.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from heapq import merge
from itertools import pairwise
from typing import Annotated, Self

from pydantic import PlainSerializer, PlainValidator

from celery_accounting.effects import record
from celery_accounting.effects.record import Effect, Operation
from celery_accounting.event import Event, Kind
from celery_accounting.faults import MAX_ATTEMPTS, MAX_HURRIED, Fault, FaultEvent, FaultEventKind
from celery_proof.proof.model.harm import HarmKind
from celery_proof.proof.model.points import BASELINE, CrashPoint
from celery_proof.proof.model.recording import list_row_changes, mask_ignored
from celery_proof.proof.model.row import ExpiredKey, LostRetry, NextTick, SecondRun, find_lost_retry
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.deploy import Deploy
from experimento.causes.findings import Finding
from experimento.causes.trials import Victim
from experimento.journal.workers import Worker

# An operation is stored as its line in the agent's file.
_StoredOperation = Annotated[
    Operation,
    PlainValidator(lambda line: record.parse(str(line).encode())),
    PlainSerializer(lambda operation: record.compose(operation).decode().rstrip()),
]
_BRANCH_OUTCOMES = {Outcome.LOST: HarmKind.LOST, Outcome.FAILED: HarmKind.FAILED}


@dataclass(frozen=True, slots=True)
class Crash:
    """What the suite did to one task, and what it saw then."""

    point: CrashPoint
    task: str = ""  # the task's id; empty without a crash
    worker: Worker | None = None
    time: int = 0  # when its process was gone, in epoch microseconds
    has_begun: bool = False  # the task's body had begun
    has_returned: bool = False  # the task's body had returned
    is_dropped: bool = False  # the worker outlived its pool process, and did not requeue the message
    held: float = 0.0  # the visibility timeout that the suite cut short, in seconds
    is_stranded: bool = False  # no running worker would have returned the message after that
    deploy: Deploy | None = None
    returned: Sequence[str] = ()  # the ids of the tasks that the suite requeued to skip their hold

    @property
    def was_cut(self) -> bool:
        """Whether the task's process was killed, and did not shut down by itself."""
        if self.deploy is not None:
            return self.deploy.was_killed
        return self.point.trial.spec.is_kill

    def has_interrupted(self, receipt: Event) -> bool:
        """Return whether this crash cut off the delivery that began with a RECEIVED event."""
        if self.worker is None or receipt.process != self.worker.process:
            return False
        if int(receipt.time) >= self.time:
            return False
        if self.point.trial.spec.victim is Victim.TASK:
            return self.was_cut and receipt.task == self.task
        return True  # the whole worker was ended


NO_CRASH = Crash(BASELINE)


@dataclass(frozen=True, slots=True)
class Branch:
    """One of the tasks that a request publishes independently, with its descendants."""

    tasks: Mapping[str, str]  # task id → task name
    ending: Ending  # judged from the journals, without the witnesses
    findings: Sequence[Finding] = ()

    @property
    def harm(self) -> HarmKind | None:
        """LOST, FAILED or UNDECIDED; None if the branch did its work."""
        if self.ending.fate.is_done:
            return None
        return _BRANCH_OUTCOMES.get(self.ending.fate, HarmKind.UNDECIDED)

    @property
    def deciding_task(self) -> str:
        """The name of the task that decided its ending, or else of its first task."""
        first_name = next(iter(self.tasks.values()), "?")
        return self.tasks.get(self.ending.task) or first_name


@dataclass(frozen=True)
class RequestState:
    """What the journals and the witnesses say of a request. `ending` and `findings` describe the crashed branch."""

    events: Sequence[Event]
    ending: Ending
    findings: Sequence[Finding] = ()  # the causes that the account found
    effects: int | None = None  # what the witnesses found: 1 as expected, 2 doubled; None without a witness
    is_counted_by_witness: bool = False  # a witness would show a second effect
    has_backend: bool = False  # a result backend is among the witnesses
    task_state: TaskState | None = None  # the crashed task's state in that backend
    others: Sequence[Branch] = ()  # the branches that were not crashed
    is_sibling: bool = False  # the crashed task does not carry the request's id, so its ending ignores the witnesses

    def add_branches(self, crash: Crash, branches: Sequence[Branch]) -> RequestState:
        """Return this evidence with the ending of the crashed branch, and the remaining branches as `others`.

        `self` describes the first branch, which carries the request's id.
        """
        main = branches[0]
        crashed = next((branch for branch in branches if crash.task and crash.task in branch.tasks), main)
        others = [branch for branch in branches if branch is not crashed]
        combined = replace(self, others=others)
        if crashed is not main:
            combined = replace(combined, has_backend=False, is_sibling=True)  # no client waits for its result
            is_harm_seen_only_by_witnesses = not (crashed.harm or main.harm or self.ending.fate.is_done)
            if not is_harm_seen_only_by_witnesses:
                combined = replace(combined, ending=crashed.ending, findings=crashed.findings)
        # If another branch was lost or failed, that explains why the witnesses miss an effect.
        is_other_gone = any(branch.harm in (HarmKind.LOST, HarmKind.FAILED) for branch in others)
        if is_other_gone and combined.ending.cause is Reason.NO_EFFECT:
            return replace(combined, ending=crashed.ending, findings=crashed.findings, effects=None)
        return combined


@dataclass(frozen=True, slots=True)
class Observation:
    """What all the application's processes recorded during one request, whoever they worked for."""

    operations: Sequence[_StoredOperation]
    events: Sequence[Event] = ()  # of the tasks that are new since the request was sent
    own_tasks: Mapping[str, str] = field(default_factory=dict)  # the names, by id, of those linked to the request
    has_id: bool = True  # the client got a response with the request's id
    operations_before_response: int = 0
    operations_before_fault: int | None = None  # None without a fault
    failed_runs: frozenset[str] = frozenset()  # the runs in which an error was injected
    marked_tasks: frozenset[str] = frozenset()  # the ids of the tasks of a view that was made to fail
    later_tasks: frozenset[str] = frozenset()  # the ids of the tasks of the proof's later requests
    excluded_names: frozenset[str] = frozenset()  # the tasks that the proof does not wait for, such as a reminder
    beats: frozenset[str] = frozenset()  # the ids of the beat processes
    includes_relayed: bool = False  # a new task that is named like one of the request's may be a relay's, for it
    reads: Sequence[_StoredOperation] = ()  # the calls that changed nothing, and can fail
    queries: Sequence[_StoredOperation] = ()  # those before which an overlap may hold a run
    next_ticks: int = 0  # how many ticks followed the fault, and count as part of the request
    after_worker_lost: Sequence[_StoredOperation] = ()  # what handlers did when a pool process died; never compared
    earlier_rows: frozenset[str] = frozenset()  # those of its rows that earlier trials had left unfinished
    reading_tasks: frozenset[str] = frozenset()  # the ids of those that read a file, a table or a key
    sites_before_lookups: frozenset[str] = frozenset()  # of the writes that a task made before it looked for any data

    @property
    def calls(self) -> list[Operation]:
        """The operations and the reads, in order."""
        return list(merge(self.operations, self.reads, key=lambda operation: operation.time))

    @property
    def is_marked(self) -> bool:
        """Whether its web request was made to fail."""
        return any(operation.is_marked for operation in (*self.operations, *self.reads))

    def list_tick_effects(self) -> list[Effect]:
        """Return the effects of its own tasks, and those of a worker's `apply_async`, which has a name and no task."""
        ended = [operation for operation in self.operations if operation.has_ended]
        own = [record for record in ended if record.task in self.own_tasks or (record.name and not record.task)]
        return [effect for operation in own for effect in operation.effects]

    def count_found_rows(self, *, without: Collection[str] = ()) -> Counter[str]:
        """Count, by table, the rows that its tasks changed and did not add."""
        changes = list_row_changes(self.list_tick_effects())
        left_out = {change.row for change in changes if change.before is None}.union(without)
        tables = {change.row: change.table for change in changes if change.row not in left_out}
        return Counter(tables.values())

    def follows_fault(self, position: int) -> bool:
        """Return whether the operation at a position came after the fault."""
        return self.operations_before_fault is not None and position >= self.operations_before_fault

    def count_runs(self, tasks: Collection[str]) -> Counter[str]:
        """Count, by name, the runs of the tasks with these ids."""
        return Counter(event.name for event in self.events if event.kind == Kind.STARTED and event.task in tasks)

    def count_started(self, tasks: Mapping[str, str]) -> Counter[str]:
        """Count, by name, those of the tasks that have started."""
        started = {event.task for event in self.events if event.kind == Kind.STARTED}
        return Counter(name for task, name in tasks.items() if task in started)

    def ignore(self, entries: Collection[str]) -> Self:
        """Return what would have been observed with these entries in `ignore_effects`."""
        return replace(self, operations=[mask_ignored(operation, entries) for operation in self.operations])


@dataclass(frozen=True, slots=True)
class Overlap:
    """How the two runs of an overlap were made, and what they are compared with."""

    sequence: Observation  # another request, whose second run began after the first run, or the view, had ended
    second_run: SecondRun
    operations_before_release: int = 0
    limit: str = ""  # names the expiry or the timeout that the hold may have reached
    guard: str = ""  # the lines before which the first run waited, while the second went past it and was held
    foreign_release: str = ""  # the line at which the second run deleted the first one's lock. A third run followed
    one_run: Observation | None = None  # `sequence` before its second run, if the baselines have two runs already

    def ignore(self, entries: Collection[str]) -> Self:
        one_run = self.one_run and self.one_run.ignore(entries)
        return replace(self, sequence=self.sequence.ignore(entries), one_run=one_run)


@dataclass(frozen=True, slots=True)
class Evidence:
    """One trial: a request, its fault, and what followed."""

    crash: Crash  # for an injected error, only its point
    request: str = ""  # its id; empty if it got no response
    state: RequestState | None = None  # None after an error, or a crash of the web server
    observation: Observation | None = None  # None if the workers record no effects
    why: str = ""  # why no request got to the fault
    has_ended: bool = True  # all its tasks ended
    is_looping: bool = False  # its tasks kept being published or delivered again until the proof stopped waiting
    is_unanswered: bool = False  # the web server died before it answered
    tolerated_hold: float = 0.0  # seconds for which a message may be held without harm
    sent_at: float = 0.0  # in epoch seconds
    seconds: float = 0.0
    expired_keys: Sequence[ExpiredKey] = ()
    kept_keys: Sequence[ExpiredKey] = ()  # those that should have expired too, and that it was not safe to remove

    # Only after an injected error.
    fault_log: Sequence[FaultEvent] = ()
    failure: str = ""  # the task's final exception, or the status of the view's error; empty after a success

    overlap: Overlap | None = None
    stands_in_for: CrashPoint | None = None  # this is a copy of a harmless trial, for a point that was skipped

    # Further observations, which only some trials need.
    rerun: Observation | None = None  # after the task ran once more, to see whether it was stuck
    rerun_at: float = 0.0
    later_failure: str = ""  # how the requests after this one went wrong, without any fault
    was_cured_by_restart: bool = False  # they ended well again once the proof had restarted the processes
    awaited_later_request: bool = False  # it lacked effects until the next request was sent
    file_paths: Mapping[str, str] = field(default_factory=dict)  # where each site's stray file was found
    next_tick: NextTick | None = None  # `observation` includes it

    @property
    def point(self) -> CrashPoint:
        return self.crash.point

    @property
    def was_retried_by_tick(self) -> bool:
        """Whether the fault hit a periodic task itself, and not one that it published."""
        return self.next_tick is not None and self.next_tick.task == self.point.task

    def ignore(self, entries: Collection[str]) -> Self:
        """Return the trial as it would have been observed with these entries in `ignore_effects`."""
        observation = self.observation and self.observation.ignore(entries)
        overlap = self.overlap and self.overlap.ignore(entries)
        return replace(self, observation=observation, overlap=overlap, rerun=self.rerun and self.rerun.ignore(entries))

    def count_in_log(self, kind: FaultEventKind) -> int:
        return sum(event.kind is kind for event in self.fault_log)

    @property
    def failed_attempts(self) -> int:
        return self.count_in_log(FaultEventKind.INJECTED)

    @property
    def is_single_error(self) -> bool:
        """Whether only one call failed. A library's instant retries are one error, if its server was down."""
        attempts = [event for event in self.fault_log if event.kind is FaultEventKind.INJECTED]
        errors = {event.detail or (event.process, event.number) for event in attempts}
        is_outage = self.point.fault in (Fault.REFUSED, Fault.UNAVAILABLE)
        return len(attempts) == 1 or (is_outage and len(errors) == 1)

    def find_in_log(self, kind: FaultEventKind) -> str:
        """Return the detail of the last event of a kind, or ""."""
        return next((event.detail for event in reversed(self.fault_log) if event.kind is kind), "")

    @property
    def is_blamed_for_later_failure(self) -> bool:
        """Whether later requests failed, and not because the proof had to leave a tick's lock in their way."""
        return bool(self.later_failure) and not (self.kept_keys and self.next_tick and self.next_tick.locks)

    @property
    def skipped_wait(self) -> float:
        """The seconds by which its retries were brought forward."""
        return sum(event.seconds for event in self.fault_log)

    @property
    def is_endless(self) -> bool:
        """Whether it was still retrying when the proof stopped failing it, or stopped hurrying it."""
        has_outlasted_fault = self.failed_attempts >= MAX_ATTEMPTS and self.count_in_log(FaultEventKind.PASSED) > 0
        return not self.failure and (has_outlasted_fault or self.count_in_log(FaultEventKind.HURRIED) >= MAX_HURRIED)

    @property
    def failed_handler(self) -> str:
        """The `file:line` at which the code that handled the error raised another, or ""."""
        return self.find_in_log(FaultEventKind.HANDLER_FAILED)

    @property
    def handler_exception(self) -> str:
        """The name of the last failed handler's exception; "" if that is the task's own final exception."""
        for exception, event in reversed(list(pairwise(self.fault_log))):
            if event.kind is FaultEventKind.HANDLER_FAILED:
                return exception.detail if exception.kind is FaultEventKind.CALLBACK_RAISED else ""
        return ""

    @property
    def lost_retry(self) -> LostRetry | None:
        """Why the retry after a single error never ran, if the code asked for one."""
        return find_lost_retry(self.failure, self.failed_handler, self.skipped_wait) if self.is_single_error else None
