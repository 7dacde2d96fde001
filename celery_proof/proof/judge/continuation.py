"""Say how the work's continuation fared after a fault, and whether a claim turned it away.

`error_policy` and `doubts` ask `Continuation`. A running proof asks the functions below it whether to send another
tick, and how long to wait for a claim to lapse.

A *claim* is a write that the usual work later releases, such as `state = 'processing'` or a lock in Redis. It may have
a *lease*, such as `locked_until = now + 60 s`, or a *stamp*, such as `started_at = now`. A retry is *hurried* if the
proof skipped its countdown.
"""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import dropwhile
from typing import NamedTuple

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Effect, EffectKind, Operation
from celery_accounting.faults import FaultEventKind
from celery_proof.proof.compare.claims import Claims, Write, is_stored, list_column_writes, list_writes
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.judge.occasion import ORDINARY_DELAY
from celery_proof.proof.judge.rerun import Rerun, classify_rerun
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import CrashPoint, EffectDifference
from celery_proof.proof.model.recording import list_effects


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
            # The second item reaches the failed line too, so only another run of the task shows a retry.
            retries = self.analysis.extra_runs[self.analysis.point.task]
            if evidence.observation and evidence.was_retried_by_tick:
                retries -= evidence.observation.next_ticks
            return retries > 0
        retry_reached_failed_call = evidence.count_in_log(FaultEventKind.PASSED) > 0
        return retry_reached_failed_call or self.analysis.handling.has_started_over

    @property
    def may_be_turned_away(self) -> bool:
        """Whether the task gave up, and left data that may turn its next run away. Only such a run can tell.

        A task sets `processing`, and then fails. If its next run sees that and returns, the order is stuck.
        """
        if not self._has_task_given_up:
            return False
        handling = self.analysis.handling
        is_recorded_without_claim = handling.records and not handling.opening_claim
        if handling.is_marked_failed or is_recorded_without_claim:
            return bool(handling.held_claims)  # `failed` stops the next run on purpose, but a forgotten lock does not
        return any(is_stored(effect) for _owner, effect in handling.left)

    @property
    def _has_task_given_up(self) -> bool:
        """Whether a task raised or recorded a failure, and ended with some of its work undone."""
        analysis = self.analysis
        if analysis.point.trial.hits_web:
            return False
        if analysis.evidence.is_endless:
            return False
        has_failed = analysis.evidence.failure or analysis.handling.records
        if not has_failed:
            return False
        return bool(analysis.own_missing) and not analysis.lacks_only_lease_release

    @property
    def was_turned_away(self) -> bool:
        """Whether the task ran again, as its next tick or as a rerun, and its own claim kept it from the work."""
        # A trial includes its next tick, but a rerun has its own analysis.
        after_next_run = self.analysis if self.analysis.evidence.was_retried_by_tick else self.analysis.rerun
        if after_next_run is None:
            return False
        # Without a record of the failure, work that no run can finish is stuck for whatever reason.
        if self.analysis.handling.records and classify_rerun(self.analysis) is Rerun.FAILED_ANEW:
            return False
        return bool(after_next_run.own_missing) and self.may_be_turned_away

    @property
    def has_untried_claim(self) -> bool:
        """Whether a recorded failure left a claim, and the rerun failed before it could meet that claim."""
        if not self.analysis.handling.records:
            return False
        return self.was_turned_away and classify_rerun(self.analysis) is Rerun.FAILED_BEFORE_CLAIM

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
        """Whether the continuation met a lease that would have lapsed during the real wait.

        A run sets `locked_until = now + 60 s`. Its retry is due in 180 s, runs at once, and finds the row taken.
        """
        if self.analysis.may_claim_lapse:
            return True
        evidence = self.analysis.evidence
        claims = Claims(self.analysis.own_effects)
        leases = _list_lease_seconds(claims.standing)
        if evidence.next_tick:  # some later tick comes after any lease
            return bool(leases)
        skipped_seconds = evidence.crash.held + evidence.skipped_wait
        if not skipped_seconds:
            return False
        if self._did_retry_get_past_lease(claims):
            return False
        if leases:
            return any(lease <= skipped_seconds for lease in leases)
        return self._has_waited_for_dated_claim(claims)

    def _has_waited_for_dated_claim(self, claims: Claims) -> bool:
        """Return whether hurried retries asked for further ones, while a claim with a timestamp stood.

        A run stores `sending` and the time. Its retries compare that time in Python, and mean to outlast it.
        """
        has_retried_again = self.analysis.evidence.count_in_log(FaultEventKind.HURRIED) > 1
        return has_retried_again and bool(claims.list_claim_stamps(Claims(self.analysis.usual_own_effects)))

    def _did_retry_get_past_lease(self, claims: Claims) -> bool:
        """Return whether a retry reached the failed call again, which shows that no lease blocked it."""
        if self._has_failed_again:
            return True
        failed = self.analysis.point.effect
        lease_sites = {lease.effect.site for lease in claims.leases}
        if failed and failed.site in lease_sites:
            return False  # even a blocked retry reaches the write that tries to take the lease
        return self.analysis.evidence.count_in_log(FaultEventKind.PASSED) > 0

    @property
    def _has_failed_again(self) -> bool:
        """Whether this is the trial of an error, and that did not stay a single one."""
        evidence = self.analysis.evidence
        return bool(evidence.fault_log) and not evidence.is_single_error

    @property
    def has_outrun_expiry(self) -> bool:
        """Whether a hurried retry may have been stopped by a key that would have expired during the real wait.

        A task locks with `ex=60`, and fails. Its retry is due in 180 s, runs at once, and finds the lock.
        """
        evidence = self.analysis.evidence
        handling = self.analysis.handling
        if self._has_failed_again:  # the retry reached the failed call, so no key stopped it
            return False
        # The agent removes a key that has `effect.key`. Some stored evidence lacks that field.
        expiries = [effect.expiry for _owner, effect in handling.left if effect.expiry and not effect.key]
        if all(expiry > evidence.skipped_wait for expiry in expiries):
            return False
        holds_expiring_lock = any(effect.expiry for _owner, effect in handling.held_claims)
        return holds_expiring_lock or bool(self.analysis.missing)

    @property
    def has_met_kept_key(self) -> bool:
        """Whether missing work may be due to a key that should have expired, and that the agent could not remove."""
        evidence = self.analysis.evidence
        if not evidence.kept_keys:
            return False
        if evidence.next_tick:
            return True
        return not self._has_failed_again  # if the retries failed too, those errors explain the missing work

    @property
    def is_rescheduled(self) -> bool:
        """Whether a handler stored a time for a retry, such as `retry_at`, and the next tick left the work undone.

        The proof never sees that retry. So `doubts` says that it may repeat a mail or a call whose answer was lost.
        """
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

    def needs_further_tick(self, earlier: Remainder, interval: float) -> bool:
        """Return whether a lock turned the last tick away, and will not stop a later one.

        Either the lock expires, or the tick that it turned away has deleted it in a `finally`.
        """
        if self.locks:
            return self.longest_expiry > 0
        had_locks_expired = all(0 < lock.expiry <= interval for lock in earlier.locks)  # 0 means "never"
        return self.has_work and not had_locks_expired


