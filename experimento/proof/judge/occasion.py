"""Say how ordinary a fault is. Only the requests without a fault decide that, so it is known before the trial."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.event import ETA, Kind
from celery_accounting.faults import Fault
from experimento.causes.trials import Trial
from experimento.journal.deliveries import Deliveries, Delivery
from experimento.journal.tasks import SECOND
from experimento.proof.compare.claims import is_stored, list_places
from experimento.proof.compare.usual import Baseline, UsualRequest
from experimento.proof.gaps import measure_stretches
from experimento.proof.model.declarations import LONG_RUN
from experimento.proof.model.points import CrashPoint, NextEffect, Rival, name_effect
from experimento.proof.model.recording import WEB, OwnedEffect, Owner, list_effects
from experimento.proof.model.severity import Occasion, Severity
from experimento.proof.model.steps import CrashStep

_LONG_STRETCH = 0.5  # seconds
_LONG_SHARE = 0.2  # of a long run. Unlike a duration, a share stays the same on a busy machine
ORDINARY_DELAY = 900.0  # seconds that a backlog or a slow server can hold up any task
_GROWTH = 1_000  # how much longer a tick may take with real data
_LONG_TICK = 3_600.0  # seconds that a tick with one of `[app] long_tasks` may take
_OWN_SERVICES = (EffectKind.SQL, EffectKind.REDIS, EffectKind.PUBLISH, EffectKind.FILE)
_IN_BODY = (CrashStep.STARTED, CrashStep.EFFECT, CrashStep.FINISHED)
_MESSAGES = (EffectKind.MAIL, EffectKind.HTTP, EffectKind.PUBLISH)
_OVERLAP_OCCASIONS = {
    Rival.REQUEST: Occasion.TWO_REQUESTS,
    Rival.REDELIVERY: Occasion.REDELIVERY,
    Rival.COPY: Occasion.TWO_COPIES,
    Rival.OWN_TASK: Occasion.QUICK_TASK,
}


class Payment(NamedTuple):
    """A call that is named like a payment, and the first write after it."""

    call: OwnedEffect
    record: OwnedEffect | None


def can_be_high(point: CrashPoint, usual: UsualRequest | None) -> bool:
    """Return whether a fault can give a finding of high severity."""
    is_common = find_occasion(point, usual).severity is Severity.HIGH
    return is_common or is_near_payment(point, usual) or is_under_claim(point, usual)


def is_under_claim(point: CrashPoint, usual: UsualRequest | None) -> bool:
    """Return whether a write is refused between a task's claim and its release, as from `processing` to `done`.

    That error stands for any exception in the work. It counts as common if it leaves the work stuck.
    """
    if not (usual and point.effect and point.fault is Fault.REFUSED) or point.trial.hits_web:
        return False
    effects = [effect for owner, effect in usual.reference.recordings[-1].effects if owner == point.task]
    effects = [effect for effect in effects if not usual.is_bookkeeping(effect.kind, effect.target)]
    positions = [position for position, effect in enumerate(effects) if effect.site == point.effect.site]
    if not positions:
        return False
    first = positions[0]
    claimed = list_places(*effects[:first]) & list_places(*effects[first + 1 :])
    return bool(claimed - list_places(effects[first]))


def find_occasion(point: CrashPoint, usual: UsualRequest | None) -> Occasion:
    """Return what it takes for a fault to happen. `usual` is None if the workers record no effects."""
    if not point.trial.is_fault:
        return Occasion.NO_FAULT
    if point.trial is Trial.DEPLOY:
        return Occasion.DEPLOY
    if usual is None:
        return Occasion.UNKNOWN
    if point.rival:
        return _find_tick_occasion(point, usual) if point.rival is Rival.TICK else _OVERLAP_OCCASIONS[point.rival]
    if point.fault and point.effect:
        return _find_error_occasion(point, point.effect, usual)
    return _find_kill_occasion(point, usual)


def _find_tick_occasion(point: CrashPoint, usual: UsualRequest) -> Occasion:
    declared = usual.declared.is_long_by_task
    measured_work = min(
        sum(_measure_run(run) for run in _list_runs(baseline) if run.name not in declared)
        for baseline in usual.baselines
    )
    delay = _LONG_TICK if any(map(declared.get, usual.runs)) else ORDINARY_DELAY
    is_short = point.interval <= max(delay, _GROWTH * measured_work)
    return Occasion.SHORT_INTERVAL if is_short else Occasion.LONG_INTERVAL


def _find_kill_occasion(point: CrashPoint, usual: UsualRequest) -> Occasion:
    if point.trial is Trial.BROKER_KILL:
        return find_broker_occasion(usual)
    if point.trial.hits_web:  # work after the response has no worker, so any restart of the server loses it
        is_late = all(point.effect and point.effect.site in baseline.late_sites for baseline in usual.baselines)
        return Occasion.UNKNOWN if is_late else Occasion.BRIEF_CRASH
    if point.step is CrashStep.RESERVED and _has_expiry(point.task, usual):
        return Occasion.UNKNOWN
    if point.task in usual.declared.is_long_by_task:
        is_long = is_long_task(point.task, usual) and point.step in _IN_BODY
    else:
        is_long = all(_is_in_long_stretch(point, baseline) for baseline in usual.baselines)
    if is_long:
        return Occasion.LONG_CRASH
    return Occasion.BATCH_CRASH if _is_between_turns(point.effect) else Occasion.BRIEF_CRASH


def _has_expiry(task: str, usual: UsualRequest) -> bool:
    """Return whether a task has `expires`. A worker's death may then lose it all the while that it is prefetched."""
    return any(event.kind == Kind.EXPIRES and event.name == task for event in usual.last.observation.events)


