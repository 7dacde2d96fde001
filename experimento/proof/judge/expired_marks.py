"""Tell a repeat whose mark expired from one that no mark could have prevented. Only the first has a plain fix."""

from celery_accounting.effects.record import Action, EffectKind
from experimento.proof.compare.ticks import list_standing_keys
from experimento.proof.judge.model import Analysis
from experimento.proof.model.points import EffectDifference


def has_expired_mark(repeat: EffectDifference, analysis: Analysis) -> bool:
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
