"""Decide the outcome of one crash.

The account of a request has to guess how far a dead run got. The proof knows that, and corrects the account.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from celery_accounting.event import BROADCAST, Event, Kind, Role
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.deploy import Deploy
from experimento.causes.findings import Finding
from experimento.causes.trials import Victim
from experimento.journal.deliveries import Deliveries
from experimento.journal.tasks import Stage
from experimento.journal.workers import Worker
from experimento.proof.model.points import (
    BASELINE,
    CrashOutcome,
    CrashPoint,
    Deviation,
    EffectDifference,
    choose_worst,
)
from experimento.proof.model.steps import CrashStep

_BRANCH_OUTCOMES = {Outcome.LOST: CrashOutcome.LOST, Outcome.FAILED: CrashOutcome.FAILED}
_UNFINISHED = (CrashOutcome.LOST, CrashOutcome.FAILED, CrashOutcome.UNKNOWN)  # each explains a missing effect


class TaskRun(NamedTuple):
    """One attempt of a task."""

    task: str  # the task's id
    name: str
    attempt: int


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
    def harm(self) -> CrashOutcome | None:
        """LOST, FAILED or UNKNOWN; None if the branch did its work."""
        if self.ending.fate.is_done:
            return None
        return _BRANCH_OUTCOMES.get(self.ending.fate, CrashOutcome.UNKNOWN)

    @property
    def deciding_task(self) -> str:
        """The name of the task that decided its ending, or else of its first task."""
        first_name = next(iter(self.tasks.values()), "?")
        return self.tasks.get(self.ending.task) or first_name


@dataclass(frozen=True, slots=True)
class Aftermath:
    """The evidence about a request that has come to rest. `ending` and `findings` describe the crashed branch."""

    events: Sequence[Event]
    ending: Ending
    findings: Sequence[Finding] = ()  # the causes that the account found
    effects: int | None = None  # what the witnesses found: 1 as expected, 2 doubled; None without a witness
    is_counted_by_witness: bool = False  # a witness would show a second effect
    has_backend: bool = False  # a result backend is among the witnesses
    state: TaskState | None = None  # the crashed task's state in that backend
    others: Sequence[Branch] = ()  # the branches that were not crashed
    is_sibling: bool = False  # the crashed task does not carry the request's id, so its ending ignores the witnesses
    differences: Sequence[EffectDifference] | None = None  # None if the agent's recordings were not compared
    taken_over: Collection[str] = ()  # the names of the tasks whose work other tasks did, or may have done

    def list_differences(self, *deviations: Deviation) -> list[EffectDifference]:
        return [difference for difference in self.differences or () if difference.deviation in deviations]

    @property
    def doubts(self) -> list[EffectDifference]:
        """The differences that the agent cannot judge, and that no witness settles by counting."""
        doubts = [difference for difference in self.differences or () if not difference.deviation.is_harm]
        if self.is_counted_by_witness:
            return [doubt for doubt in doubts if doubt.is_uncountable]
        return doubts

    @property
    def has_all_effects(self) -> bool:
        """Whether the agent saw every effect of the request without a crash."""
        return self.differences is not None and not self.list_differences(Deviation.MISSING, Deviation.UNSEEN)

    @property
    def is_decided(self) -> bool:
        """Whether a second effect would have been seen, by the agent or by a witness."""
        return (self.is_counted_by_witness or self.differences is not None) and not self.doubts

    def add_branches(self, crash: Crash, branches: Sequence[Branch]) -> "Aftermath":
        """Return this evidence with the ending of the crashed branch, and the remaining branches as `others`.

        `self` describes the first branch, which carries the request's id.
        """
        main = branches[0]
        crashed = next((branch for branch in branches if crash.task and crash.task in branch.tasks), main)
        others = [branch for branch in branches if branch is not crashed]
        aftermath = replace(self, others=others)
        if crashed is not main:
            aftermath = replace(aftermath, has_backend=False, is_sibling=True)  # no client waits for its result
            is_harm_seen_only_by_witnesses = not (crashed.harm or main.harm or self.ending.fate.is_done)
            if not is_harm_seen_only_by_witnesses:
                aftermath = replace(aftermath, ending=crashed.ending, findings=crashed.findings)
        # If another branch was lost or failed, that explains why the witnesses miss an effect.
        is_other_gone = any(branch.harm in (CrashOutcome.LOST, CrashOutcome.FAILED) for branch in others)
        if is_other_gone and aftermath.ending.cause is Reason.NO_EFFECT:
            return replace(aftermath, ending=crashed.ending, findings=crashed.findings, effects=None)
        return aftermath


def judge_request(branch_outcome: CrashOutcome, aftermath: Aftermath) -> CrashOutcome:
    """Return a request's worst outcome, among its crashed branch, its other branches and its recorded effects."""
    outcomes = {branch.harm for branch in aftermath.others if branch.harm}
    outcomes.add(branch_outcome)
    if aftermath.list_differences(Deviation.MISSING) and outcomes.isdisjoint(_UNFINISHED):
        outcomes.add(CrashOutcome.LOST)
    if aftermath.list_differences(Deviation.REPEATED):
        outcomes.add(CrashOutcome.EFFECT_TWICE)
    if aftermath.doubts and CrashOutcome.RAN_TWICE not in outcomes:  # with doubts, that is already undecided
        outcomes.add(CrashOutcome.UNKNOWN)
    if CrashOutcome.UNKNOWN in outcomes:
        outcomes.discard(CrashOutcome.RAN_TWICE)
    return choose_worst(outcomes)


