"""Guess which of a request's effects only keep track of its work. That lowers a severity, and hides no harm."""

import re
from collections import Counter
from collections.abc import Sequence

from celery_accounting.effects.record import OWN_VALUE, Action, Effect, EffectKind
from experimento.proof.model.points import name_effect
from experimento.proof.model.recording import OwnedEffect

_PROGRESS = re.compile(r"(?i)(?<!in[-_:])(?<!en[-_:])progres")  # `in_progress` names a lock
_LOG_TABLE = re.compile(r"(?i)(?:^|[_.])(?:logs?|log_?entr(?:y|ies)|bitacora)$")
_SERIAL = re.compile(r"(?i)^_?(?:last|next|ultim[oa]|siguiente)_(?:\w+_)?(?:id|number|numero)$|serial|se[qc]uenc")


def find_bookkeeping(effects: Sequence[OwnedEffect]) -> list[str]:
    """Return the entries of `ignore_effects` that would cover likely bookkeeping, and nothing else."""
    compared = [owned for owned in effects if owned.effect.action is not Action.CACHE]
    # One message may be the task's result. Several lines that write to one channel or log report its progress.
    channels = {owned.site: owned.effect.target for owned in compared if _is_message(owned.effect)}
    line_counts = Counter((site.owner, channel) for site, channel in channels.items())
    verdicts: dict[str, bool] = {}
    for owner, effect in compared:
        entry = name_effect(effect.kind, effect.target)
        is_bookkeeping = line_counts[owner, effect.target] > 1 or _is_bookkeeping(effect)
        verdicts[entry] = verdicts.get(entry, True) and is_bookkeeping
    return [entry for entry, is_bookkeeping in verdicts.items() if is_bookkeeping]


def _is_message(effect: Effect) -> bool:
    if effect.kind is EffectKind.SQL:
        return effect.action is Action.ADD and bool(_LOG_TABLE.search(effect.target))
    return effect.target.startswith("PUBLISH ")


def _is_bookkeeping(effect: Effect) -> bool:
    match effect.kind:
        case EffectKind.REDIS:
            return bool(_PROGRESS.search(effect.target))
        case EffectKind.FILE:
            return effect.target.endswith((".lock", ".lck"))
        case EffectKind.SQL:
            return effect.is_in_receiver or _takes_serial_number(effect)
    return False


def _takes_serial_number(effect: Effect) -> bool:
    """Return whether a statement does no more than `SET last_ticket_id = last_ticket_id + 1`.

    A cursor that is assigned the next id also grows by one, but it marks work as done.
    """
    columns = [(row, column) for row in effect.changes or () for column, value in (row.after or {}).items() if value]
    return bool(columns) and all(
        _SERIAL.search(name) and row.steps.get(name) == OWN_VALUE and (row.unit_steps or {}).get(name) == 1
        for row, name in columns
    )
