"""Find a fault's *occasion*: what it takes for that fault to happen in production, such as a deploy or an outage.

This is the column "what it takes" of `celery_proof/docs/harm.md`, which `rating` combines with the damage. It depends
only on the requests without a fault, so `--severity high` skips beforehand the trials that cannot be high.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.event import ETA, Kind
from celery_accounting.faults import Fault
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.claims import is_stored, list_places
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.gaps import measure_stretches
from celery_proof.proof.model.points import CrashPoint, NextEffect, Rival, name_effect
from celery_proof.proof.model.recording import WEB, OwnedEffect, Owner, list_effects
from celery_proof.proof.model.severity import Occasion, Severity
from celery_proof.proof.model.steps import CrashStep
from experimento.causes.trials import Trial
from experimento.journal.deliveries import LONG_RUN, Deliveries, Delivery
from experimento.journal.tasks import SECOND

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


def find_occasion(point: CrashPoint, usual: UsualRequest | None) -> Occasion:  # noqa: PLR0911 - one per rule
    """Return what it takes for a fault to happen. `usual` is None if the workers record no effects."""
    if not point.trial.is_fault:
        return Occasion.NO_FAULT
    if point.trial is Trial.DEPLOY:
        return Occasion.DEPLOY
    if usual is None:
        return Occasion.UNKNOWN
    if point.rival is Rival.TICK:  # the rival is what starts the second run of an overlap
        return _find_tick_occasion(point, usual)
    if is_predicted_redelivery(point, usual):
        return Occasion.LATE_ACK
    if point.rival:
        return _OVERLAP_OCCASIONS[point.rival]
    if point.fault and point.effect:
        return _find_error_occasion(point, point.effect, usual)
    return _find_kill_occasion(point, usual)


def is_predicted_redelivery(point: CrashPoint, usual: UsualRequest) -> bool:
    """Return whether an overlap is a redelivery that the settings make a high risk.

    A late-acknowledged task may run for an hour, and the visibility timeout is an hour too. That does not make it long.
    """
    return point.rival is Rival.REDELIVERY and point.task in usual.declared.redelivered_tasks


def can_be_high(point: CrashPoint, usual: UsualRequest | None) -> bool:
    """Return whether a fault can give a finding of high severity."""
    is_common = find_occasion(point, usual).severity is Severity.HIGH
    return is_common or is_near_payment(point, usual) or is_under_claim(point, usual)


def is_under_claim(point: CrashPoint, usual: UsualRequest | None) -> bool:
    """Return whether a write is refused between a task's claim and its release, as from `processing` to `done`.

    That error stands for any exception in the work. It counts as common if it leaves the work stuck.
    """
    if usual is None or point.effect is None:
        return False
    if point.fault is not Fault.REFUSED or point.trial.hits_web:
        return False
    effects = [effect for owner, effect in _get_usual_effects(usual) if owner == point.task]
    work = [effect for effect in effects if not usual.is_bookkeeping(effect.kind, effect.target)]
    for position, effect in enumerate(work):
        if effect.site == point.effect.site:
            written_before = list_places(*work[:position])
            written_after = list_places(*work[position + 1 :])
            claimed = written_before & written_after
            return bool(claimed - list_places(effect))  # a refused write to the claim itself does not count
    return False


def _find_tick_occasion(point: CrashPoint, usual: UsualRequest) -> Occasion:
    """Return SHORT_INTERVAL if a tick may plausibly last until the next one in production, or else LONG_INTERVAL."""
    is_long_by_task = usual.declared.is_long_by_task  # from `long_tasks` and `brief_tasks`
    seconds_of_unlisted_tasks = min(
        sum(_measure_run(run) for run in _list_runs(baseline) if run.name not in is_long_by_task)
        for baseline in usual.baselines
    )
    has_long_task = any(is_long_by_task.get(task) for task in usual.runs)
    plausible_delay = _LONG_TICK if has_long_task else ORDINARY_DELAY
    longest_tick = max(plausible_delay, _GROWTH * seconds_of_unlisted_tasks)
    return Occasion.SHORT_INTERVAL if point.interval <= longest_tick else Occasion.LONG_INTERVAL


def _find_kill_occasion(point: CrashPoint, usual: UsualRequest) -> Occasion:
    """Return what it takes for a crash to hit a point. It is common where work waits. UNKNOWN counts as common."""
    if point.trial is Trial.BROKER_KILL:
        return find_broker_occasion(usual)
    if point.trial.hits_web:  # work after the response has no worker, so any restart of the server loses it
        return Occasion.UNKNOWN if _follows_response(point.effect, usual) else Occasion.BRIEF_CRASH
    if point.step is CrashStep.RESERVED and _has_expiry(point.task, usual):
        return Occasion.UNKNOWN
    if _is_in_slow_work(point, usual):
        return Occasion.LONG_CRASH
    if _is_between_turns(point.effect):
        return Occasion.BATCH_CRASH
    return Occasion.BRIEF_CRASH


def _follows_response(effect: NextEffect | None, usual: UsualRequest) -> bool:
    """Return whether the web server always has an effect after its response, as with a mail from a thread."""
    return effect is not None and all(effect.site in baseline.late_sites for baseline in usual.baselines)


def _is_in_slow_work(point: CrashPoint, usual: UsualRequest) -> bool:
    """Return whether a crash hits the body of one of `long_tasks`, or a slow stretch of a task that is not listed."""
    if point.task in usual.declared.is_long_by_task:
        return is_long_task(point.task, usual) and point.step in _IN_BODY
    return all(_is_in_long_stretch(point, baseline) for baseline in usual.baselines)


def _find_error_occasion(point: CrashPoint, failed: NextEffect, usual: UsualRequest) -> Occasion:
    """Return what it takes for an effect to fail.

    A mail or a call commonly fails. The application's own database is commonly down (OUTAGE), but it seldom loses an
    answer (OWN_ANSWER) or fails between two quick operations (MIDWAY).
    """
    if point.fault is Fault.TIME_LIMIT:
        return Occasion.TIME_LIMIT
    if failed.kind not in _OWN_SERVICES:
        return Occasion.OUTSIDE_CALL
    if point.lets_effect_happen:
        return Occasion.OWN_ANSWER
    if _is_exposed_for_long(point.task, failed, usual):
        return Occasion.OUTAGE
    calls = list_effects(usual.last.list_calls(WEB if point.trial.hits_web else point.task))
    for position, call in enumerate(calls):
        if call.site == failed.site:
            earlier_calls = calls[:position]
            return Occasion.OUTAGE if _is_like_outage(call, earlier_calls, usual) else Occasion.MIDWAY
    return Occasion.UNKNOWN


def _has_expiry(task: str, usual: UsualRequest) -> bool:
    """Return whether a task has `expires`. A worker's death may then lose it all the while that it is prefetched."""
    return any(event.kind == Kind.EXPIRES and event.name == task for event in usual.last.observation.events)


