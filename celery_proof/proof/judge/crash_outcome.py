"""Decide the outcome of one crash.

The account of a request has to guess how far a dead run got. The proof knows that, and corrects the account.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from celery_accounting.event import BROADCAST, Event, Kind, Role
from celery_proof.proof.model.evidence import Crash, RequestState
from celery_proof.proof.model.harm import HarmKind
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import Deviation, EffectDifference
from celery_proof.proof.model.steps import CrashStep
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Outcome
from experimento.journal.deliveries import Deliveries, is_expiry
from experimento.journal.tasks import Stage

_UNFINISHED = (HarmKind.LOST, HarmKind.FAILED, HarmKind.UNDECIDED)  # each explains a missing effect


class TaskRun(NamedTuple):
    """One attempt of a task."""

    task: str  # the task's id
    name: str
    attempt: int


@dataclass(frozen=True)
class ComparedState(RequestState):
    """A request's state, and how its effects differ from the usual ones."""

    differences: Sequence[EffectDifference] | None = None  # None if the agent's recordings were not compared
    taken_over: Collection[str] = ()  # the names of the tasks whose work other tasks did, or may have done
    do_effects_decide: bool = False  # rather than what Celery did with the task
    repeat_mechanisms: Mapping[EffectDifference, Mechanism | None] = field(default_factory=dict)  # of its repeats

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


def judge_request(branch_outcome: HarmKind, state: ComparedState) -> HarmKind:
    """Return a request's worst outcome, among its crashed branch, its other branches and its recorded effects."""
    outcomes = {branch.harm for branch in state.others if branch.harm}
    outcomes.add(branch_outcome)
    if state.list_differences(Deviation.MISSING) and outcomes.isdisjoint(_UNFINISHED):
        outcomes.add(HarmKind.LOST)
    if state.list_differences(Deviation.REPEATED):
        outcomes.add(HarmKind.REPEATED)
    if state.doubts and HarmKind.RAN_TWICE not in outcomes:  # with doubts, that is already undecided
        outcomes.add(HarmKind.UNDECIDED)
    if HarmKind.UNDECIDED in outcomes:
        outcomes.discard(HarmKind.RAN_TWICE)
    return min(outcomes, key=list(HarmKind).index)


def has_ended_well(crash: Crash, state: ComparedState) -> bool:
    """Return whether Celery did its part, so that only the application's code can explain a missing effect."""
    if any(branch.harm for branch in state.others):
        return False
    return judge_branch(crash, state) not in _UNFINISHED


def judge_other_tasks(crash: Crash, state: ComparedState) -> dict[str, HarmKind]:
    """Return what a crash did to the tasks of the other branches, by name. Unaffected tasks are left out."""
    repeated = {run.task for run in list_repeated_runs(crash, state.events)}
    names = {task: name for branch in state.others for task, name in branch.tasks.items()}
    outcomes = {name: HarmKind.DELAYED for task, name in names.items() if task in crash.returned}
    outcomes |= {name: HarmKind.RAN_TWICE for task, name in names.items() if task in repeated}
    outcomes |= {branch.deciding_task: branch.harm for branch in state.others if branch.harm}
    return outcomes


def judge_branch(crash: Crash, state: ComparedState) -> HarmKind:
    """Return what became of the crashed branch, according to the journals and the witnesses."""
    if not _was_replaced(crash, state):
        if _has_failed(crash, state):
            return HarmKind.LOST if has_expired_in_hold(crash, state) else HarmKind.FAILED
        is_open = state.ending.fate in (Outcome.UNDER_WAY, Outcome.INCOMPLETE)
        if is_open and not _lacks_only_crashed_end(crash, state):
            return HarmKind.UNDECIDED
        if _is_lost(crash, state):
            return HarmKind.LOST
    if (state.effects or 0) > 1:
        return HarmKind.REPEATED
    repeats_without_crash = not crash.task and state.ending.fate is Outcome.EFFECT_TWICE
    if repeats_without_crash or list_repeated_runs(crash, state.events):
        return HarmKind.RAN_TWICE
    return HarmKind.DELAYED if crash.held else HarmKind.NONE


def has_expired_in_hold(crash: Crash, state: RequestState) -> bool:
    """Return whether a branch ended with a message that came back too late: `expires=120`, and a hold of 300 s."""
    task = state.ending.task
    return task in crash.returned and any(event.task == task and is_expiry(event) for event in state.events)


