"""Find a request's payments, and the effects that only keep track of its work. Both change only a severity."""

from collections import Counter
from collections.abc import Sequence

from celery_accounting.effects.record import OWN_VALUE, Action, Effect, EffectKind
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import name_effect
from celery_proof.proof.model.recording import OwnedEffect


def find_payments(effects: Sequence[OwnedEffect], declared: Declarations) -> set[str]:
    """Return the names of the effects that move money."""

    def is_payment(effect: Effect) -> bool:
        if treatment := declared.find_treatment(effect.kind, effect.target):
            return treatment == "payment"
        return effect.kind is EffectKind.HTTP and Guess.PAYMENT.fits(f"{effect.target} {effect.payment_word}")

    return {name_effect(effect.kind, effect.target) for _owner, effect in effects if is_payment(effect)}


def find_bookkeeping(effects: Sequence[OwnedEffect], declared: Declarations) -> list[str]:
    """Return the entries of `ignore_effects` that would cover likely bookkeeping, and nothing else."""
    compared = [owned for owned in effects if owned.effect.action is not Action.CACHE]
    # One message may be the task's result. Several lines that write to one channel or log report its progress.
    channels = {owned.site: owned.effect.target for owned in compared if _is_message(owned.effect)}
    line_counts = Counter((site.owner, channel) for site, channel in channels.items())
    verdicts: dict[str, bool] = {}
    for owner, effect in compared:
        entry = name_effect(effect.kind, effect.target)
        is_bookkeeping = line_counts[owner, effect.target] > 1 or _is_bookkeeping(effect)
        if treatment := declared.find_treatment(effect.kind, effect.target):
            is_bookkeeping = treatment == "bookkeeping"
        verdicts[entry] = verdicts.get(entry, True) and is_bookkeeping
    return [entry for entry, is_bookkeeping in verdicts.items() if is_bookkeeping]


def _is_message(effect: Effect) -> bool:
    if effect.kind is EffectKind.SQL:
        return effect.action is Action.ADD and Guess.LOG_TABLE.fits(effect.target)
    return effect.target.startswith("PUBLISH ")


def _is_bookkeeping(effect: Effect) -> bool:
    match effect.kind:
        case EffectKind.REDIS:
            return Guess.PROGRESS.fits(effect.target)
        case EffectKind.FILE:
            return Guess.LOCK_FILE.fits(effect.target)
        case EffectKind.SQL:
            return effect.is_in_receiver or _takes_serial_number(effect)
    return False


def _takes_serial_number(effect: Effect) -> bool:
    """Return whether a statement does no more than `SET last_ticket_id = last_ticket_id + 1`.

    A cursor that is assigned the next id also grows by one, but it marks work as done.
    """
    columns = [(row, column) for row in effect.changes or () for column, value in (row.after or {}).items() if value]
    return bool(columns) and all(
        Guess.SERIAL_NUMBER.fits(name) and row.steps.get(name) == OWN_VALUE and (row.unit_steps or {}).get(name) == 1
        for row, name in columns
    )
