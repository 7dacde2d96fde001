"""Amend a verdict for the claims that a fault left behind, such as a lock or `state = 'processing'`.

`verdict.judge` applies these three rules after the policy has named the harms, and before `rating`.
"""

from dataclasses import replace

from celery_accounting.effects.record import Effect
from celery_proof.proof.compare.claims import Claims, list_places, name_key
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.continuation import collect_claims
from celery_proof.proof.judge.model import Analysis, TrialVerdict
from celery_proof.proof.judge.occasion import find_task_occasion
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.row import StaleLock
from celery_proof.proof.model.severity import Occasion
from experimento.causes.catalogue import Diagnosis
from experimento.causes.effects import STALE_LOCK
from experimento.causes.model import Fact

_TOLERATED_INTERVALS = 3  # a lock has to outlast a slow run, so it may cost a few ticks


def blame_long_claim(verdict: TrialVerdict, analysis: Analysis, usual: UsualRequest | None) -> TrialVerdict:
    """Return the verdict with LONG_CLAIM in place of SPLIT_WRITES, if a long task stopped before releasing a claim.

    An export stores `processing`, works for minutes, and stores `done`. The remedy for split writes is one
    transaction, which would hide `processing` and hold its row locks all the while.
    """
    split = [harm for harm in verdict.harms if harm.mechanism is Mechanism.SPLIT_WRITES and not harm.is_repeat]
    if usual is None or not split:
        return verdict
    if find_task_occasion(analysis.point.task, usual) is not Occasion.LONG_CRASH:
        return verdict
    absent = [effect for missing in analysis.own_missing for effect in analysis.list_usual_effects_of(missing)]
    done = [effect for effect in analysis.usual_own_effects if effect not in absent]
    unreleased_places = list_places(*done) & list_places(*absent)
    if not unreleased_places:
        return verdict
    harms = [harm.with_mechanism(Mechanism.LONG_CLAIM) if harm in split else harm for harm in verdict.harms]
    return replace(verdict, harms=harms)


def add_stale_locks(verdict: TrialVerdict, evidence: Evidence) -> TrialVerdict:
    """Return the verdict with one more harm, if a lock turns a periodic task's ticks away for too long.

    A task runs every minute, and dies while it holds a lock that expires after a day.
    """
    tick = evidence.next_tick
    if tick is None:
        return verdict
    tolerated_seconds = max(evidence.tolerated_hold, _TOLERATED_INTERVALS * tick.interval)
    stale_locks = [lock for lock in tick.locks if not 0 < lock.expiry <= tolerated_seconds]  # 0 means "never"
    if not stale_locks:
        return verdict

    # No setting helps while the lock of a dead run stays for ever, so the lock's harm replaces the losses.
    replaced_losses = []
    has_endless_lock = any(not lock.expiry for lock in tick.locks)
    if evidence.point.trial.is_crash and has_endless_lock:
        replaced_losses = [harm for harm in verdict.harms if harm.is_loss]
    other_harms = [harm for harm in verdict.harms if harm not in replaced_losses]
    missing = [effect for loss in replaced_losses for effect in loss.effects]

    case = STALE_LOCK.blame(*map(_describe_lock, stale_locks))
    lock_harm = Harm.blame(HarmKind.DELAYED, evidence.point, case, missing)
    worst_first = list(HarmKind)
    return replace(
        verdict,
        kind=min(verdict.kind, lock_harm.kind, key=worst_first.index),
        harms=[*other_harms, lock_harm],
        worst_case=add_stale_locks(verdict.worst_case, evidence) if verdict.worst_case else None,
    )


def blame_held_locks(verdict: TrialVerdict, analysis: Analysis, usual: UsualRequest | None) -> TrialVerdict:
    """Return the verdict with the blame for the locks that a crashed task still holds in the end."""
    point = analysis.point
    if not point.trial.is_crash:
        return verdict
    if usual is None or point.effect is None:
        return verdict
    if analysis.evidence.next_tick:  # `add_stale_locks` judges those
        return verdict
    locks = list_held_locks(analysis)
    if not locks:
        return verdict

    # If the task ran again and failed, it gave up waiting for the lock of its first run.
    harms = [
        harm.with_mechanism(Mechanism.DEAD_LOCK_HOLDER) if _is_failed_rerun(harm) else harm for harm in verdict.harms
    ]
    # If Celery dropped the task, nobody can ever take a lock that has no expiry. That is a further harm.
    was_dropped_under_lock = point.effect.follows_lock and any(harm.is_dropped for harm in harms)
    endless_locks = [lock for lock in locks if not lock.expiry]
    if was_dropped_under_lock and endless_locks:
        facts = [Fact.of("lock_left", key=name_key(lock), where=lock.where or "?") for lock in endless_locks]
        case = STALE_LOCK.blame(*facts)
        harms.append(Harm.blame(HarmKind.DELAYED, point, case, analysis.missing, Mechanism.DEAD_LOCK_HOLDER))
    return replace(verdict, harms=harms)


def list_held_locks(analysis: Analysis) -> list[Effect]:
    """Return the victim's keys that it usually deletes, and that no task has deleted, not even a sweeper."""
    observation = analysis.evidence.observation
    if not (observation and analysis.baselines):
        return []
    locks = collect_claims(observation.operations).list_held_locks(Claims(analysis.usual_own_effects))
    return [lock for lock in locks if lock in analysis.own_effects]


def _is_failed_rerun(harm: Harm) -> bool:
    return harm.kind is HarmKind.FAILED and harm.cause is Diagnosis.NOT_IDEMPOTENT


def _describe_lock(lock: StaleLock) -> Fact:
    if lock.expiry:
        return Fact.of("lock_expires", key=lock.name, where=lock.where or "?", seconds=lock.expiry)
    return Fact.of("lock_stays", key=lock.name, where=lock.where or "?")