def _is_between_turns(next_effect: NextEffect | None) -> bool:
    """Return whether a crash comes between two mails, calls or publications of a loop.

    A loop that mails two test users in a moment mails thousands in production.
    """
    if next_effect is None:
        return False
    return next_effect.occurrence > 1 and next_effect.kind in _MESSAGES


def find_broker_occasion(usual: UsualRequest) -> Occasion:
    """Return what it takes for the broker to die while it has a message of the request.

    A reminder with a countdown depends on the broker for long. Any other task leaves its queue at once.
    """
    has_countdown = usual.postponed_tasks or any(ETA in run.start.detail for run in _list_runs(usual.last) if run.start)
    return Occasion.LONG_CRASH if has_countdown else Occasion.BROKER_CRASH


def find_task_occasion(task: str, usual: UsualRequest) -> Occasion:
    """Return what it takes for a worker to die anywhere in a task."""
    if task not in usual.runs and task not in usual.declared.is_long_by_task:
        return Occasion.UNTIMED_CRASH
    return Occasion.LONG_CRASH if is_long_task(task, usual) else Occasion.BRIEF_CRASH


def is_long_task(task: str, usual: UsualRequest) -> bool:
    """Return whether a task is long: as `long_tasks` or `brief_tasks` says, or else as measured."""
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
    """Yield each payment of a usual request with the write that records it, such as a charge and `state = 'paid'`."""
    work = [owned for owned in _get_usual_effects(usual) if _is_work(owned.effect, usual)]
    for position, call in enumerate(work):
        if name_effect(call.effect.kind, call.effect.target) in usual.payments:
            later_work = work[position + 1 :]
            yield Payment(call, _find_payment_record(call.owner, later_work, usual))


def _find_payment_record(payer: Owner, later_work: Sequence[OwnedEffect], usual: UsualRequest) -> OwnedEffect | None:
    """Return the payer's next write, or else that of the nearest task that follows from it; None if none writes."""
    writes = [owned for owned in later_work if _may_store(owned.effect)]
    for owner in _list_lineage(payer, usual):
        for write in writes:
            if write.owner == owner:
                return write
    return None


def _list_lineage(first: Owner, usual: UsualRequest) -> list[Owner]:
    """Return a task or the web server, then the tasks that it publishes, then those that they publish, and so on."""
    successors = _map_successors(usual)
    lineage = [first]
    for owner in lineage:  # breadth first: the loop also visits what it appends
        lineage += sorted(successors[owner].difference(lineage))
    return lineage


def _map_successors(usual: UsualRequest) -> defaultdict[Owner, set[str]]:
    """Return the names of the tasks that each task, or the web server, may publish."""
    successors: defaultdict[Owner, set[str]] = defaultdict(set)
    next_canvas_step = {}
    for owner, effect in _get_usual_effects(usual):
        if effect.kind is EffectKind.PUBLISH:
            successors[owner].add(effect.target)
            if not effect.where:  # Celery published it, and no line of the application
                next_canvas_step[owner] = effect.target
    # Only the member that ends last publishes a chord's body, but any member may be that one.
    members = {event.name for event in usual.last.observation.events if event.kind == Kind.EXPECTS}
    for member in members.difference(next_canvas_step):
        successors[member].update(next_canvas_step.values())
    return successors


