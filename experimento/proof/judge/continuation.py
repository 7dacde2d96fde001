"""Judge the work's continuation after a fault, and the claims that turn it away."""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Effect, EffectKind, Operation
from celery_accounting.faults import FaultEventKind
from experimento.causes.catalogue import Diagnosis
from experimento.causes.effects import STALE_LOCK
from experimento.causes.model import Fact
from experimento.proof.compare.claims import (
    Claims,
    Write,
    is_stored,
    list_column_writes,
    list_places,
    list_writes,
    name_key,
)
from experimento.proof.compare.usual import UsualRequest
from experimento.proof.judge.model import Analysis, Verdict
from experimento.proof.judge.occasion import ORDINARY_DELAY, find_task_occasion
from experimento.proof.model.evidence import Evidence, Observation
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.mechanism import Mechanism
from experimento.proof.model.names import Guess
from experimento.proof.model.points import CrashPoint, EffectDifference
from experimento.proof.model.recording import list_effects
from experimento.proof.model.row import StaleLock
from experimento.proof.model.severity import Occasion

_TOLERATED_INTERVALS = 3  # a lock has to outlast a slow run, so it may cost a few ticks


@dataclass(frozen=True, slots=True)
class Continuation:
    """Whatever took up the work after the fault: a retry, a redelivery, a rerun, the next tick or a sweeper."""

    analysis: Analysis

    @property
    def is_retry(self) -> bool:
        """Whether the failed work was tried again. A loop's next item is no retry, nor is a receiver's next task."""
        evidence = self.analysis.evidence
        if self.analysis.has_failed_in_receiver:
            return False
        if evidence.count_in_log(FaultEventKind.HURRIED):
            return True
        if self.analysis.failed_effect.is_first_of_batch:
            next_ticks = evidence.observation.next_ticks if evidence.observation and evidence.was_retried_by_tick else 0
            return self.analysis.extra_runs[self.analysis.point.task] > next_ticks
        return self.analysis.handling.has_started_over or evidence.count_in_log(FaultEventKind.PASSED) > 0

    @property
    def may_be_turned_away(self) -> bool:
        """Whether the task gave up, and left what may turn its next run away. Only such a run can tell.

        A task sets `processing`, and then fails. If its next run sees that and returns, the order is stuck. The state
        `failed` does so on purpose.
        """
        handling = self.analysis.handling
        failure = self.analysis.evidence.failure
        if self.analysis.point.trial.hits_web or self.analysis.evidence.is_endless:
            return False
        if not self.analysis.own_missing or not (failure or handling.records) or self.analysis.lacks_only_lease_release:
            return False
        if (handling.has_claim or not handling.records) and not handling.is_marked_failed:
            return any(is_stored(effect) for _owner, effect in handling.left)
        return bool(handling.locks)

    @property
    def was_turned_away(self) -> bool:
        """Whether the task ran again, as its next tick or as a rerun, and its own claim kept it from the work."""
        rerun = self.analysis if self.analysis.evidence.was_retried_by_tick else self.analysis.rerun
        return bool(rerun and rerun.own_missing) and self.may_be_turned_away

    @property
    def is_final(self) -> bool:
        """Whether a sweeper stored `failed` or `done`, so that no later run takes the row."""
        return self.analysis.is_failed_by_sweeper or self.analysis.is_closed_by_sweeper

    @property
    def has_closed_undone_work(self) -> bool:
        """Whether a sweeper stored `done` for work whose mail or call never went out."""
        lacks_message = any(missing.kind in (EffectKind.MAIL, EffectKind.HTTP) for missing in self.analysis.missing)
        return self.analysis.is_closed_by_sweeper and lacks_message

    # The proof skips waits, so the continuation may meet a claim that the real one would find gone.

    @property
    def has_outrun_lease(self) -> bool:
        """Whether it came before a lease had lapsed.

        A run sets `locked_until = now + 60 s`. Its retry is due in 180 s, runs at once, and finds the row taken.
        """
        if self.analysis.may_claim_lapse:
            return True
        evidence = self.analysis.evidence
        wait = evidence.crash.held + evidence.skipped_wait
        claims = Claims(self.analysis.own_effects)
        # A retry sends the write that takes a lease again, even if the row is taken.
        failed = self.analysis.point.effect
        has_failed_at_lease = any(failed and lease.effect.site == failed.site for lease in claims.leases)
        has_passed = evidence.count_in_log(FaultEventKind.PASSED) and not has_failed_at_lease
        has_got_past = has_passed or (evidence.fault_log and not evidence.is_single_error)
        if evidence.next_tick:  # some later tick comes after any lease
            wait = math.inf
        elif not wait or has_got_past:
            return False
        return any(write.lease is not None and write.lease <= wait for write in claims.standing)

    @property
    def has_outrun_expiry(self) -> bool:
        """Whether a hurried retry may have met a key that would have expired. Agent 1.9 removes those."""
        expiries = [effect.expiry for _owner, effect in self.analysis.handling.left if effect.expiry and not effect.key]
        is_outrun = any(expiry <= self.analysis.evidence.skipped_wait for expiry in expiries)
        has_failed_again = self.analysis.evidence.failed_attempts > 1  # so the key did not keep the retry from its work
        has_expiring_lock = any(effect.expiry for _owner, effect in self.analysis.handling.locks)
        return is_outrun and not has_failed_again and bool(self.analysis.missing or has_expiring_lock)

    @property
    def has_met_kept_key(self) -> bool:
        """Whether a key that should have expired may explain missing work. An error on every attempt does that."""
        evidence = self.analysis.evidence
        has_failed_again = bool(evidence.fault_log) and not evidence.is_single_error
        return bool(evidence.kept_keys) and (evidence.next_tick is not None or not has_failed_again)

    @property
    def is_rescheduled(self) -> bool:
        """Whether a handler put the work off beyond the next tick, as with `retry_at = now + 15 min`."""
        if not (self.analysis.evidence.next_tick and self.analysis.own_missing):
            return False
        writes = list_column_writes(*self.analysis.handling.records)
        filled = [write for write in writes if NULL not in write.value]
        return any(self.analysis.declared.guess_column(Guess.RETRY_TIME, write.table, write.column) for write in filled)


