"""Decide when one trial also answers for another, so that `--severity high` can skip the second."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

from celery_accounting.effects.record import Effect, EffectKind
from celery_accounting.event import Kind
from experimento.causes.trials import Trial
from experimento.journal.tasks import SECOND
from experimento.journal.workers import Worker
from experimento.proof.compare.claims import list_lifetimes
from experimento.proof.compare.usual import UsualRequest
from experimento.proof.judge.occasion import find_task_occasion, is_long_task, measure_task
from experimento.proof.model.evidence import Crash, Evidence, Observation
from experimento.proof.model.points import CrashPoint, NextEffect, Rival
from experimento.proof.model.recording import list_effects
from experimento.proof.model.row import SecondRun
from experimento.proof.model.severity import Occasion

_JITTER = 0.2  # seconds by which two runs may differ, and still count as equally long
_MAX_AGING = 1.0  # seconds; a tick may ignore an old claim, so one that has aged more is tried again
_EXPIRY_MARGIN = 5.0  # seconds that a claim must have left, for a hold and the next tick


class _Exposure(NamedTuple):
    """How much a deploy can do to a brief task."""

    may_wait: bool  # it ended after its subtask. On a busy machine that also happens without a wait
    publishes: bool  # a worker that is stopping may take the new message, and lose it
    seconds: float

    def covers(self, other: "_Exposure") -> bool:
        waits_as_much = self.may_wait or not other.may_wait
        publishes_as_much = self.publishes or not other.publishes
        return waits_as_much and publishes_as_much and other.seconds <= self.seconds + _JITTER


def plan_shared_deploys(
    points: Iterable[CrashPoint], usual: UsualRequest, workers: Sequence[Worker]
) -> dict[CrashPoint, CrashPoint]:
    """Map each deploy that may be skipped to the deploy that stands in for it.

    Both tasks are brief, and have the same worker and settings. The stand-in is the one that is easier to harm: of a
    task of 0.1 s and one of 0.8 s, only the second shows that a grace period of 0.5 s is too short.
    A task that may wait for a subtask is always deployed, and stands in for the others if that does no harm.
    """
    if any(worker.has_shutdown_hook is not False for worker in workers):  # it may close what only one task uses
        return {}
    groups: dict[Hashable, dict[CrashPoint, _Exposure]] = defaultdict(dict)
    for point in points:
        if point.trial is Trial.DEPLOY and _may_share_deploy(point, usual):
            settings = tuple(worker.task(point.task) for worker in workers)
            groups[point.process, settings][point] = _measure_exposure(point.task, usual)
    stand_ins = {}
    for exposures in groups.values():
        while exposures:
            worst = max(exposures.values())
            # Take the first among equals, so that jitter does not change the choice from proof to proof.
            stand_in = next(point for point, exposure in exposures.items() if exposure.covers(worst))
            tried = exposures.pop(stand_in)
            covered = [point for point, exposure in exposures.items() if tried.covers(exposure)]
            for point in [point for point in covered if not exposures[point].may_wait]:
                stand_ins[point] = stand_in
                del exposures[point]
    return stand_ins


def _may_share_deploy(point: CrashPoint, usual: UsualRequest) -> bool:
    """Return whether a task is brief, and publishes nothing that could expire in a restart."""
    if not point.process or find_task_occasion(point.task, usual) is not Occasion.BRIEF_CRASH:
        return False
    has_expiring_message = any(event.kind == Kind.EXPIRES for event in usual.last.observation.events)
    return not (has_expiring_message and _measure_exposure(point.task, usual).publishes)


def _outlasts_subtask(task: str, observation: Observation) -> bool:
    """Return whether a task ended after all the work of a subtask, as one that calls `delay().get()` does.

    A stopping worker starts no subtask, so that wait lasts until the kill.
    """
    events = observation.events
    ends = {event.task: int(event.time) for event in events if event.kind == Kind.FINISHED}
    parents = {event.task: event.parent for event in events if event.parent not in ("", event.task)}
    for child, parent in parents.items():
        times = [int(event.time) for event in events if event.task == child and event.kind == Kind.STARTED]
        times += [record.time for record in observation.operations if record.task == child]
        if observation.own_tasks.get(parent) == task and times and max(times) <= ends.get(parent, 0):
            return True
    return False


def _measure_exposure(task: str, usual: UsualRequest) -> _Exposure:
    effects = list_effects(record for record in usual.last.observation.operations if record.name == task)
    publishes = any(effect.kind is EffectKind.PUBLISH for effect in effects)
    is_declared = task in usual.declared.is_long_by_task
    may_wait = all(_outlasts_subtask(task, baseline.observation) for baseline in usual.baselines)
    return _Exposure(may_wait, publishes, 0.0 if is_declared else measure_task(task, usual))


def has_let_task_finish(crash: Crash) -> bool:
    """Return whether a deploy waited for its running task, and the worker then exited by itself."""
    return crash.deploy is not None and crash.has_returned and not crash.was_cut


def is_claim_standing(trial: Evidence, later: CrashPoint, usual: UsualRequest) -> bool:
    """Return whether whatever turned the next tick away in one hold of a child still stands at a later hold.

    A tick sets `jobs.state = 'queued'` and publishes a child, so the next tick finds no job. That stays true while
    the child reads, mails or calls a service. The tick's query is unknown, so a write to any table may end it.
    """
    observation = trial.observation
    if not (observation and trial.overlap and later.effect and later.rival is Rival.TICK):
        return False
    has_second_tick_ended = trial.overlap.second_run in (SecondRun.ENDED, SecondRun.REFUSED)
    if not has_second_tick_ended or trial.overlap.foreign_release:
        return False
    ticks = _list_ticks(observation)
    children = observation.own_tasks.keys() - ticks
    has_extra_child = bool(observation.count_runs(children) - usual.runs)
    reached_at = _find_start(observation, trial.crash.task, later.effect)
    if trial.crash.task in ticks or has_extra_child or reached_at is None:
        return False

    turned_away_at = max((int(event.time) for event in observation.events if event.task in ticks), default=0)
    has_lease = any(row.leases for effect in list_effects(observation.operations) for row in effect.changes or ())
    max_aging = _JITTER if has_lease else _MAX_AGING
    is_soon_after = 0 <= reached_at - turned_away_at <= max_aging * SECOND
    if later.task in usual.declared.is_long_by_task:
        is_soon_after = reached_at >= turned_away_at and not (has_lease or is_long_task(later.task, usual))
    return is_soon_after and _are_claims_intact(observation, trial.overlap.operations_before_release, reached_at)


def _are_claims_intact(observation: Observation, released_at: int, reached_at: int) -> bool:
    """Return whether the writes before the position `released_at` still stand at the time `reached_at`."""
    claims = [record for record in observation.operations[:released_at] if record.has_ended]
    for claim in claims:
        needed = (reached_at - claim.time) / SECOND + _EXPIRY_MARGIN
        if any(seconds < needed for effect in claim.effects for _name, seconds in list_lifetimes(effect)):
            return False
    if not all(effect.kind.is_seen for effect in list_effects(claims)):  # the claim may be anywhere
        return False
    stores = {effect.kind for effect in list_effects(claims)} - {EffectKind.MAIL, EffectKind.PUBLISH}
    since_then = list_effects(record for record in observation.operations[released_at:] if record.time < reached_at)
    return bool(stores) and not any(_may_release(effect, stores) for effect in since_then)


def _list_ticks(observation: Observation) -> set[str]:
    """Return the ids of the request's tasks that no other task published."""
    children = {event.task for event in observation.events if event.parent not in ("", event.task)}
    return observation.own_tasks.keys() - children


def _find_start(observation: Observation, task: str, effect: NextEffect) -> int | None:
    """Return when a task got to an effect or a query, in epoch microseconds. None if it did not, or ran twice."""
    records = [record for record in (*observation.operations, *observation.queries) if record.task == task]
    if len({record.run for record in records}) != 1:
        return None
    starts = [record for record in records if record.effects and not record.has_ended]
    times = [start.time for start in starts if start.effects[0].site == effect.site]
    return times[effect.occurrence - 1] if len(times) >= effect.occurrence else None


def _may_release(effect: Effect, stores: set[EffectKind]) -> bool:
    """The tick may read any table or key, and another task or an unseen driver may change anything."""
    return effect.kind in {EffectKind.SQL, EffectKind.REDIS, EffectKind.PUBLISH, *stores} or not effect.kind.is_seen