def _is_between_turns(gap: NextEffect | None) -> bool:
    """A loop that mails two test users in a moment mails thousands in production."""
    return gap is not None and gap.occurrence > 1 and gap.kind in _MESSAGES


def find_broker_occasion(usual: UsualRequest) -> Occasion:
    """A task with a countdown depends on the broker for long. Any other leaves its queue at once."""
    has_countdown = usual.postponed_tasks or any(ETA in run.start.detail for run in _list_runs(usual.last) if run.start)
    return Occasion.LONG_CRASH if has_countdown else Occasion.BROKER_CRASH


def find_task_occasion(task: str, usual: UsualRequest) -> Occasion:
    """Return what it takes for a worker to die anywhere in a task."""
    if task not in usual.runs and task not in usual.declared.is_long_by_task:
        return Occasion.UNTIMED_CRASH
    return Occasion.LONG_CRASH if is_long_task(task, usual) else Occasion.BRIEF_CRASH


def is_long_task(task: str, usual: UsualRequest) -> bool:
    """Return what the experiment file says of a task. Without an entry, measure it."""
    is_long = usual.declared.is_long_by_task.get(task)
    return measure_task(task, usual) >= LONG_RUN if is_long is None else is_long


def measure_task(task: str, usual: UsualRequest) -> float:
    """Return the seconds of a task's longest run, in the baseline in which it was quickest."""
    durations = []
    for baseline in usual.baselines:
        runs = [run for run in _list_runs(baseline) if run.name == task]
        durations.append(max(map(_measure_run, runs), default=0.0))
    return min(durations)


def list_payments(usual: UsualRequest) -> Iterator[Payment]:
    """Yield a request's payments. The paying code's next write records one, or else that of a task in its lineage."""
    effects = [owned for owned in usual.reference.recordings[-1].effects if _is_work(owned.effect, usual)]
    for position, call in enumerate(effects):
        if name_effect(call.effect.kind, call.effect.target) in usual.payments:
            writes = [later for later in effects[position + 1 :] if _may_store(later.effect)]
            writes = [write for write in writes if write.effect.action is not Action.REMOVE]  # such as a lock's release
            lineage = _list_lineage(call.owner, usual)
            yield Payment(call, next((write for owner in lineage for write in writes if write.owner == owner), None))


def _list_lineage(first: Owner, usual: UsualRequest) -> list[Owner]:
    """Return a task or the web server, and then the tasks that follow from it, the nearest first.

    A task that merely runs later is not among them. A chord's body follows from every member, whichever ends last.
    """
    successors: dict[Owner, set[str]] = defaultdict(set)
    publications = [
        owned for owned in usual.reference.recordings[-1].effects if owned.effect.kind is EffectKind.PUBLISH
    ]
    for owner, effect in publications:
        successors[owner].add(effect.target)
    canvas_steps = {owner: effect.target for owner, effect in publications if not effect.where}
    members = {event.name for event in usual.last.observation.events if event.kind == Kind.EXPECTS}
    for member in members.difference(canvas_steps):  # another member published its successor
        successors[member].update(canvas_steps.values())
    lineage = [first]
    for owner in lineage:
        lineage += sorted(successors[owner].difference(lineage))
    return lineage