def has_ended_well(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether Celery did its part, so that only the application's code can explain a missing effect."""
    if any(branch.harm for branch in aftermath.others):
        return False
    return judge_crash(crash, aftermath) not in _UNFINISHED


def judge_other_tasks(crash: Crash, aftermath: Aftermath) -> dict[str, CrashOutcome]:
    """Return what a crash did to the tasks of the other branches, by name. Unaffected tasks are left out."""
    repeated = {run.task for run in list_repeated_runs(crash, aftermath.events)}
    names = {task: name for branch in aftermath.others for task, name in branch.tasks.items()}
    outcomes = {name: CrashOutcome.HELD for task, name in names.items() if task in crash.returned}
    outcomes |= {name: CrashOutcome.RAN_TWICE for task, name in names.items() if task in repeated}
    outcomes |= {branch.deciding_task: branch.harm for branch in aftermath.others if branch.harm}
    return outcomes


def judge_crash(crash: Crash, aftermath: Aftermath) -> CrashOutcome:
    """Return what became of the crashed branch, according to the journals and the witnesses."""
    if not _was_replaced(crash, aftermath):
        if _has_failed(crash, aftermath):
            return CrashOutcome.FAILED
        is_open = aftermath.ending.fate in (Outcome.UNDER_WAY, Outcome.INCOMPLETE)
        if is_open and not _lacks_only_crashed_end(crash, aftermath):
            return CrashOutcome.UNKNOWN
        if _is_lost(crash, aftermath):
            return CrashOutcome.LOST
    if (aftermath.effects or 0) > 1:
        return CrashOutcome.EFFECT_TWICE
    repeats_without_crash = not crash.task and aftermath.ending.fate is Outcome.EFFECT_TWICE
    if repeats_without_crash or list_repeated_runs(crash, aftermath.events):
        return CrashOutcome.RAN_TWICE
    return CrashOutcome.HELD if crash.held else CrashOutcome.ONCE


def _was_replaced(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether the crashed task never ran again, but other tasks left none of its work undone."""
    if not (crash.point.task in aftermath.taken_over and _is_abandoned(crash, aftermath.events)):
        return False
    is_incomplete = aftermath.effects == 0 or aftermath.list_differences(Deviation.MISSING)
    return not (is_incomplete or _is_result_awaited(crash, aftermath))


def _has_failed(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether a failure was recorded, or the worker gave the task up when its pool process died."""
    if aftermath.ending.fate is Outcome.FAILED or aftermath.state is TaskState.FAILED:
        return True
    was_given_up = crash.is_dropped and _is_abandoned(crash, aftermath.events)
    return was_given_up and not _counts_as_success(crash, aftermath.events)


def _is_lost(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether the crashed run left work undone for good, or the account found a loss that nothing repaired."""
    if _is_abandoned(crash, aftermath.events) and not _did_its_work(crash, aftermath):
        return True
    if aftermath.ending.fate is not Outcome.LOST or _lacks_only_crashed_end(crash, aftermath):
        return False
    # A second run may have published the lost task again.
    ran_twice = bool(list_repeated_runs(crash, aftermath.events))
    has_effects = aftermath.has_all_effects if aftermath.effects is None else aftermath.effects > 0
    return not (ran_twice and has_effects)


def _is_abandoned(crash: Crash, events: Sequence[Event]) -> bool:
    """Return whether the crashed task neither finished nor started again."""
    if not crash.task or _select_task_events(crash, events, Kind.FINISHED):
        return False
    return not was_restarted(crash, events)


def was_restarted(crash: Crash, events: Sequence[Event]) -> bool:
    starts = _select_task_events(crash, events, Kind.STARTED)
    return any(int(start.time) > crash.time for start in starts)


def _lacks_only_crashed_end(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether the account's only complaint is that the crashed run never ended. The step then decides."""
    ending = aftermath.ending
    is_about_crashed_run = ending.task == crash.task and ending.cause in (Stage.BROKEN_OFF, Stage.RUNNING)
    return is_about_crashed_run and _is_abandoned(crash, aftermath.events)


def _counts_as_success(crash: Crash, events: Sequence[Event]) -> bool:
    """Return whether the worker found the result of a killed pool process, and so recorded no failure.

    That happens to a chord's member, which stores its result before it publishes the chord's body.
    """
    if not crash.is_dropped or _select_task_events(crash, events, Kind.FAILED):
        return False
    successors = _select_task_events(crash, events, Kind.EXPECTS)
    is_chord_member = any(event.detail.startswith(Role.CHORD) for event in successors)
    return is_chord_member and crash.point.step.follows_publication and crash.has_returned


def _did_its_work(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether a run that never ended had nothing left to do."""
    if not crash.has_returned:
        return _was_body_done(crash, aftermath)
    if aftermath.effects is None and _is_result_awaited(crash, aftermath):
        return aftermath.state is TaskState.SUCCEEDED
    if _is_accounted_done(crash, aftermath):
        return True
    if _select_task_events(crash, aftermath.events, Kind.EXPECTS):
        return False  # its canvas had a next step
    if aftermath.effects is None:
        return True  # its body returned, and there is no witness to object
    return aftermath.is_sibling and aftermath.effects > 0  # a sibling's account ignores the witnesses


def _was_body_done(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether the effects show that a body, although it never returned, had nothing more to do."""
    step = crash.point.step
    if aftermath.effects is not None:  # the witnesses decide
        return step.follows_publication and aftermath.effects > 0 and _is_accounted_done(crash, aftermath)
    is_inside_body = step.follows_publication or step is CrashStep.EFFECT
    return is_inside_body and aftermath.has_all_effects and not _is_result_awaited(crash, aftermath)


def _is_accounted_done(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether the account calls the branch done, or Celery does and no witness objects."""
    if aftermath.ending.fate.is_done:
        return True
    return _counts_as_success(crash, aftermath.events) and aftermath.effects != 0


def _is_result_awaited(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether the client waits for the crashed task's result: its id is the request's, in a result backend."""
    has_request_id = any(event.task == event.request == crash.task for event in aftermath.events)
    return aftermath.has_backend and has_request_id


def list_repeated_runs(crash: Crash, events: Sequence[Event]) -> list[TaskRun]:
    """Return the runs whose body began twice. A retry that the task asked for is no repeat."""
    start_counts = Counter(
        TaskRun(delivery.task, delivery.name, delivery.attempt)
        for delivery in Deliveries(events)
        if delivery.start and not delivery.is_poll and not delivery.start.detail.endswith(BROADCAST)
    )
    crashed_run = TaskRun(crash.task, crash.point.task, crash.point.attempt)
    if crash.point.step.is_in_pool and not crash.has_begun:
        start_counts[crashed_run] -= 1  # the journal has its start, but its body never began

    # With `retry_on_worker_lost`, the worker publishes the next attempt, which repeats the crashed one.
    next_run = crashed_run._replace(attempt=crashed_run.attempt + 1)
    publications = _select_task_events(crash, events, Kind.PUBLISHED)
    has_retried_itself = any(event.parent == crash.task for event in publications)
    if crash.has_begun and next_run in start_counts and not has_retried_itself:
        start_counts[crashed_run] += 1
    return [run for run, count in start_counts.items() if count > 1]


def _select_task_events(crash: Crash, events: Sequence[Event], kind: Kind) -> list[Event]:
    """Return the crashed task's events of one kind."""
    return [event for event in events if event.task == crash.task and event.kind == kind]
