"""The rules by which a missing or repeated effect is only undecided."""

import math
from collections.abc import Iterator
from dataclasses import replace

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.faults import FaultEventKind
from experimento.proof.compare.claims import Claims, list_column_writes
from experimento.proof.judge.model import Analysis
from experimento.proof.judge.totals import is_split_total
from experimento.proof.model.names import Guess
from experimento.proof.model.points import Deviation, Doubt, EffectDifference


def add_doubts(analysis: Analysis) -> Analysis:
    """Turn into doubts the differences that the trial does not prove."""
    is_settled = analysis.is_failed_by_sweeper or analysis.is_closed_by_sweeper  # no later run takes such a row
    has_outrun_lease = (analysis.may_claim_lapse or _has_outrun_lease(analysis)) and not is_settled
    has_met_kept_key = _has_met_kept_key(analysis) and not is_settled

    def add_doubt(difference: EffectDifference) -> EffectDifference:
        if difference.deviation is Deviation.MISSING and has_outrun_lease and analysis.own_missing:
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.LEASE)
        if difference.deviation is Deviation.MISSING and has_met_kept_key:
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.KEPT_KEY)
        if difference.deviation is Deviation.REPEATED and _is_same_patch(difference, analysis):
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.SAME_PATCH)
        if difference.deviation is Deviation.REPEATED and is_split_total(difference, analysis):
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.SPLIT_TOTAL)
        return difference

    differences = list(map(add_doubt, analysis.differences))
    if (has_outrun_lease and not differences) or _is_rescheduled(analysis):
        differences += _list_prevented_repeats(analysis)
    if analysis.evidence.kept_keys and not differences:
        differences += _list_unrepeated_work(analysis)
    return replace(analysis, differences=differences)


def _has_met_kept_key(analysis: Analysis) -> bool:
    """Return whether a key that should have expired may explain missing work. An error on every attempt does that."""
    evidence = analysis.evidence
    has_failed_again = bool(evidence.fault_log) and not evidence.is_single_error
    return bool(evidence.kept_keys) and (evidence.next_tick is not None or not has_failed_again)


def _list_unrepeated_work(analysis: Analysis) -> list[EffectDifference]:
    """Return the work that came before the fault, and that the next run skipped. A kept key may be its only guard.

    A task sends a mail, adds its id to a shared set that expires in 60 s, and fails. Its retry finds the id, but
    would not after 180 s.
    """
    point = analysis.point
    if not (analysis.baselines and analysis.evidence.crash.has_begun):
        return []
    done = [owned for owned in analysis.baselines[-1].effects if owned.owner == analysis.victim]
    if point.effect and not analysis.evidence.next_tick:  # the next tick may follow all of the work
        positions = [index for index, owned in enumerate(done) if owned.effect.site == point.effect.site]
        if len(positions) >= point.effect.occurrence:
            done = done[: positions[point.effect.occurrence - 1] + point.lets_effect_happen]
    surplus = analysis.count_surplus()
    skipped = [owned.effect for owned in done if not surplus[owned.site] and _may_harm_twice(owned.effect)]
    doubts = (
        EffectDifference(Deviation.UNSEEN, point.task, effect.kind, effect.target, effect.where, doubt=Doubt.KEPT_KEY)
        for effect in skipped
    )
    return list(dict.fromkeys(doubts))


def _may_harm_twice(effect: Effect) -> bool:
    """An `UPDATE` may store a total that the code has computed."""
    is_update = effect.kind is EffectKind.SQL and effect.action is Action.SET
    return is_update or effect.action in (Action.ADD, Action.UNSURE)


def _is_rescheduled(analysis: Analysis) -> bool:
    """A handler sets `retry_at = now + 15 min`. The next tick skips that row, but a later one will not."""
    if not (analysis.evidence.next_tick and analysis.own_missing):
        return False
    writes = list_column_writes(*analysis.handling.records)
    return any(Guess.RETRY_TIME.fits(write.column) and NULL not in write.value for write in writes)


def _list_prevented_repeats(analysis: Analysis) -> Iterator[EffectDifference]:
    """Yield the mail or the call whose answer was lost. Only the lease may have kept the retry from repeating it."""
    failed = analysis.point.effect
    if not (failed and analysis.point.lets_effect_happen and failed.kind in (EffectKind.HTTP, EffectKind.MAIL)):
        return
    if any(effect.site == failed.site and effect.action is Action.ADD for _owner, effect in analysis.effects):
        task = analysis.point.task
        yield EffectDifference(Deviation.UNSEEN, task, failed.kind, failed.target, failed.where, doubt=Doubt.LEASE)


def _is_same_patch(difference: EffectDifference, analysis: Analysis) -> bool:
    """`PATCH {"status": "finished"}` may be sent twice, but `PATCH {"add": 10}` may not. Only the service knows."""
    if difference.kind is not EffectKind.HTTP or not difference.target.startswith("PATCH "):
        return False
    return len({effect.item for effect in analysis.list_effects_of(difference)}) <= difference.expected


def _has_outrun_lease(analysis: Analysis) -> bool:
    """A run sets `locked_until = now + 60 s`. Its retry is due in 180 s, runs at once, and finds the row taken."""
    evidence = analysis.evidence
    wait = evidence.crash.held + evidence.skipped_wait
    claims = Claims(analysis.own_effects)
    # A retry sends the write that takes a lease again, even if the row is taken.
    failed = analysis.point.effect
    has_failed_at_lease = any(failed and lease.effect.site == failed.site for lease in claims.leases)
    has_passed = evidence.count_in_log(FaultEventKind.PASSED) and not has_failed_at_lease
    has_got_past = has_passed or (evidence.fault_log and not evidence.is_single_error)
    if evidence.next_tick:  # some later tick comes after any lease
        wait = math.inf
    elif not wait or has_got_past:
        return False
    return any(write.lease is not None and write.lease <= wait for write in claims.standing)
