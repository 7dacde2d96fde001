"""Find the repeats that have a plain fix, unlike that of an effect which a fault left in doubt."""

from celery_accounting.effects.record import Action, EffectKind
from celery_proof.proof.compare.claims import Claims, name_key
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import EffectDifference


def explain_avoidable_repeat(repeat: EffectDifference, analysis: Analysis) -> Mechanism | None:
    """Return whether a mark expired or a batch started over; None for any other repeat."""
    if _has_expired_mark(repeat, analysis):
        return Mechanism.EXPIRED_MARK
    return Mechanism.RESTARTED_BATCH if _has_restarted_batch(repeat, analysis) else None


def _has_restarted_batch(repeat: EffectDifference, analysis: Analysis) -> bool:
    """Return whether a loop sent more items again than its faults left in doubt.

    A payment needs an idempotency key even so, and an upload a fixed address.
    """
    is_call = repeat.kind is EffectKind.HTTP and not repeat.target.startswith("PUT ")
    is_message = repeat.kind is EffectKind.MAIL or (is_call and not analysis.is_payment(repeat))
    loop_lines = _list_loop_lines(repeat, analysis)
    if not (is_message and loop_lines):
        return False
    return repeat.count - repeat.expected > _count_doubtful_items(loop_lines, analysis)


def _list_loop_lines(repeat: EffectDifference, analysis: Analysis) -> set[str]:
    """Return the lines at which the faulty task sends each item, itself or by publishing a task for it."""
    if repeat.expected <= 1:
        return set()
    if repeat.task == analysis.point.task:
        return {repeat.where}
    if not analysis.extra_runs[analysis.point.task]:
        return set()
    usual = analysis.usual_own_effects
    lines = [effect.where for effect in usual if effect.kind is EffectKind.PUBLISH and effect.target == repeat.task]
    return set(lines) if len(lines) > 1 else set()


def _count_doubtful_items(loop_lines: set[str], analysis: Analysis) -> int:
    """Each fault leaves one item in doubt. But just before its second mail, a loop has finished the first."""
    point = analysis.point
    is_at_next_item = point.effect is not None and point.effect.where in loop_lines and point.effect.occurrence > 1
    if is_at_next_item and not point.lets_effect_happen:
        return 0
    return max(1, analysis.evidence.failed_attempts)


def _has_expired_mark(repeat: EffectDifference, analysis: Analysis) -> bool:
    """Return whether the second run found a key expired that every request leaves behind, unlike a lock.

    That "done" key is normally set after the effect. If there is none, use an earlier key that is not a cache entry.
    """
    faulty = analysis.point.effect
    is_own_fault = faulty is not None and faulty.where == repeat.where and repeat.kind is not EffectKind.REDIS
    if is_own_fault or not (analysis.evidence.expired_keys and analysis.baselines):
        return False
    usual = analysis.usual_effects
    position = next((position for position, effect in enumerate(usual) if effect.where == repeat.where), 0)
    keys = [key for key in Claims(usual).standing_keys if key.expiry and not key.is_best_effort]
    later_keys = [key for key in keys if key in usual[position:]]
    marks = later_keys or [key for key in keys if key.action is not Action.CACHE]
    names = {name_key(mark) for mark in marks}
    return any(key.name in names for key in analysis.evidence.expired_keys)