def find_remainder(observation: Observation, missing: Sequence[EffectDifference], usual: UsualRequest) -> Remainder:
    """Return the locks that a request's ticks still hold, and whether work is missing."""
    usual_claims = Claims(usual.last.observation.list_tick_effects())
    locks = Claims(observation.list_tick_effects()).list_held_locks(usual_claims)
    is_done_outside_redis = all(effect.kind is EffectKind.REDIS for effect in missing)
    if is_done_outside_redis:
        # The lock of one finished order keeps no work waiting. A key that the baseline's tick also used does.
        shared_keys = {lock.item for lock in usual_claims.lock_operations}
        locks = [lock for lock in locks if lock.item in shared_keys]
    return Remainder(locks, has_work=bool(missing))


def may_claim_lapse(analysis: Analysis, usual: UsualRequest) -> bool:
    """Return whether the proof's next tick met a claim that the real one, an interval later, may find too old."""
    tick = analysis.evidence.next_tick
    observation = analysis.evidence.observation
    if tick is None or observation is None:
        return False
    leases = _list_lease_seconds(Claims(analysis.own_effects).standing)
    if leases:
        return max(leases) <= tick.interval
    return _may_stamp_end_claim(analysis, observation, usual)


def _may_stamp_end_claim(analysis: Analysis, observation: Observation, usual: UsualRequest) -> bool:
    """Return whether a claim that still stands has a timestamp by which a later tick may find it too old.

    A tick stores `running` and the time, and the next one compares that time in Python, where the agent cannot see it.
    """
    # A write that even a tick without work makes may claim the whole task. But if the next tick made it too, as by
    # adding its own `running` to a log of runs, it turned nobody away.
    site_counts = Counter(effect.site for effect in observation.list_tick_effects())
    usual_site_counts = Counter(effect.site for effect in analysis.usual_effects)
    whole_task_sites = _list_idle_sites(usual) - set(site_counts - usual_site_counts)

    usual_claims = Claims(analysis.usual_effects)
    shared_places = {write.place for write in usual_claims.writes}
    usual_stamps = [write for write in usual_claims.writes if write.is_stamp]
    for stamp in analysis.claims.list_claim_stamps(usual_claims):
        # If the claim stops the whole task, any timestamp counts.
        is_on_whole_task = stamp.effect.site in whole_task_sites or stamp.place in shared_places
        if is_on_whole_task or analysis.evidence.later_failure:
            return True
        # On one order, `started_at` counts, since only one line sets it. Every write renews `updated_at`.
        writing_sites = {write.effect.site for write in usual_stamps if write.name == stamp.name}
        if stamp.is_update and len(writing_sites) == 1:
            return True
    return False


