"""Correct the recording of two runs at once, before `overlap_policy` compares it.

The agent reads a row just before each write. If that write then waits for the other run's row lock, the reading is
stale, and the two commits may be recorded in the wrong order.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from celery_accounting.effects.digests import Likeness, compare_values
from celery_accounting.effects.record import OWN_VALUE, QUERIED, Action, Effect, EffectKind, Operation, RowChange
from celery_proof.proof.compare.row_history import Value
from celery_proof.proof.model.evidence import Observation


def correct_for_row_locks(observation: Observation, released_at: int) -> Observation:
    """Return an overlap's operations as the database saw them. `released_at` counts those before the hold ended."""
    operations = _order_commits(observation.operations, released_at)
    return replace(observation, operations=list(_refresh_rows(operations)))


def _order_commits(operations: Sequence[Operation], released_at: int) -> list[Operation]:
    """Return the operations, with the end of the first commit after the hold moved to just after its start.

    An operation has one record for its start and one for its end. The other run's write waits for this commit,
    and yet its end may be recorded sooner.
    """
    ordered = list(operations)
    commit_id = None
    commit_start = 0
    for position, operation in enumerate(operations[released_at:], start=released_at):
        operation_id = (operation.process, operation.number)
        if commit_id is None:
            starts_commit = not operation.has_ended and operation.effects[0].kind is EffectKind.SQL
            if starts_commit:
                commit_id = operation_id
                commit_start = position
        elif operation_id == commit_id:
            commit_end = ordered.pop(position)
            ordered.insert(commit_start + 1, commit_end)
            break
    return ordered


def _refresh_rows(operations: Sequence[Operation]) -> Iterator[Operation]:
    """Yield the operations, with each write to a row starting from what the other run had just left in that row."""
    rows: dict[str, tuple[str, Mapping[str, Value]]] = {}  # the run that last wrote each, and the values that it left

    def refresh(change: RowChange, effect: Effect, run: str) -> RowChange:
        """Return a change, rebased if another run wrote its row last, and remember what it leaves there."""
        writer, values = rows.pop(change.row, (run, {}))
        if writer != run:
            change = _rebase_change(change, effect, values)
        if change.after is not None:
            rows[change.row] = (run, {**(change.before or {}), **change.after})
        return change

    for operation in operations:
        effects = []
        for effect in operation.effects:
            if operation.has_ended and effect.changes:
                effects.append(effect._replace(changes=[refresh(row, effect, operation.run) for row in effect.changes]))
            else:
                effects.append(effect)
        yield operation._replace(effects=effects)


def _rebase_change(change: RowChange, effect: Effect, actual_row: Mapping[str, Value]) -> RowChange:
    """Return a change as it applied to the row that the other run left; unchanged if the agent had read that row.

    The agent saw `new` become `paid`. If the other run had stored `paid` meanwhile, the write changed nothing.
    """

    def differs_from_actual(column: str, value: Value) -> bool:
        return compare_values(actual_row.get(column, value), value) is Likeness.DIFFERENT

    if change.after is None:  # a deletion
        return change
    if change.before is None:  # unless it is a plain `INSERT`, it is an upsert that did not see the other run's row
        is_stale = effect.action is not Action.ADD or bool(effect.values)
    else:
        is_stale = any(differs_from_actual(column, value) for column, value in change.before.items())
    if not is_stale:
        return change

    # A column that was assigned its old value seemed unchanged, but it may have overwritten the other run's value.
    assigned = _list_assigned_columns(effect) if change.table == effect.target else set()
    written = {column: value for column, value in (change.before or {}).items() if column in assigned}
    written.update(change.after)
    after = {column: value for column, value in written.items() if differs_from_actual(column, value)}
    # A number's step from the stale row is wrong. One that the database computed, as in `n = n + 1`, still holds.
    steps = {column: step for column, step in change.steps.items() if step in (OWN_VALUE, QUERIED)}
    return change._replace(before=actual_row, after=after, steps=steps)


def _list_assigned_columns(statement: Effect) -> set[str]:
    """Return the columns that a statement assigns. Each key of its `values` has the column's name after a blank."""
    fields = (field.partition(" ") for field in statement.values)
    return {column for _prefix, _blank, column in fields}
