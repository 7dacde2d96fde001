"""Send a periodic task's next tick, which is its retry, without waiting for its interval."""

import uuid
from collections.abc import Callable, Sequence
from dataclasses import replace

from celery_accounting.effects.record import Effect, EffectKind
from celery_accounting.faults import ANY_TASK, ClockEvent, ClockEventKind
from experimento.journal.tasks import SECOND
from experimento.proof.compare.ticks import count_earlier_rows, list_lock_operations, list_standing_keys
from experimento.proof.compare.usual import Baseline
from experimento.proof.inject.pauses import PauseControl
from experimento.proof.model.evidence import Crash
from experimento.proof.model.points import Deviation
from experimento.proof.model.row import NextTick, StaleLock
from experimento.proof.observe.effects import EffectWatcher
from experimento.proof.observe.follower import Follower
from experimento.proof.observe.probe import CONFIRMATION, Probe
from experimento.proof.observe.sending import Missed, Reply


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
    interval = probe.sources.system.tables.put.every
    follows_repeat = bool(watcher.list_differences(probe, crash, Deviation.REPEATED))
    was_locked = any(not 0 < lock.expiry <= interval for lock in _list_stale_locks(watcher, probe, crash))
    _skip_wait(control, probe, interval)
    has_ended = _follow_tick(probe, has_settled)
    locks = _list_stale_locks(watcher, probe, crash) if has_ended else []
    if longest := max((lock.expiry for lock in locks), default=0.0):
        _skip_wait(control, probe, longest, locks)
        has_ended = _follow_tick(probe, has_settled)
    elif was_locked and has_ended and not locks and watcher.list_differences(probe, crash, Deviation.MISSING):
        has_ended = _follow_tick(probe, has_settled)  # the tick that was turned away deleted the lock in its `finally`
    if watcher.list_differences(probe, crash, Deviation.MISSING):
        watcher.note_unfinished_request(probe)
    stale = dict.fromkeys(StaleLock(lock.target.partition(" ")[2], lock.expiry, lock.where) for lock in locks)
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


def has_backlog(watcher: EffectWatcher, probe: Probe) -> bool:
    """Return whether a request's ticks changed more earlier rows than usual, as when an old claim has run out."""
    usual = count_earlier_rows(watcher.usual.last.observation.list_tick_effects())
    counts = count_earlier_rows(probe.observe().list_tick_effects())
    return any(counts[table] > usual[table] for table in usual)


def _follow_tick(probe: Probe, has_settled: Callable[[], bool]) -> bool:
    """Return whether a tick ended, or was declined."""
    try:
        probe.next_ticks += probe.tick_again()
    except Missed:
        return False
    return probe.wait(has_settled)


def _skip_wait(control: PauseControl, probe: Probe, seconds: float, keys: Sequence[Effect] = ()) -> None:
    """Let some keys expire as they would in that time; by default, all that the request has left in Redis."""
    keys = keys or list_standing_keys(probe.observe().list_tick_effects())
    events = []
    for operation in probe.operations:
        written = [effect for effect in operation.effects if effect.key and effect in keys and operation.has_ended]
        events += [effect.describe_expiry(operation.time / SECOND, operation.task) for effect in written]
    control.clock.restart([*events, ClockEvent(ClockEventKind.SKIPPED, wait=seconds, tasks=[ANY_TASK])])


def _list_stale_locks(watcher: EffectWatcher, probe: Probe, crash: Crash) -> list[Effect]:
    """Return the locks that are still held, and keep work waiting. That of one finished row does not."""
    usual_locks = list_lock_operations(watcher.usual.last.observation.list_tick_effects())
    sites = {lock.site for lock in usual_locks}
    held = [key for key in list_standing_keys(probe.observe().list_tick_effects()) if key.site in sites]
    missing = watcher.list_differences(probe, crash, Deviation.MISSING)
    if any(effect.kind is not EffectKind.REDIS for effect in missing):
        return held
    shared = {lock.item for lock in usual_locks}
    return [lock for lock in held if lock.item in shared]