def _may_store(effect: Effect) -> bool:
    """Return whether an effect stores data, or may do so through an unseen driver."""
    if effect.action is Action.REMOVE:  # such as a lock's release
        return False
    return is_stored(effect) or effect.kind is EffectKind.DRIVER


def is_near_payment(point: CrashPoint, usual: UsualRequest | None) -> bool:
    """Return whether a fault hits the code that pays or records a payment, or may publish that code twice."""
    if usual is None:
        return False
    victim = WEB if point.trial.hits_web else point.task
    may_rerun_body = point.step.has_begun and victim is not WEB
    may_publish_twice = point.fault is not None or may_rerun_body  # any error may be retried
    affected_owners = _list_lineage(victim, usual) if may_publish_twice else [victim]
    for call, record in list_payments(usual):
        if call.owner in affected_owners:
            return True
        if record and record.owner in affected_owners:
            return True
    return False


def _is_exposed_for_long(task: str, failed: NextEffect, usual: UsualRequest) -> bool:
    """Return whether a server has much time to go down just before a write. In a declared long task, it always has."""
    if task in usual.declared.is_long_by_task:
        return is_long_task(task, usual)
    return all(_measure_exposure(task, failed, baseline) >= _LONG_STRETCH for baseline in usual.baselines)


def _measure_exposure(task: str, failed: NextEffect, baseline: Baseline) -> float:
    """Return the seconds between the failed line and the previous write of its kind, summed over a task's long runs.

    A task stores `processing`, renders for 3 s, and stores `done`. If the database goes down in those 3 s, `done` is
    the first write to fail.
    """
    microseconds = 0
    operations = [operation for operation in baseline.observation.operations if operation.effects]
    for run in _list_long_runs(task, baseline):
        last_use = int(run.start.time) if run.start else 0
        for operation in operations:
            effect = operation.effects[0]
            if operation.task != run.task or effect.kind is not failed.kind:
                continue
            if effect.site == failed.site:
                microseconds += max(0, operation.time - last_use)
            last_use = operation.time
    return microseconds / SECOND


def _is_like_outage(failed: Effect, earlier: Sequence[Effect], usual: UsualRequest) -> bool:
    """Return whether a server that was down from the start would have let the code do the same work."""
    earlier_uses = [effect for effect in earlier if effect.kind is failed.kind]
    if not all(map(_may_fail_unnoticed, earlier_uses)):  # an outage would have stopped the code there
        return False
    if not failed.follows_query:  # this is the first time that the code needs the server
        return True
    # A task reads its order, sends a mail and marks it. Without its database, it would have stopped before the mail.
    return not any(_is_work(effect, usual) for effect in earlier)


def _may_fail_unnoticed(effect: Effect) -> bool:
    """Return whether the task may go on if an effect fails, as in a signal's receiver or with a cache."""
    return effect.is_in_receiver or effect.action is Action.CACHE


def _is_work(effect: Effect, usual: UsualRequest) -> bool:
    """Return whether an effect is more than a read, a write to a cache or bookkeeping."""
    return not (effect.is_read or effect.action is Action.CACHE or usual.is_bookkeeping(effect.kind, effect.target))


def _is_in_long_stretch(point: CrashPoint, baseline: Baseline) -> bool:
    """Return whether a crash comes in a slow stretch of a long run, such as the rendering between two writes.

    A stretch is slow if it takes half a second or a fifth of the run, or if it is the run's longest.
    """
    place = (point.effect.site, point.effect.occurrence) if point.effect else point.step
    for run in _list_long_runs(point.task, baseline):
        stretches = measure_stretches(baseline.observation, run)
        threshold = min(_LONG_STRETCH, _LONG_SHARE * _measure_run(run), max(stretches.values()))
        if stretches.get(place, 0.0) >= threshold:
            return True
    return False


def _get_usual_effects(usual: UsualRequest) -> Sequence[OwnedEffect]:
    """Return the effects of the last baseline, in order."""
    return usual.reference.recordings[-1].effects


def _list_long_runs(task: str, baseline: Baseline) -> list[Delivery]:
    return [run for run in _list_runs(baseline) if run.name == task and _measure_run(run) >= LONG_RUN]


def _list_runs(baseline: Baseline) -> Deliveries:
    """Return the runs of a baseline's own tasks."""
    events = [event for event in baseline.observation.events if event.task in baseline.observation.own_tasks]
    return Deliveries(sorted(events, key=lambda event: int(event.time)))


def _measure_run(run: Delivery) -> float:
    """Return the seconds that a run took; 0 if it did not start or end."""
    return (int(run.end.time) - int(run.start.time)) / SECOND if run.start and run.end else 0.0
