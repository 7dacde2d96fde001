"""Decide when one trial also answers for another, so that `--severity high` can skip the second.

A proof without that option makes every trial. Two kinds of trial can be shared:

- Deploys. Before the trials, `plan_shared_deploys` chooses the brief tasks that stand in for others.
  After such a task's deploy, `has_let_task_finish` checks that the worker did wait for it.
- Overlaps of a periodic task. A trial *holds* (pauses) a tick's child task before one effect, and starts the next tick.
  If that tick finds no work, `is_claim_standing` says whether it would find none at a later effect either.

`usual` is what the request does without a fault. A *claim* is a write that keeps other runs away, such as a lock.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import NamedTuple

from celery_accounting.effects.record import Effect, EffectKind, Operation
from celery_accounting.event import Kind
from celery_proof.proof.compare.claims import list_lifetimes
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.occasion import find_task_occasion, is_long_task, measure_task
from celery_proof.proof.model.evidence import Crash, Evidence, Observation, Overlap
from celery_proof.proof.model.points import CrashPoint, NextEffect, Rival
from celery_proof.proof.model.recording import list_effects, list_row_changes
from celery_proof.proof.model.row import SecondRun
from celery_proof.proof.model.severity import Occasion
from experimento.causes.trials import Trial
from experimento.journal.tasks import SECOND
from experimento.journal.workers import Worker

_JITTER = 0.2  # seconds by which two runs may differ, and still count as equally long
_MAX_AGING = 1.0  # seconds; a tick may ignore an old claim, so one that has aged more is tried again
_EXPIRY_MARGIN = 5.0  # seconds that a claim must have left, for a hold and the next tick


class _Exposure(NamedTuple):
    """How easily a deploy can harm a brief task. The weightiest field comes first, so `max` finds the worst."""

    may_wait: bool  # it ended after its subtask. On a busy machine that also happens without a wait
    publishes: bool  # a worker that is stopping may take the new message, and lose it
    seconds: float

    def covers(self, other: _Exposure) -> bool:
        """Return whether this task is at least as easy to harm as another, in every respect."""
        if other.may_wait and not self.may_wait:
            return False
        if other.publishes and not self.publishes:
            return False
        return other.seconds <= self.seconds + _JITTER


def plan_shared_deploys(
    points: Iterable[CrashPoint], usual: UsualRequest, workers: Sequence[Worker]
) -> dict[CrashPoint, CrashPoint]:
    """Return a map from each deploy that may be skipped to the deploy that stands in for it.

    Both tasks are brief, and have the same worker and settings.
    """
    has_shutdown_hook = any(worker.has_shutdown_hook for worker in workers)
    if has_shutdown_hook:  # it may close a connection that only one of the tasks uses
        return {}

    groups: dict[Hashable, dict[CrashPoint, _Exposure]] = defaultdict(dict)
    for point in points:
        if _is_shareable_deploy(point, usual):
            settings = tuple(worker.task(point.task) for worker in workers)
            groups[point.process, settings][point] = _measure_exposure(point.task, usual)

    stand_ins: dict[CrashPoint, CrashPoint] = {}
    for exposures in groups.values():
        stand_ins |= _choose_stand_ins(exposures)
    return stand_ins


def _choose_stand_ins(exposures: Mapping[CrashPoint, _Exposure]) -> dict[CrashPoint, CrashPoint]:
    """Return a map from each deploy that may be skipped to the deploy of a task that is as easy or easier to harm.

    Of a task of 0.1 s and one of 0.8 s, only the second shows that a grace period of 0.5 s is too short.
    """
    stand_ins = {}
    remaining = dict(exposures)
    while remaining:
        worst = max(remaining.values())
        # Take the first among equals, so that jitter does not change the choice from proof to proof.
        stand_in = next(point for point, exposure in remaining.items() if exposure.covers(worst))
        tried_exposure = remaining.pop(stand_in)
        for point, exposure in list(remaining.items()):
            if exposure.may_wait:  # a task that may wait for a subtask always gets a deploy of its own
                continue
            if tried_exposure.covers(exposure):
                stand_ins[point] = stand_in
                del remaining[point]
    return stand_ins


def _is_shareable_deploy(point: CrashPoint, usual: UsualRequest) -> bool:
    """Return whether a trial is the deploy of a brief task that publishes nothing that could expire in a restart."""
    if point.trial is not Trial.DEPLOY:
        return False
    if not point.process:  # no `[[process]]` is known to run the task
        return False
    is_brief = find_task_occasion(point.task, usual) is Occasion.BRIEF_CRASH
    if not is_brief:
        return False
    has_expiring_message = any(event.kind == Kind.EXPIRES for event in usual.last.observation.events)
    if has_expiring_message:
        return not _measure_exposure(point.task, usual).publishes
    return True


def _outlasts_subtask(task: str, observation: Observation) -> bool:
    """Return whether a task ended after all the work of a subtask, as one that calls `delay().get()` does.

    A stopping worker starts no subtask, so that wait lasts until the kill.
    """
    events = observation.events
    end_times = {event.task: int(event.time) for event in events if event.kind == Kind.FINISHED}
    for child, parent in _map_children_to_parents(observation).items():
        if observation.own_tasks.get(parent) != task:
            continue
        work_times = [int(event.time) for event in events if event.task == child and event.kind == Kind.STARTED]
        work_times += [record.time for record in observation.operations if record.task == child]
        if not work_times:
            continue
        if max(work_times) <= end_times.get(parent, 0):
            return True
    return False


def _map_children_to_parents(observation: Observation) -> dict[str, str]:
    """Return the id of the task that published each subtask, by the subtask's id. A retry is no subtask."""
    return {event.task: event.parent for event in observation.events if event.parent not in ("", event.task)}


