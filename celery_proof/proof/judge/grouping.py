"""Decide which harms one change would end. Each harm gets some keys, and those that share a key are one finding."""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import replace

from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.mechanism import Mechanism, classify_repeat
from celery_proof.proof.model.points import list_lines, name_effect
from experimento.causes.catalogue import Diagnosis

# The task stays in `processing`, unlike one that wrote `done` too early.
_HELD_CLAIM = (Mechanism.UNRELEASED_CLAIM, Mechanism.UNNOTICED_CLAIM, Mechanism.LONG_CLAIM)


def separate_harms(harms: Iterable[Harm]) -> list[Harm]:
    """Return the harms of a whole proof with one for each repeated effect, and each with its final mechanism."""
    return _blame_stale_locks([part for harm in harms for part in _split_repeat(harm)])


def list_code_keys(harm: Harm, harms: Sequence[Harm], outcome: str) -> set[Hashable]:
    """Return what joins a harm in the code to others of `harms`. `outcome` is that of the table that accepts it.

    Harms that no table could tell apart always share a key.
    """
    if harm.is_overlap:  # one lock ends all the races of a task, and those of the tick that publishes it
        return {(harm.trial, task) for task in (harm.task, *(effect.task for effect in harm.effects))}
    peers = [peer for peer in harms if peer.task == harm.task and peer.finding.outcome == harm.finding.outcome]
    peers = [peer for peer in peers if not peer.is_overlap]
    keys = _list_repeat_keys(harm, peers) if harm.is_repeat else _list_loss_keys(harm, peers)
    return {(harm.task, outcome, harm.has_expired_mark, key) for key in keys}


def list_lock_keys(harm: Harm) -> set[Hashable]:
    """Return what joins the harms of one lock that stays.

    It stops its own work, the next ticks and the later requests. One fix ends all three.
    """
    is_stopped = harm.is_loss or harm.cause is Diagnosis.STALE_LOCK
    if not (harm.row and is_stopped):
        return set()
    keys: set[Hashable] = {lock for lock in harm.row.stale_locks if not lock.expiry}
    is_stuck = harm.kind is HarmKind.STUCK or harm.mechanism is Mechanism.DEAD_LOCK_HOLDER
    if harm.row.breaks_later_requests and (is_stuck or harm.cause is Diagnosis.BREAKS_LATER_REQUESTS):
        keys.add(harm.trigger)
    return keys


def _split_repeat(harm: Harm) -> Iterator[Harm]:
    """Yield a harm for each effect that the code repeats, with that effect's mechanism. Other harms stay whole."""
    if not (harm.is_repeat and harm.effects):
        yield harm
        return
    for effect in harm.effects:
        repeat = replace(harm, effects=(effect,))
        is_plain = harm.cause is Diagnosis.NOT_IDEMPOTENT and not (harm.has_expired_mark or harm.restarts_batch)
        yield repeat.with_mechanism(classify_repeat(effect.kind)) if is_plain else repeat


def _blame_stale_locks(harms: Sequence[Harm]) -> list[Harm]:
    """If a task's lock alone stops its second run, blame it also for the crashes later in the task."""
    locked_tasks = {harm.task for harm in harms if harm.mechanism is Mechanism.DEAD_LOCK_HOLDER}
    blamed = []
    for harm in harms:
        is_locked_out = harm.task in locked_tasks and harm.cause is Diagnosis.HALF_DONE
        blamed.append(harm.with_mechanism(Mechanism.DEAD_LOCK_HOLDER) if is_locked_out else harm)
    return blamed


def _list_repeat_keys(harm: Harm, peers: Sequence[Harm]) -> Iterator[Hashable]:
    """Each mail or call is a thing to fix. Writes go together if one line of the task, or one commit, makes them."""
    if not harm.effects:
        yield "seen by a witness"
        return
    (effect,) = harm.effects
    yield name_effect(effect.kind, effect.target)
    if effect.kind.is_store:
        yield from list_lines(effect)[:1]
        # No crash separates the writes of one transaction.
        yield effect.kind, frozenset(peer.trigger for peer in peers if peer.row and peer.effects == harm.effects)


def _list_loss_keys(harm: Harm, peers: Sequence[Harm]) -> Iterator[Hashable]:
    """Losses go together if they share a mechanism or a gap. Each block that swallows errors stands alone."""
    if harm.failed_handler and harm.error:
        yield harm.failed_handler, harm.error.exception_name
    elif harm.kind is HarmKind.SWALLOWED:  # an error anywhere in one `try` skips that block's last effect
        own = [missing for missing in harm.effects if missing.task == harm.task]
        yield from ((harm.kind, *list_lines(missing)) for missing in own[-1:])
    else:
        yield Mechanism.LOST_HANDOVER if harm.mechanism is Mechanism.UNFINISHED_VIEW else harm.mechanism or harm.cause
        yield from ((missing.target, *list_lines(missing)) for missing in harm.effects[:1])
        if harm.kind is HarmKind.STUCK:  # one claim turns the next run away, wherever the first one stopped
            yield harm.kind, harm.mechanism in _HELD_CLAIM
    if not (harm.gap and all(peer.gap for peer in peers if peer.is_error == harm.is_error)):
        yield "at any step"
        return
    # A refused commit stops the work at the gap before it, and a lost answer at the gap after it.
    is_after_write = harm.trigger.lets_effect_happen and harm.gap.kind.is_store
    yield harm.is_error, name_effect(harm.gap.kind, harm.gap.target), is_after_write