def _list_idle_sites(usual: UsualRequest) -> set[str]:
    """Return the sites of the effects that a tick has even if it finds no work."""
    if usual.idle_tick is None:
        return set()
    return {effect.site for _owner, effect in usual.idle_tick.recording.effects}


def _list_lease_seconds(writes: Iterable[Write]) -> list[int]:
    """Return the length of each lease that some writes set. An unknown length is 0."""
    return [write.lease for write in writes if write.lease is not None]


def choose_claim_wait(analysis: Analysis) -> float:
    """Return the seconds after which a claim may let later requests work again; 0 if it is not worth waiting."""
    tick = analysis.evidence.next_tick
    if not (tick and analysis.may_claim_lapse):
        return 0.0
    return _limit_claim_wait(Claims(analysis.own_effects).standing, tick.interval)


def _limit_claim_wait(claim: Iterable[Write], interval: float) -> float:
    """Return the seconds of a claim's lease if they are known, and otherwise one interval; 0 if that is too long."""
    leases = _list_lease_seconds(claim)
    is_length_known = bool(leases) and 0 not in leases
    seconds = max(leases) if is_length_known else interval
    return seconds if seconds <= min(interval, ORDINARY_DELAY) else 0.0


class DatedClaim(NamedTuple):
    """A claim on a whole periodic task, such as `SET state = 'running', since = now`. Only real time ends it."""

    write: Write  # its lease or its stamp
    seconds: float  # how long the proof waits after a fault that leaves it
    held_sites: frozenset[str]  # the effects after it, up to its release

    def may_be_left_by(self, point: CrashPoint) -> bool:
        """Return whether a crash or an error comes while the claim is held, or loses the answer to the claim itself."""
        if point.rival or not point.effect:
            return False
        is_taken_unnoticed = point.effect.site == self.write.effect.site and point.lets_effect_happen
        return is_taken_unnoticed or point.effect.site in self.held_sites


def find_dated_claim(usual: UsualRequest, interval: float) -> DatedClaim | None:
    """Return the first claim of a usual tick that covers the whole task, has a time, and is worth waiting for.

    This only plans: before the trials, `session` puts last the faults that may leave this claim, and warns of their
    wait. After such a fault, `choose_claim_wait` decides the real wait.
    """
    effects = usual.last.observation.list_tick_effects()
    tick_claims = Claims(effects)
    first_tick_writes = Claims(usual.baselines[0].observation.list_tick_effects()).writes
    shared_rows = {write.place.record for write in first_tick_writes}
    idle_sites = _list_idle_sites(usual)
    for position, effect in enumerate(effects):
        taken = Claims([effect])
        times = taken.leases or taken.list_claim_stamps(tick_claims)
        # A claim covers the whole task if a tick without work takes it too, or if all ticks use the same row.
        if effect.site not in idle_sites:
            times = [write for write in times if write.place.record in shared_rows]
        if not times:
            continue
        held_sites = _list_sites_until_release(effect, later_effects=effects[position + 1 :])
        seconds = _limit_claim_wait(times, interval)
        if held_sites and seconds:
            return DatedClaim(times[0], seconds, held_sites)
    return None


def _list_sites_until_release(claim: Effect, later_effects: Sequence[Effect]) -> frozenset[str]:
    """Return the sites after a claim, up to and including its last release; none if nothing releases it."""
    claimed = {write.place for write in list_writes(claim)}

    def is_unrelated(effect: Effect) -> bool:
        return claimed.isdisjoint(write.place for write in list_writes(effect))

    under_claim = dropwhile(is_unrelated, reversed(later_effects))
    return frozenset(effect.site for effect in under_claim)


def measure_claims(operations: Iterable[Operation], usual: UsualRequest) -> float:
    """Return the seconds to wait for a request's claims to lapse; 0 if none may lapse, or one lasts too long."""
    claims = collect_claims(operations)
    usual_claims = collect_claims(usual.last.observation.operations)
    lifetimes = [lock.expiry or math.inf for lock in claims.list_held_locks(usual_claims)]
    lifetimes += [seconds or ORDINARY_DELAY for seconds in _list_lease_seconds(claims.standing)]
    if lifetimes:
        longest = max(lifetimes)
        return longest if longest <= ORDINARY_DELAY else 0.0

    # A claim may lapse some time after its `started_at`. An `updated_at` is in most rows, and seldom ends a claim.
    stamps = [stamp for stamp in claims.list_claim_stamps(usual_claims) if stamp.is_update]
    has_start_time = any(not Guess.LAST_WRITE.fits(stamp.column) for stamp in stamps)
    return ORDINARY_DELAY if has_start_time else 0.0


def collect_claims(operations: Iterable[Operation]) -> Claims:
    """Return the claims of those operations that have ended."""
    return Claims(list_effects(operation for operation in operations if operation.has_ended))
