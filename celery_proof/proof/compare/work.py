"""Tell a task's work from the traces that it also leaves when it finds nothing to do, such as a heartbeat."""

from collections.abc import Sequence

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.changes import are_equal
from celery_proof.proof.compare.claims import Claims, Write, list_writes
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.recording import list_row_changes


def list_lasting_changes(effects: Sequence[Effect]) -> list[Effect]:
    """Return those of a request's effects that leave more than a newer time or a cache entry."""
    claims = Claims(effects)
    compared = [effect for effect in effects if not effect.is_read and effect.action is not Action.CACHE]
    return [effect for effect in compared if _changes_data(effect, claims)]  # an ignored effect counts as a cache


def is_run_record(effect: Effect, declared: Declarations) -> bool:
    """Guess from a name like `audit_events` that an effect only records that its task ran. The file may overrule it."""
    if declared.find_treatment(effect.kind, effect.target):
        return False
    return effect.kind not in (EffectKind.MAIL, EffectKind.PUBLISH) and Guess.RUN_RECORD.fits(effect.target)


def precedes_lookups(effect: Effect, requests: Sequence[Observation], declared: Declarations) -> bool:
    """Return whether the last request made an undeclared write before its task had looked for any work.

    An idle task may count its run first. But a sound task may store a measurement first, so this decides nothing.
    """
    if declared.find_treatment(effect.kind, effect.target):
        return False
    *earlier_requests, last_request = requests
    return effect.site in last_request.sites_before_lookups and not _may_find_work(effect, earlier_requests)


def _may_find_work(effect: Effect, earlier_requests: Sequence[Observation]) -> bool:
    """Return whether a write removes something, or may change an existing row that no earlier request changed.

    `UPDATE orders SET paid = 1` finds a new order each time. `UPDATE stats SET runs = runs + 1` finds the same row.
    """
    if effect.action is Action.REMOVE or effect.unread:
        return True
    earlier_effects = [earlier for request in earlier_requests for earlier in request.list_tick_effects()]
    earlier_rows = {change.row for change in list_row_changes(earlier_effects)}
    return any(change.before is not None and change.row not in earlier_rows for change in effect.changes or ())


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
