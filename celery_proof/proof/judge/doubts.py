"""The rules by which a missing or repeated effect is only undecided."""

from collections.abc import Iterator
from dataclasses import replace

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.judge.continuation import Continuation
from celery_proof.proof.judge.fallbacks import list_unanswered_reads
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.judge.totals import is_split_total
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference


def add_doubts(analysis: Analysis) -> Analysis:
    """Turn into doubts the differences that the trial does not prove."""
    continuation = Continuation(analysis)
    has_outrun_lease = continuation.has_outrun_lease and not continuation.is_final
    has_met_kept_key = continuation.has_met_kept_key and not continuation.is_final

    def add_doubt(difference: EffectDifference) -> EffectDifference:
        if difference.deviation is Deviation.MISSING and has_outrun_lease and analysis.own_missing:
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.LEASE)
        if difference.deviation is Deviation.MISSING and has_met_kept_key:
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.KEPT_KEY)
        if difference.deviation is Deviation.MISSING and continuation.has_untried_claim:
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.UNTRIED_CLAIM)
        if difference.deviation is Deviation.REPEATED and _is_same_patch(difference, analysis):
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.SAME_PATCH)
        if difference.deviation is Deviation.REPEATED and is_split_total(difference, analysis):
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.SPLIT_TOTAL)
        return difference

    differences = list(map(add_doubt, analysis.differences))
    if (has_outrun_lease and not differences) or continuation.is_rescheduled:
        differences += _list_prevented_repeats(analysis)
    if analysis.evidence.kept_keys and not differences:
        differences += _list_unrepeated_work(analysis)
    if not differences:
        differences += list_unanswered_reads(analysis)
    return replace(analysis, differences=differences)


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
