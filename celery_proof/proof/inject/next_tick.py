"""Send a periodic task's next tick, which is its retry, without waiting for its interval."""

import uuid
from collections.abc import Callable, Sequence
from dataclasses import replace

from celery_accounting.effects.record import Effect
from celery_accounting.faults import ANY_TASK, ClockEvent, ClockEventKind
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.claims import Claims, name_key
from celery_proof.proof.inject.pauses import PauseControl
from celery_proof.proof.judge.continuation import Remainder, find_remainder
from celery_proof.proof.model.evidence import Crash
from celery_proof.proof.model.points import Deviation
from celery_proof.proof.model.row import NextTick, StaleLock
from celery_proof.proof.observe.effects import EffectWatcher
from celery_proof.proof.observe.follower import Follower
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from celery_proof.proof.observe.sending import Missed, Reply
from experimento.journal.tasks import SECOND


def record_idle_tick(follower: Follower, watcher: EffectWatcher, control: PauseControl) -> None:
    """Follow the last baseline with a tick that has no new work, to learn what every tick does."""
    previous = watcher.usual_probe
    _skip_wait(control, previous, follower.system.tables.put.every)
    with follower.make_observer() as probe:
        reply = Reply.fetch(follower.system, previous.values, uuid.uuid4().hex)
        if reply.is_accepted:
            probe.track(reply)
            probe.wait(probe.has_settled)
        watcher.usual = replace(watcher.usual, idle_tick=Baseline(probe.observe(), frozenset()))


def send_next_tick(
    watcher: EffectWatcher, control: PauseControl, probe: Probe, crash: Crash, has_settled: Callable[[], bool]
) -> NextTick:
    """Tick after a fault. If a lock turns that tick away, let the lock expire and tick once more.

    The second tick shows what becomes of the work in the end, and leaves neither lock nor backlog to the next trial.
    """

    def observe_remainder() -> Remainder:
        return find_remainder(probe.observe(), watcher.list_differences(probe, crash, Deviation.MISSING), watcher.usual)

    interval = probe.sources.system.tables.put.every
    follows_repeat = bool(watcher.list_differences(probe, crash, Deviation.REPEATED))
    after_fault = observe_remainder()
    _skip_wait(control, probe, interval)
    has_ended = _follow_tick(probe, has_settled)
    after_tick = observe_remainder()
    locks = after_tick.locks if has_ended else ()
    if has_ended and after_tick.needs_further_tick(after_fault, interval):
        if locks:
            _skip_wait(control, probe, after_tick.longest_expiry, locks)
        has_ended = _follow_tick(probe, has_settled)
    stale = dict.fromkeys(StaleLock(name_key(lock), lock.expiry, lock.where) for lock in locks)
    return NextTick(watcher.usual.first_task, interval, tuple(stale), has_ended, follows_repeat)


def tick_after_sweep(
    watcher: EffectWatcher, control: PauseControl, probe: Probe, tick: NextTick, has_settled: Callable[[], bool]
) -> NextTick:
    """Tick once more if a sweeper has set a row from `processing` back to `scheduled`, and does not run it itself."""
    if probe.wait(lambda: not watcher.awaits_tick(probe), CONFIRMATION):
        watcher.wait_for_tasks(probe)
        return tick
    _skip_wait(control, probe, tick.interval)
    return replace(tick, has_ended=_follow_tick(probe, has_settled))


def _follow_tick(probe: Probe, has_settled: Callable[[], bool]) -> bool:
    """Return whether a tick ended, or was declined."""
    try:
        probe.next_ticks += probe.tick_again()
    except Missed:
        return False
    return probe.wait(has_settled)


def _skip_wait(control: PauseControl, probe: Probe, seconds: float, keys: Sequence[Effect] = ()) -> None:
    """Let some keys expire as they would in that time; by default, all that the request has left in Redis."""
    keys = keys or Claims(probe.observe().list_tick_effects()).standing_keys
    events = []
    for operation in probe.operations:
        written = [effect for effect in operation.effects if effect.key and effect in keys and operation.has_ended]
        events += [effect.describe_expiry(operation.time / SECOND, operation.task) for effect in written]
    control.clock.restart([*events, ClockEvent(ClockEventKind.SKIPPED, wait=seconds, tasks=[ANY_TASK])])
