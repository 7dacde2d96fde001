"""Turn the rows that a statement changed into digests."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any
from uuid import UUID

from celery_accounting.effects.digests import Digests, normalise
from celery_accounting.effects.names import is_key_name, is_lease_name
from celery_accounting.effects.parts import BLANK, describe_parts
from celery_accounting.effects.record import OWN_VALUE, QUERIED, RowChange
from celery_accounting.effects.runs import current_run
from celery_accounting.effects.sql.rows.reader import Difference, Reader, Table
from celery_accounting.effects.sql.statements import Statement
from celery_accounting.effects.sql.tokens import Tokens, get_word, has_word, simplify_expression

_UUID = re.compile(r"[0-9a-f]{32}")  # as `normalise` writes it
_TOKEN = re.compile(r"[0-9A-Za-z]{16}")  # the random part of a key such as a ULID
_OWN_TASK = "task"  # a second digest of the running task's id, so that two ticks' `owner = request.id` are equal
_MAX_DETAILED_ROWS = 8  # of one statement


class RowDescriber:
    """Describes the differences of one statement."""

    def __init__(self, reader: Reader, statement: Statement, digests: Digests, *, has_reactions: bool) -> None:
        self._reader = reader
        self._statement = statement
        self._digests = digests
        self._has_reactions = has_reactions

    def describe(self, table: Table, differences: Sequence[Difference]) -> Iterator[RowChange]:
        """Yield the digests of a table's differences."""
        reader = self._reader
        statement = self._statement
        digests = self._digests
        assignments = statement.assignments if table.name == statement.name else {}
        named_steps = {name: _name_step(name, expression) for name, expression in assignments.items()}
        shifted = [name for name, expression in assignments.items() if _is_shift(name, expression)]
        # Without reactions, only another connection can have changed a column that was not assigned.
        writable = {} if self._has_reactions else assignments

        def describe_values(values: Mapping[str, object]) -> dict[str, Sequence[str]]:
            return {name: digests.describe(value, name, utc_offset=reader.utc_offset) for name, value in values.items()}

        for position, (key, old_row, new_row) in enumerate(differences):
            row = digests.identify(reader.database, table.reference, *map(str, key))
            before = {} if old_row is None else reader.decode(table, old_row)
            after = {} if new_row is None else reader.decode(table, new_row)
            if old_row is None:
                keys = _list_generated_keys(table, after)
                change = RowChange(
                    table.name, row, None, describe_values(after), keys=keys, references=table.references
                )
                yield self._add_details(change, after) if position < _MAX_DETAILED_ROWS else change
            elif new_row is None:
                yield RowChange(table.name, row, describe_values(before), None)
            else:
                changed = {name: after[name] for name in writable or after if after.get(name) != before.get(name)}
                amounts = _describe_steps(before, changed, digests)
                steps = amounts | {name: step for name, step in named_steps.items() if step and name in changed}
                values = describe_values(changed)
                # A time that is moved by a few seconds is a new time, although it is as many minutes from now.
                values |= {name: values[name][:1] for name in shifted if name in values}
                values |= {name: (*values[name], _OWN_TASK) for name in changed if _is_own_task_id(changed[name])}
                change = RowChange(
                    table.name,
                    row,
                    describe_values(before),
                    values,
                    steps,
                    references=table.references,
                    unit_steps=_find_unit_steps(before, changed),
                    amounts={name: amount for name, amount in amounts.items() if steps[name] == OWN_VALUE},
                )
                written = changed | {name: after[name] for name in assignments if after.get(name) in ("", 0)}
                yield self._add_details(change, written) if position < _MAX_DETAILED_ROWS else change

    def _add_details(self, change: RowChange, values: Mapping[str, object]) -> RowChange:
        """Add the parts of a row's new values, and its leases."""
        leases = {}
        for column, digests in (change.after or {}).items():
            may_be_time = len(digests) != 1
            if not (may_be_time and _may_be_lease(column, self._statement.tokens)):
                continue
            for time in self._digests.find_times(values[column], column, self._reader.utc_offset):
                if time.is_present or time.lead:
                    leases[column] = 0 if time.is_present else round(time.lead)
        blanks = {f"{BLANK} {column}": "" for column, value in values.items() if value in ("", 0)}
        return change._replace(parts=describe_parts(self._digests, values) | blanks, leases=leases)


def _is_own_task_id(value: object) -> bool:
    run = current_run.get()
    return bool(run and run.task and isinstance(value, (str, UUID)) and normalise(value) == normalise(run.task))


def _may_be_lease(column: str, tokens: Tokens) -> bool:
    """Return whether a claim may end with time. `WHERE started_at < ?` says so, and `claimed_at IS NULL` alone not."""
    uses = {get_word(tokens, index + 1) for index, token in enumerate(tokens) if token.text == column}
    if any(use.startswith(("<", ">")) for use in uses):
        return True
    return "is" not in uses and is_lease_name(column)


def _name_step(column: str, expression: Tokens) -> str:
    """Return QUERIED for a subquery, OWN_VALUE for an assignment such as `n = n * 2`, and otherwise ""."""
    reads_itself = any(token.is_identifier and token.text == column for token in expression)
    if _is_shift(column, expression):
        return OWN_VALUE
    if has_word(expression, "select"):
        return QUERIED
    return OWN_VALUE if reads_itself and not has_word(expression, "excluded", "values", "new") else ""


def _is_shift(column: str, expression: Tokens) -> bool:
    """Return whether an assignment adds something to its own column, or subtracts from it."""
    terms = simplify_expression(expression)
    return get_word(terms, 1) in ("+", "-") and terms[0].is_identifier and terms[0].text == column


def _list_generated_keys(table: Table, values: Mapping[str, object]) -> list[str]:
    """Return a row's serial, its unique UUIDs, and its primary key unless that is data, like an invoice's number."""
    unique_columns = [key[0].lower() for key in table.unique_keys if len(key) == 1]
    columns = {column for column in unique_columns if _UUID.fullmatch(normalise(values.get(column)))}
    columns.add(table.serial.lower())
    if len(table.key) == 1:
        primary = table.key[0].lower()
        if is_key_name(primary) or _TOKEN.search(normalise(values.get(primary))):
            columns.add(primary)
    return [column for column in values if column in columns]


def _describe_steps(before: Mapping[str, Any], changed: Mapping[str, Any], digests: Digests) -> dict[str, str]:
    """Return the digest of the difference of each number that changed. Rounding hides the errors of floats."""
    steps = {}
    for name, value in changed.items():
        if {type(value), type(before[name])} <= {int, float, Decimal}:
            steps[name] = digests.identify(f"{float(value) - float(before[name]):.6g}")
    return steps


def _find_unit_steps(before: Mapping[str, Any], changed: Mapping[str, Any]) -> dict[str, int]:
    """Return the columns that changed by exactly one, each with 1 or -1. A counter may begin as NULL."""
    steps = {}
    for name, value in changed.items():
        old_value = before[name] or 0
        if {type(value), type(old_value)} <= {int, float, Decimal} and value in (old_value + 1, old_value - 1):
            steps[name] = 1 if value > old_value else -1
    return steps