class Remainder(NamedTuple):
    """What a periodic task has left to its next tick."""

    locks: Sequence[Effect]  # those that are still held, and keep work waiting
    has_work: bool

    @property
    def longest_expiry(self) -> float:
        return max((lock.expiry for lock in self.locks), default=0.0)

    def needs_further_tick(self, earlier: "Remainder", interval: float) -> bool:
        """Return whether a lock turned the last tick away, and will not stop a later one.

        Either the lock expires, or the tick that it turned away has deleted it in a `finally`.
        """
        if self.locks:
            return self.longest_expiry > 0
        return self.has_work and any(not 0 < lock.expiry <= interval for lock in earlier.locks)


def find_remainder(observation: Observation, missing: Sequence[EffectDifference], usual: UsualRequest) -> Remainder:
    """Return what a request's ticks have left so far. The lock of one finished row keeps no work waiting."""
    usual_claims = Claims(usual.last.observation.list_tick_effects())
    locks = Claims(observation.list_tick_effects()).list_held_locks(usual_claims)
    if all(effect.kind is EffectKind.REDIS for effect in missing):
        shared = {lock.item for lock in usual_claims.lock_operations}
        locks = [lock for lock in locks if lock.item in shared]
    return Remainder(locks, has_work=bool(missing))


def may_claim_lapse(analysis: Analysis, usual: UsualRequest) -> bool:
    """Return whether the next tick met a claim that the real one, an interval later, may find too old.

    A tick stores `running` and the time, and the next one compares that time in Python, where the agent cannot see it.
    Many rows have an `updated_at` that every write renews. That counts only if the claim is on the whole task.
    """
    tick = analysis.evidence.next_tick
    observation = analysis.evidence.observation
    if not (tick and observation):
        return False
    leases = [write.lease for write in Claims(analysis.own_effects).standing if write.lease is not None]
    if leases:
        return max(leases) <= tick.interval
    # A tick that adds its own `running` to a log of runs was not turned away.
    sites = Counter(effect.site for effect in observation.list_tick_effects())
    retaken_sites = set(sites - Counter(effect.site for effect in analysis.usual_effects))
    idle_sites = {owned.effect.site for owned in usual.idle_tick.recording.effects} if usual.idle_tick else set()
    usual_claims = Claims(analysis.usual_effects)
    shared_places = {write.place for write in usual_claims.writes}
    stamp_sites = {(write.name, write.effect.site) for write in usual_claims.writes if write.is_stamp}
    stamp_counts = Counter(name for name, _site in stamp_sites)
    for stamp in analysis.claims.list_claim_stamps(usual_claims):
        is_routine = stamp.effect.site in idle_sites - retaken_sites
        is_on_task = is_routine or stamp.place in shared_places or analysis.evidence.later_failure
        is_own_column = stamp.is_update and stamp_counts[stamp.name] == 1
        if is_on_task or is_own_column:
            return True
    return False


