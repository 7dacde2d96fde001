"""Tell a task's work from the traces that it also leaves when it finds nothing to do, such as a heartbeat."""

from collections.abc import Sequence

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action, Effect, EffectKind
from experimento.proof.compare.changes import are_equal
from experimento.proof.compare.claims import Claims, Write, list_writes
from experimento.proof.model.declarations import Declarations
from experimento.proof.model.names import Guess


def has_lasting_work(effects: Sequence[Effect], declared: Declarations) -> bool:
    """Return whether some of a request's effects do more than record that its tasks ran."""
    claims = Claims(effects)
    for effect in effects:
        is_compared = not effect.is_read and effect.action is not Action.CACHE  # an ignored effect counts as a cache
        if is_compared and not is_named_as_record(effect, declared) and _changes_data(effect, claims):
            return True
    return False


def is_named_as_record(effect: Effect, declared: Declarations) -> bool:
    """Return whether an effect goes to a place such as `audit_events` or `/heartbeat`, unless the file overrules it."""
    has_telling_name = effect.kind not in (EffectKind.MAIL, EffectKind.PUBLISH) and Guess.RUN_RECORD.fits(effect.target)
    return has_telling_name and not declared.find_treatment(effect.kind, effect.target)


def _changes_data(effect: Effect, claims: Claims) -> bool:
    """Return whether an effect leaves more than a newer time. One that was not fully observed may do so."""
    if claims.is_temporary(effect):
        return False
    if effect.kind is EffectKind.REDIS:
        stores_only_present_time = effect.action is Action.SET and not effect.values and _is_plain_set(effect)
        return not stores_only_present_time
    if effect.changes is None or effect.unread:
        return True
    return not all(_renews_time(write) or _is_restored(write, claims) for write in list_writes(effect))


def _is_plain_set(effect: Effect) -> bool:
    """Other commands, such as `SADD`, have no `values` whatever they store."""
    return effect.target.startswith(("SET ", "SETEX ", "PSETEX ", "HSET "))


def _is_restored(write: Write, claims: Claims) -> bool:
    """Return whether a column ends as it began, as after `SET running = 1` and `SET running = 0`."""
    history = [other for other in claims.writes if other.place == write.place]
    return are_equal(_get_previous_value(history[0]), history[-1].value)


def _get_previous_value(write: Write) -> Sequence[str]:
    """Return the digests of what a write replaced. A new row's column held nothing."""
    return write.row.before.get(write.column, ()) if write.row and write.row.before else (NULL,)


def _renews_time(write: Write) -> bool:
    """Return whether a write replaces a time with the present one. Filling an empty `shipped_at` is work."""
    return write.is_stamp and NULL not in _get_previous_value(write)
