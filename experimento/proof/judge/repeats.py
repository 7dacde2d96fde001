"""Find the repeats that have a plain fix, unlike that of an effect which a fault left in doubt."""

from celery_accounting.effects.record import Action, EffectKind
from experimento.causes.effects import MARK_EACH_ITEM
from experimento.causes.errors import OUTLAST_WAIT
from experimento.causes.model import Advice
from experimento.proof.compare.ticks import list_standing_keys
from experimento.proof.judge.model import Analysis
from experimento.proof.model.points import EffectDifference, is_payment


def find_plain_fix(repeat: EffectDifference, analysis: Analysis) -> Advice | None:
    """Return the remedy for a mark that expired, or for a batch that started over."""
    if _has_expired_mark(repeat, analysis):
        return OUTLAST_WAIT
    return MARK_EACH_ITEM if _has_restarted_batch(repeat, analysis) else None


def _has_restarted_batch(repeat: EffectDifference, analysis: Analysis) -> bool:
    """Return whether a loop sent more items again than its faults left in doubt, which is one for each.

    A payment needs an idempotency key even so, and an upload a fixed address.
    """
    is_call = repeat.kind is EffectKind.HTTP and not repeat.target.startswith("PUT ")
    is_message = repeat.kind is EffectKind.MAIL or (is_call and not is_payment(repeat.kind, repeat.target))
    is_own_loop = repeat.task == analysis.point.task and repeat.expected > 1
    doubtful_items = max(1, analysis.evidence.failed_attempts)
    return is_message and is_own_loop and repeat.count - repeat.expected > doubtful_items


def _has_expired_mark(repeat: EffectDifference, analysis: Analysis) -> bool:
    """Return whether the second run found a key expired that every request leaves behind, unlike a lock.

    An effect's mark follows it. Only if none does, it is an earlier key that fills no cache.
    """
    faulty = analysis.point.effect
    is_own_fault = faulty is not None and faulty.where == repeat.where and repeat.kind is not EffectKind.REDIS
    if is_own_fault or not (analysis.evidence.expired_keys and analysis.baselines):
        return False
    usual = [effect for _owner, effect in analysis.baselines[-1].effects]
    position = next((position for position, effect in enumerate(usual) if effect.where == repeat.where), 0)
    keys = [key for key in list_standing_keys(usual) if key.expiry and not key.is_best_effort]
    later_keys = [key for key in keys if key in usual[position:]]
    marks = later_keys or [key for key in keys if key.action is not Action.CACHE]
    names = {mark.target.partition(" ")[2] for mark in marks}
    return any(key.name in names for key in analysis.evidence.expired_keys)