def _measure_exposure(task: str, usual: UsualRequest) -> _Exposure:
    """Return how easily a deploy can harm a brief task, judging by its runs without a fault."""
    effects = list_effects(record for record in usual.last.observation.operations if record.name == task)
    publishes = any(effect.kind is EffectKind.PUBLISH for effect in effects)
    may_wait = all(_outlasts_subtask(task, baseline.observation) for baseline in usual.baselines)
    is_declared_brief = task in usual.declared.is_long_by_task  # `brief_tasks` overrules this machine's timing
    seconds = 0.0 if is_declared_brief else measure_task(task, usual)
    return _Exposure(may_wait, publishes, seconds)


def has_let_task_finish(crash: Crash) -> bool:
    """Return whether a deploy waited for its running task, and the worker then exited by itself."""
    if crash.deploy is None:
        return False
    return crash.has_returned and not crash.was_cut


def is_claim_standing(trial: Evidence, later: CrashPoint, usual: UsualRequest) -> bool:
    """Return whether the claim that turned the next tick away in an overlap trial still stands at a `later` hold.

    A tick sets `jobs.state = 'queued'` and publishes a child, so the next tick finds no job. That stays true while
    the child reads, mails or calls a service. The tick's query is unknown, so a write to any table may end it.
    """
    observation = trial.observation
    overlap = trial.overlap
    if observation is None or overlap is None:
        return False
    if later.effect is None or later.rival is not Rival.TICK:
        return False
    held_task = trial.crash.task
    if not _was_next_tick_turned_away(observation, overlap, held_task, usual):
        return False

    # The child then went on. The claim must have lasted until the child reached the place of the later hold.
    reached_at = _find_start(observation, held_task, later.effect)
    if reached_at is None:
        return False
    if not _is_soon_after_ticks(observation, reached_at, later.task, usual):
        return False
    return _are_claims_intact(observation, overlap.operations_before_release, reached_at)