def _may_store(effect: Effect) -> bool:
    return is_stored(effect) or effect.kind is EffectKind.DRIVER


def is_near_payment(point: CrashPoint, usual: UsualRequest | None) -> bool:
    """Return whether a fault hits the code that pays or records a payment, or may publish that code twice."""
    if usual is None:
        return False
    victim = WEB if point.trial.hits_web else point.task
    may_publish_twice = point.fault or (point.step.has_begun and victim is not WEB)
    exposed = _list_lineage(victim, usual) if may_publish_twice else [victim]
    return any(owned and owned.owner in exposed for payment in list_payments(usual) for owned in payment)


def _find_error_occasion(point: CrashPoint, failed: NextEffect, usual: UsualRequest) -> Occasion:
    if point.fault is Fault.TIME_LIMIT:
        return Occasion.TIME_LIMIT
    if failed.kind not in _OWN_SERVICES:
        return Occasion.OUTSIDE_CALL
    if point.lets_effect_happen:
        return Occasion.OWN_ANSWER
    if _is_exposed_for_long(point.task, failed, usual):
        return Occasion.OUTAGE
    calls = list_effects(usual.last.list_calls(WEB if point.trial.hits_web else point.task))
    position = next((position for position, call in enumerate(calls) if call.site == failed.site), None)
    if position is None:
        return Occasion.UNKNOWN
    return Occasion.OUTAGE if _is_like_outage(calls[position], calls[:position], usual) else Occasion.MIDWAY


def _is_exposed_for_long(task: str, failed: NextEffect, usual: UsualRequest) -> bool:
    """Return whether a server has much time to go down just before a write. In a declared long task, it always has."""
    if task in usual.declared.is_long_by_task:
        return is_long_task(task, usual)
    return all(_measure_exposure(task, failed, baseline) >= _LONG_STRETCH for baseline in usual.baselines)


def _measure_exposure(task: str, failed: NextEffect, baseline: Baseline) -> float:
    """Return the seconds in which a server can go down so that this line is the first of a task's writes to fail."""
    exposure = 0
    for run in _list_long_runs(task, baseline):
        last_use = int(run.start.time) if run.start else 0
        for record in baseline.observation.operations:
            if record.task == run.task and record.effects and record.effects[0].kind is failed.kind:
                if record.effects[0].site == failed.site:
                    exposure += max(0, record.time - last_use)
                last_use = record.time
    return exposure / SECOND


def _is_like_outage(failed: Effect, earlier: Sequence[Effect], usual: UsualRequest) -> bool:
    """Return whether a server that was down from the start would have let the code do the same work.

    A task reads its order, sends a mail and marks it. Without its database, it would have stopped before the mail.
    """
    has_used_server = any(effect.kind is failed.kind and not _may_fail_unnoticed(effect) for effect in earlier)
    has_worked = any(_is_work(effect, usual) for effect in earlier)
    return not has_used_server and not (has_worked and failed.follows_query)


def _may_fail_unnoticed(effect: Effect) -> bool:
    return effect.is_in_receiver or effect.action is Action.CACHE


def _is_work(effect: Effect, usual: UsualRequest) -> bool:
    return not (effect.is_read or effect.action is Action.CACHE or usual.is_bookkeeping(effect.kind, effect.target))


def _is_in_long_stretch(point: CrashPoint, baseline: Baseline) -> bool:
    place = (point.effect.site, point.effect.occurrence) if point.effect else point.step
    for run in _list_long_runs(point.task, baseline):
        stretches = measure_stretches(baseline.observation, run)
        threshold = min(_LONG_STRETCH, _LONG_SHARE * _measure_run(run), max(stretches.values()))
        if stretches.get(place, 0.0) >= threshold:
            return True
    return False


def _list_long_runs(task: str, baseline: Baseline) -> list[Delivery]:
    return [run for run in _list_runs(baseline) if run.name == task and _measure_run(run) >= LONG_RUN]


def _list_runs(baseline: Baseline) -> Deliveries:
    events = [event for event in baseline.observation.events if event.task in baseline.observation.own_tasks]
    return Deliveries(sorted(events, key=lambda event: int(event.time)))


def _measure_run(run: Delivery) -> float:
    return (int(run.end.time) - int(run.start.time)) / SECOND if run.start and run.end else 0.0
