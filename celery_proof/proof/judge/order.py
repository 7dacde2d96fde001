"""The order of findings, which follows from their ratings, and the choice of the harm that tells each one."""

from collections.abc import Sequence

from celery_accounting.effects.record import EffectKind
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import Doubt, EffectDifference
from celery_proof.proof.model.severity import UNRATED, Damage, Rating, Severity

_COSTLIEST_FIRST = (EffectKind.HTTP, EffectKind.MAIL, EffectKind.PUBLISH, EffectKind.SQL, EffectKind.REDIS)


def rank_rating(rating: Rating, *, is_shown: bool) -> tuple[int, ...]:
    """Return a finding's sort key: its severity, whether the proof showed it, what it takes, and what it leaves.

    A mail that one refused call loses comes before a job that a crash loses. Both precede a risk or a doubt.
    """
    return rating.severity is Severity.LOW, not is_shown, rating.occasion.position, rating.damage.position


def rank_effects(effects: Sequence[EffectDifference], rating: Rating) -> int:
    """Return a sort key by the costliest effect. A payment is the hardest to undo, and then what reached others.

    The rating says whether there is a payment, and the name says which call. Releases before 1.6 stored no rating.
    """
    may_have_payment = rating == UNRATED or rating.damage is Damage.PAYMENT
    calls = [effect.target for effect in effects if effect.kind is EffectKind.HTTP]
    if may_have_payment and any(map(Guess.PAYMENT.fits, calls)):
        return -1
    positions = [_COSTLIEST_FIRST.index(effect.kind) for effect in effects if effect.kind in _COSTLIEST_FIRST]
    return min(positions, default=len(_COSTLIEST_FIRST))


def rank_harm(harm: Harm) -> tuple[int, ...]:
    """Return a sort key within a finding. Its first harm gives the story, the rating and the remedy."""
    is_low, is_doubt, *likelihood = rank_rating(harm.rating, is_shown=harm.kind is not HarmKind.UNDECIDED)
    has_second_call = any(effect.doubt is Doubt.SECOND_CALL for effect in harm.effects)
    is_plain_bug = bool(harm.failed_handler) or harm.restarts_batch or has_second_call
    is_narrow = bool(harm.racy_lock)  # an atomic lock would not end a race that needs only one hold
    clarity = (not is_plain_bug, is_narrow, harm.trial.spec.is_kill)  # an error is easier to reproduce than a kill
    complications = (not harm.effects, harm.trigger.lets_effect_happen, harm.trigger.is_permanent)
    race_cost = rank_effects(harm.effects, harm.rating) if harm.is_overlap else 0
    # A spare file comes before the column that stores its name.
    repeats_file = harm.is_repeat and any(effect.kind is EffectKind.FILE for effect in harm.effects)
    return is_low, is_doubt, *clarity, *likelihood, *complications, race_cost, not repeats_file