def choose_claim_wait(analysis: Analysis) -> float:
    """Return the seconds after which a claim may let later requests work again; 0 if it is not worth waiting."""
    tick = analysis.evidence.next_tick
    if not (tick and analysis.may_claim_lapse):
        return 0.0
    return _limit_claim_wait(Claims(analysis.own_effects).standing, tick.interval)


def _limit_claim_wait(claim: Iterable[Write], interval: float) -> float:
    """Return the seconds of a claim's lease if they are known, and otherwise one interval; 0 if that is too long."""
    leases = [write.lease for write in claim if write.lease is not None]
    seconds = max(leases) if leases and all(leases) else interval
    return seconds if seconds <= min(interval, ORDINARY_DELAY) else 0.0


class DatedClaim(NamedTuple):
    """A claim on a whole periodic task, such as `SET state = 'running', since = now`. Only real time ends it."""

    write: Write  # its time
    seconds: float  # how long the proof waits after a fault that leaves it
    held_sites: frozenset[str]  # the effects after it, up to its release

    def may_be_left_by(self, point: CrashPoint) -> bool:
        if point.rival or not point.effect:
            return False
        is_taken_unnoticed = point.effect.site == self.write.effect.site and point.lets_effect_happen
        return is_taken_unnoticed or point.effect.site in self.held_sites


def find_dated_claim(usual: UsualRequest, interval: float) -> DatedClaim | None:
    """Return the claim for which the proof would wait, if the baselines show one on a row that all ticks share."""
    effects = usual.last.observation.list_tick_effects()
    claims = Claims(effects)
    shared_rows = {write.place.record for write in Claims(usual.baselines[0].observation.list_tick_effects()).writes}
    idle_sites = {owned.effect.site for owned in usual.idle_tick.recording.effects} if usual.idle_tick else set()
    for position, effect in enumerate(effects):
        taken = Claims([effect])
        times = taken.leases or taken.list_claim_stamps(claims)
        times = [write for write in times if write.place.record in shared_rows or effect.site in idle_sites]
        places = {write.place for write in taken.writes}
        releases = [
            later for later in effects[position + 1 :] if places & {write.place for write in list_writes(later)}
        ]
        if times and releases and (seconds := _limit_claim_wait(times, interval)):
            held = effects[position + 1 : effects.index(releases[-1], position + 1) + 1]
            return DatedClaim(times[0], seconds, frozenset(later.site for later in held))
    return None