def _was_next_tick_turned_away(observation: Observation, overlap: Overlap, held_task: str, usual: UsualRequest) -> bool:
    """Return whether the held task was a tick's child, and the next tick ended without publishing another child."""
    if overlap.second_run not in (SecondRun.ENDED, SecondRun.REFUSED):
        return False
    if overlap.foreign_release:  # one run released the other's lock
        return False
    ticks = _list_ticks(observation)
    if held_task in ticks:
        return False
    children = observation.own_tasks.keys() - ticks
    extra_child_runs = observation.count_runs(children) - usual.runs
    return not extra_child_runs


def _is_soon_after_ticks(observation: Observation, reached_at: int, task: str, usual: UsualRequest) -> bool:
    """Return whether a child `task` reached a place so soon after the last tick that its claim has hardly aged.

    A tick may take a job again once its `locked_until` has passed. `reached_at` is in epoch microseconds.
    """
    ticks = _list_ticks(observation)
    turned_away_at = max((int(event.time) for event in observation.events if event.task in ticks), default=0)
    if reached_at < turned_away_at:
        return False
    has_lease = any(row.leases for row in list_row_changes(list_effects(observation.operations)))
    if task in usual.declared.is_long_by_task:  # `long_tasks` and `brief_tasks` overrule this machine's timing
        return not has_lease and not is_long_task(task, usual)
    max_aging = _JITTER if has_lease else _MAX_AGING
    return reached_at - turned_away_at <= max_aging * SECOND


def _are_claims_intact(observation: Observation, operations_before_release: int, reached_at: int) -> bool:
    """Return whether the writes made before the held task was let go still stand at the time `reached_at`.

    Any of them may be the claim.
    """
    before_release = observation.operations[:operations_before_release]
    after_release = observation.operations[operations_before_release:]
    claims = [record for record in before_release if record.has_ended]
    if any(_may_expire(claim, reached_at) for claim in claims):
        return False

    kinds = {effect.kind for effect in list_effects(claims)}
    if not all(kind.is_seen for kind in kinds):  # with an unrecorded driver, the claim may be anywhere
        return False
    claim_kinds = kinds - {EffectKind.MAIL, EffectKind.PUBLISH}  # a tick cannot read those back
    if not claim_kinds:
        return False

    later_effects = list_effects(record for record in after_release if record.time < reached_at)
    return not any(_may_release(effect, claim_kinds) for effect in later_effects)


def _may_expire(claim: Operation, reached_at: int) -> bool:
    """Return whether a write, such as a lock with `ex=3`, could lapse before the end of a hold at `reached_at`."""
    needed_seconds = (reached_at - claim.time) / SECOND + _EXPIRY_MARGIN
    lifetimes = (seconds for effect in claim.effects for _name, seconds in list_lifetimes(effect))
    return any(seconds < needed_seconds for seconds in lifetimes)


def _list_ticks(observation: Observation) -> set[str]:
    """Return the ids of the request's tasks that no other task published."""
    children = set(_map_children_to_parents(observation))
    return observation.own_tasks.keys() - children


def _find_start(observation: Observation, task: str, effect: NextEffect) -> int | None:
    """Return when a task got to an effect or a query, in epoch microseconds. None if it did not, or ran twice."""
    records = [record for record in (*observation.operations, *observation.queries) if record.task == task]
    runs = {record.run for record in records}
    if len(runs) != 1:
        return None
    starts = [record for record in records if record.effects and not record.has_ended]
    times = [start.time for start in starts if start.effects[0].site == effect.site]
    if len(times) < effect.occurrence:
        return None
    return times[effect.occurrence - 1]  # the first turn of a loop is occurrence 1


def _may_release(effect: Effect, claim_kinds: set[EffectKind]) -> bool:
    """Return whether an effect may end a claim that was made by an effect of one of these kinds."""
    if effect.kind in (EffectKind.SQL, EffectKind.REDIS):  # the tick may read any table or key
        return True
    if effect.kind is EffectKind.PUBLISH:  # the new task may change anything
        return True
    if not effect.kind.is_seen:  # so may an unrecorded driver
        return True
    return effect.kind in claim_kinds  # a write to a file matters only if the claim may be a file