def _was_replaced(crash: Crash, state: ComparedState) -> bool:
    """Return whether the crashed task never ran again, but other tasks left none of its work undone."""
    if state.do_effects_decide:
        return True
    if not (crash.point.task in state.taken_over and _is_abandoned(crash, state.events)):
        return False
    is_incomplete = state.effects == 0 or state.list_differences(Deviation.MISSING)
    return not (is_incomplete or _is_result_awaited(crash, state))


def _has_failed(crash: Crash, state: ComparedState) -> bool:
    """Return whether a failure was recorded, or the worker gave the task up when its pool process died."""
    if state.ending.fate is Outcome.FAILED or state.task_state is TaskState.FAILED:
        return True
    was_given_up = crash.is_dropped and _is_abandoned(crash, state.events)
    return was_given_up and not _counts_as_success(crash, state.events)


def _is_lost(crash: Crash, state: ComparedState) -> bool:
    """Return whether the crashed run left work undone for good, or the account found a loss that nothing repaired."""
    if _is_abandoned(crash, state.events) and not _did_its_work(crash, state):
        return True
    if state.ending.fate is not Outcome.LOST or _lacks_only_crashed_end(crash, state):
        return False
    # A second run may have published the lost task again.
    ran_twice = bool(list_repeated_runs(crash, state.events))
    has_effects = state.has_all_effects if state.effects is None else state.effects > 0
    return not (ran_twice and has_effects)


def _is_abandoned(crash: Crash, events: Sequence[Event]) -> bool:
    """Return whether the crashed task neither finished nor started again."""
    if not crash.task or _select_task_events(crash, events, Kind.FINISHED):
        return False
    return not was_restarted(crash, events)


def was_restarted(crash: Crash, events: Sequence[Event]) -> bool:
    starts = _select_task_events(crash, events, Kind.STARTED)
    return any(int(start.time) > crash.time for start in starts)


def _lacks_only_crashed_end(crash: Crash, state: ComparedState) -> bool:
    """Return whether the account's only complaint is that the crashed run never ended. The step then decides."""
    ending = state.ending
    is_about_crashed_run = ending.task == crash.task and ending.cause in (Stage.BROKEN_OFF, Stage.RUNNING)
    return is_about_crashed_run and _is_abandoned(crash, state.events)


def _counts_as_success(crash: Crash, events: Sequence[Event]) -> bool:
    """Return whether the worker found the result of a killed pool process, and so recorded no failure.

    That happens to a chord's member, which stores its result before it publishes the chord's body.
    """
    if not crash.is_dropped or _select_task_events(crash, events, Kind.FAILED):
        return False
    successors = _select_task_events(crash, events, Kind.EXPECTS)
    is_chord_member = any(event.detail.startswith(Role.CHORD) for event in successors)
    return is_chord_member and crash.point.step.follows_publication and crash.has_returned


def _did_its_work(crash: Crash, state: ComparedState) -> bool:
    """Return whether a run that never ended had nothing left to do."""
    if not crash.has_returned:
        return _was_body_done(crash, state)
    if state.effects is None and _is_result_awaited(crash, state):
        return state.task_state is TaskState.SUCCEEDED
    if _is_accounted_done(crash, state):
        return True
    if _select_task_events(crash, state.events, Kind.EXPECTS):
        return False  # its canvas had a next step
    if state.effects is None:
        return True  # its body returned, and there is no witness to object
    return state.is_sibling and state.effects > 0  # a sibling's account ignores the witnesses


def _was_body_done(crash: Crash, state: ComparedState) -> bool:
    """Return whether the effects show that a body, although it never returned, had nothing more to do."""
    step = crash.point.step
    if state.effects is not None:  # the witnesses decide
        return step.follows_publication and state.effects > 0 and _is_accounted_done(crash, state)
    is_inside_body = step.follows_publication or step is CrashStep.EFFECT
    return is_inside_body and state.has_all_effects and not _is_result_awaited(crash, state)


def _is_accounted_done(crash: Crash, state: ComparedState) -> bool:
    """Return whether the account calls the branch done, or Celery does and no witness objects."""
    if state.ending.fate.is_done:
        return True
    return _counts_as_success(crash, state.events) and state.effects != 0


def _is_result_awaited(crash: Crash, state: ComparedState) -> bool:
    """Return whether the client waits for the crashed task's result: its id is the request's, in a result backend."""
    has_request_id = any(event.task == event.request == crash.task for event in state.events)
    return state.has_backend and has_request_id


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
