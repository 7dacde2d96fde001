"""Find the update that is lost when two runs share a batch, and each adds its own items to one total.

Every write happens as often as usual then, so only the numbers tell.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from celery_accounting.effects.record import OWN_VALUE, QUERIED, Action, Effect, EffectKind, RowChange
from experimento.proof.judge.model import Analysis
from experimento.proof.model.points import Deviation, EffectDifference
from experimento.proof.model.recording import OwnedEffect


def find_overwritten_total(together: Analysis) -> EffectDifference | None:
    """Return the held write if it undid the other run's. Its value was computed before the hold."""
    held = together.point.effect

    def select_writes(effects: Sequence[OwnedEffect]) -> list[Effect]:
        return [effect for _owner, effect in effects if held and effect.site == held.site]

    writes = select_writes(together.effects)
    usual = [select_writes(baseline.effects) for baseline in together.baselines]
    if not (writes and usual and all(usual)):
        return None
    write = writes[-1]
    columns = tuple(_list_overwritten_columns(_list_updates(writes), list(map(_list_updates, usual))))
    if not (columns or _has_overwritten_key(writes, usual[-1])):
        return None
    return EffectDifference(
        Deviation.MISSING,
        together.point.task,
        write.kind,
        write.target,
        write.where,
        count=len(usual[-1]) - 1,
        expected=len(usual[-1]),
        changed=columns,
        own_line=write.own_line,
    )


def _list_updates(writes: Sequence[Effect]) -> list[RowChange]:
    changes = [change for write in writes for change in write.changes or ()]
    return [change for change in changes if change.before is not None and change.after is not None]


def _list_overwritten_columns(updates: Sequence[RowChange], usual: Sequence[Sequence[RowChange]]) -> Iterator[str]:
    """Yield each total that every normal request changes by the same amounts, and that got other amounts this time."""
    if len(updates) != len(usual[-1]):
        return
    for table, column in sorted({(update.table, column) for update in usual[-1] for column in update.steps}):
        amounts, *usual_amounts = [_count_amounts(changes, table, column) for changes in (updates, *usual)]
        is_regular = all(other == usual_amounts[0] for other in usual_amounts)
        is_computed_by_server = not usual_amounts[0].keys().isdisjoint((OWN_VALUE, QUERIED))
        is_total = is_regular and not is_computed_by_server and _is_accumulated(usual[-1], table, column)
        if is_total and amounts != usual_amounts[0]:
            yield f"{table}.{column}"


def _count_amounts(updates: Sequence[RowChange], table: str, column: str) -> Counter[str]:
    return Counter(update.steps[column] for update in updates if update.table == table and column in update.steps)


def _is_accumulated(updates: Sequence[RowChange], table: str, column: str) -> bool:
    """Return whether a request changes one row several times, and leaves it changed. Progress ends where it began."""
    changes = [update for update in updates if update.table == table and column in update.steps]
    row, turns = Counter(change.row for change in changes).most_common(1)[0]
    own = [change for change in changes if change.row == row]
    return turns > 1 and (own[0].before or {}).get(column) != (own[-1].after or {}).get(column)


def _has_overwritten_key(writes: Sequence[Effect], usual: Sequence[Effect]) -> bool:
    """Return whether a number in Redis was stored twice, although a normal request stores another one each time."""

    def has_equal_numbers(effects: Sequence[Effect]) -> bool:
        return len({(effect.item, *effect.counts_from) for effect in effects if effect.counts_from}) < len(effects)

    are_numbers = all(write.kind is EffectKind.REDIS and write.action is Action.SET for write in writes)
    return are_numbers and len(writes) == len(usual) and has_equal_numbers(writes) and not has_equal_numbers(usual)