def measure_claims(operations: Iterable[Operation], usual: UsualRequest) -> float:
    """Return the seconds within which the claims that a request holds may lapse; 0 if one lasts too long to wait."""
    claims = _collect_claims(operations)
    usual_claims = _collect_claims(usual.last.observation.operations)
    lifetimes = [lock.expiry or math.inf for lock in claims.list_held_locks(usual_claims)]
    lifetimes += [write.lease or ORDINARY_DELAY for write in claims.standing if write.lease is not None]
    # A claim may have a `started_at`. An `updated_at` is in most rows, and seldom ends a claim.
    stamps = [stamp for stamp in claims.list_claim_stamps(usual_claims) if stamp.is_update]
    if not lifetimes and not all(Guess.LAST_WRITE.fits(stamp.column) for stamp in stamps):
        return ORDINARY_DELAY
    longest = max(lifetimes, default=0.0)
    return longest if longest <= ORDINARY_DELAY else 0.0


def _collect_claims(operations: Iterable[Operation]) -> Claims:
    return Claims(list_effects(operation for operation in operations if operation.has_ended))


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


def blame_held_locks(verdict: Verdict, analysis: Analysis, usual: UsualRequest | None) -> Verdict:
    """Judge the locks that a crashed task still holds in the end. After a tick, `add_stale_locks` does that.

    If Celery dropped the task, nobody can ever take a lock that has no expiry. If the task ran again and failed,
    it gave up waiting for the lock of its first run.
    """
    point = analysis.point
    if not (usual and point.effect and point.trial.is_crash) or analysis.evidence.next_tick:
        return verdict
    locks = list_held_locks(analysis)
    if not locks:
        return verdict
    harms = [
        harm.with_mechanism(Mechanism.DEAD_LOCK_HOLDER) if _is_failed_rerun(harm) else harm for harm in verdict.harms
    ]
    endless = [lock for lock in locks if not lock.expiry]
    if endless and point.effect.follows_lock and any(harm.is_dropped for harm in harms):
        facts = [Fact.of("lock_left", key=name_key(lock), where=lock.where or "?") for lock in endless]
        case = STALE_LOCK.blame(*facts)
        harms.append(Harm.blame(HarmKind.DELAYED, point, case, analysis.missing, Mechanism.DEAD_LOCK_HOLDER))
    return replace(verdict, harms=harms)


def list_held_locks(analysis: Analysis) -> list[Effect]:
    """Return the victim's keys that it usually deletes, and that no task has deleted, not even a sweeper."""
    observation = analysis.evidence.observation
    if not (observation and analysis.baselines):
        return []
    locks = _collect_claims(observation.operations).list_held_locks(Claims(analysis.usual_own_effects))
    return [lock for lock in locks if lock in analysis.own_effects]


def _is_failed_rerun(harm: Harm) -> bool:
    return harm.kind is HarmKind.FAILED and harm.cause is Diagnosis.NOT_IDEMPOTENT


def blame_long_claim(verdict: Verdict, analysis: Analysis, usual: UsualRequest | None) -> Verdict:
    """One transaction around a long job would hide its `processing`, and hold its row locks all the while."""
    split = [harm for harm in verdict.harms if harm.mechanism is Mechanism.SPLIT_WRITES]
    if not (split and usual and find_task_occasion(analysis.point.task, usual) is Occasion.LONG_CRASH):
        return verdict
    absent = [effect for missing in analysis.own_missing for effect in analysis.list_usual_effects_of(missing)]
    done = [effect for effect in analysis.usual_own_effects if effect not in absent]
    if list_places(*done).isdisjoint(list_places(*absent)):
        return verdict
    harms = [harm.with_mechanism(Mechanism.LONG_CLAIM) if harm in split else harm for harm in verdict.harms]
    return replace(verdict, harms=harms)


def _describe_lock(lock: StaleLock) -> Fact:
    if lock.expiry:
        return Fact.of("lock_expires", key=lock.name, where=lock.where or "?", seconds=lock.expiry)
    return Fact.of("lock_stays", key=lock.name, where=lock.where or "?")
