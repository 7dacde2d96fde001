"""Judge the locks that outlast a fault, and turn a periodic task's next ticks away."""

from dataclasses import replace

from experimento.causes.effects import STALE_LOCK
from experimento.causes.model import Fact
from experimento.proof.judge.model import Verdict
from experimento.proof.model.evidence import Evidence
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.row import StaleLock

_TOLERATED_INTERVALS = 3  # a lock has to outlast a slow run, so it may cost a few ticks


def add_stale_locks(verdict: Verdict, evidence: Evidence) -> Verdict:
    """Add a harm for the locks that stop the task for too long."""
    tick = evidence.next_tick
    if tick is None:
        return verdict
    tolerated = max(evidence.tolerated_hold, _TOLERATED_INTERVALS * tick.interval)
    facts = [_describe_lock(lock) for lock in tick.locks if not 0 < lock.expiry <= tolerated]
    if not facts:
        return verdict
    # No setting helps while the lock of a dead run stays for ever, so that lock accounts for the missing work.
    is_sole_cause = evidence.point.trial.is_crash and not all(lock.expiry for lock in tick.locks)
    losses = [harm for harm in verdict.harms if is_sole_cause and harm.is_loss]
    missing = [effect for loss in losses for effect in loss.effects]
    harm = Harm.blame(HarmKind.DELAYED, evidence.point, STALE_LOCK.blame(*facts), missing)
    return replace(
        verdict,
        kind=min(verdict.kind, harm.kind, key=list(HarmKind).index),
        harms=[*(other for other in verdict.harms if other not in losses), harm],
        worst_case=verdict.worst_case and add_stale_locks(verdict.worst_case, evidence),
    )


def _describe_lock(lock: StaleLock) -> Fact:
    if lock.expiry:
        return Fact.of("lock_expires", key=lock.name, where=lock.where or "?", seconds=lock.expiry)
    return Fact.of("lock_stays", key=lock.name, where=lock.where or "?")
