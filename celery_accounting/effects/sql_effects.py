"""Combine a parsed SQL write with its parameters, to give the digests of its rows and values."""

from __future__ import annotations

import re
import time
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from celery_accounting.effects.digests import Digests, make_unknown
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import Caller
from celery_accounting.effects.sql import NOW_FUNCTIONS, RANDOM_FUNCTIONS, Statement, get_excluded_column
from celery_accounting.effects.sql_tokens import Token, Tokens, has_word

_MAX_ROWS = 200  # rows of a statement that are described separately
_CONSTANTS = {"null": None, "true": True, "false": False}
_QUOTED_OFFSET = re.compile(r"'[+-]?\d")  # as in SQLite's `datetime('now', '+1 day')`

_Values = Sequence[tuple[str, object]]  # columns with their values


class _Row(NamedTuple):
    """One row of a statement, with one set of parameters."""

    parameters: Any
    inserted: Mapping[str, object]  # its values by column; empty unless the statement has `VALUES`


def describe_write(statement: Statement, parameter_sets: Sequence[Any], caller: Caller) -> list[Effect]:
    """Return a write's effects: one for a plain insert, and otherwise one for each row or condition."""
    if not caller.digests or not parameter_sets:
        return [_make_effect(statement, caller, statement.action)]
    rows = _evaluate_rows(statement, parameter_sets)
    if statement.rows and not statement.assignments:
        return [_describe_insert(statement, rows, caller)]
    return _describe_changes(statement, rows, caller)


def _evaluate_rows(statement: Statement, parameter_sets: Sequence[Any]) -> list[_Row]:
    """Return each row of `VALUES` for each set of parameters. Without `VALUES`, a set gives one row."""
    if not statement.rows:
        return [_Row(parameters, {}) for parameters in parameter_sets]
    rows = []
    for parameters in parameter_sets:
        for fields in statement.rows:
            inserted = {column: _evaluate_expression(expression, parameters) for column, expression in fields}
            rows.append(_Row(parameters, inserted))
    return rows


def _describe_insert(statement: Statement, rows: Sequence[_Row], caller: Caller) -> Effect:
    item = caller.digests.identify_content(statement.name, [row.inserted for row in rows])
    fields = [field for row in rows[:_MAX_ROWS] for field in row.inserted.items()]
    return _make_effect(statement, caller, statement.action, item, fields)


def _describe_changes(statement: Statement, rows: Sequence[_Row], caller: Caller) -> list[Effect]:
    """Return the effects of an update, a delete or an upsert. Too many rows are merged into one effect."""
    digests = caller.digests
    action = statement.action
    keys: list[object] = []
    assigned_by_row: list[_Values] = []
    for row in rows:
        assigned = _evaluate_assignments(statement, row) if action is Action.SET else []
        if row.inserted and _differs_from_insert(assigned, row, digests):
            action = Action.UNSURE
        keys.append(_evaluate_key(statement, row))
        assigned_by_row.append(assigned)
    if len(rows) > _MAX_ROWS:
        keys = [keys]
        assigned_by_row = [[("*", assigned_by_row)]]

    identify = digests.identify if statement.conflict_key else digests.identify_condition
    return [
        _make_effect(statement, caller, action, identify(statement.name, key), assigned)
        for key, assigned in zip(keys, assigned_by_row)
    ]


def _evaluate_assignments(statement: Statement, row: _Row) -> _Values:
    """Return the value that the `SET` clause gives to each column."""
    assigned = []
    for column, expression in statement.assignments:
        if excluded_column := get_excluded_column(expression):
            value = row.inserted.get(excluded_column)
        else:
            value = _evaluate_expression(expression, row.parameters, row.inserted)
        assigned.append((column, value))
    return assigned


def _differs_from_insert(assigned: _Values, row: _Row, digests: Digests) -> bool:
    """Return whether a repeated upsert would assign other values than the first run inserted."""
    for column, value in assigned:
        value_digests = digests.describe(value)  # empty for the present time, which does not count
        if value_digests and value_digests != digests.describe(row.inserted.get(column)):
            return True
    return False


def _evaluate_key(statement: Statement, row: _Row) -> list[object]:
    """Return what selects the changed rows: an upsert's unique key, or else the condition."""
    if statement.conflict_key:
        return [row.inserted[column] for column in statement.conflict_key]
    return _substitute_values(statement.condition, row.parameters)


def _make_effect(statement: Statement, caller: Caller, action: Action, item: str = "", fields: _Values = ()) -> Effect:
    table = statement.name
    digests = caller.digests
    values: dict[str, tuple[str, ...]] = {}
    if digests and action is not Action.SET:
        # The database computes the assigned values, so their columns are listed without digests.
        values = {digests.identify_column(table, column): () for column, _expression in statement.assignments}
    values |= digests.describe_fields(table, fields, are_columns=True)
    return caller.make_effect(EffectKind.SQL, table, action, item, values)


def _evaluate_expression(tokens: Tokens, parameters: Any, inserted: Mapping[str, object] | None = None) -> object:
    """Return the value of a literal, a parameter or `now()`.

    Any other expression gives a list that stands for its value: its tokens, followed by the
    `inserted` values of the columns that it names.
    """
    if len(tokens) == 1 and tokens[0].kind == "parameter":
        return _read_parameter(tokens[0], parameters)
    bare = _strip_cast(tokens)
    if any(token.word in RANDOM_FUNCTIONS for token in bare):
        return make_unknown()
    if _is_now(bare):
        return time.time()
    if len(bare) == 2 and bare[0].word == "-" and bare[1].kind == "number":
        return -Decimal(bare[1].text)
    if len(bare) == 1:
        return _read_value(bare[0], parameters)
    values = _substitute_values(tokens, parameters)
    if inserted:
        values += [inserted[token.text] for token in tokens if token.text in inserted]
    return values


def _strip_cast(tokens: Tokens) -> Tokens:
    """Drop an expression's parentheses, and reduce `x::type` or `CAST(x AS type)` to `x`."""
    bare = [token for token in tokens if token.word not in ("(", ")", "cast")]
    suffix = bare[1:]
    is_cast = suffix and (suffix[0].kind == "cast" or suffix[0].word == "as")
    if not is_cast:
        return bare
    has_more_terms = _has_parameter(suffix) or has_word(suffix, "+", "-", "*", "/", "|")
    return bare if has_more_terms else bare[:1]


def _is_now(tokens: Tokens) -> bool:
    """Return whether an expression is the current time in any format, with nothing added."""
    texts = [token.text.lower() for token in tokens]
    has_now = "'now'" in texts or has_word(tokens, "unixepoch", *NOW_FUNCTIONS)
    if not has_now or "case" in texts or _has_parameter(tokens):
        return False
    has_offset = any(text in ("+", "-", "interval") or _QUOTED_OFFSET.match(text) for text in texts)
    return not has_offset


def _has_parameter(tokens: Tokens) -> bool:
    return any(token.kind == "parameter" for token in tokens)


def _substitute_values(tokens: Tokens, parameters: Any) -> list[object]:
    """Return a clause with its values, without quotes or table names: `("t"."id" = ?)` gives `["id", "=", 7]`."""
    values = []
    for index, token in enumerate(tokens):
        is_qualifier = index + 1 < len(tokens) and tokens[index + 1].text == "."
        if not is_qualifier and token.text not in ("(", ")", "."):
            values.append(_read_value(token, parameters))
    return values


def _read_value(token: Token, parameters: Any) -> object:
    """Return the value of a parameter or a literal, and the text of any other token."""
    if token.kind == "parameter":
        return _read_parameter(token, parameters)
    if token.kind == "text":
        opening_quote = token.text.find("'")
        return token.text[opening_quote + 1 : -1].replace("''", "'")
    if token.kind == "number":
        return Decimal(token.text)
    return _CONSTANTS.get(token.word, token.text)


def _read_parameter(token: Token, parameters: Any) -> object:
    """Look up a placeholder's value in a mapping or a sequence of parameters."""
    key = token.key
    try:
        if hasattr(parameters, "keys"):
            name = key if isinstance(key, str) else str(key + 1)  # `:1` has the index 0
            return parameters[name]
        index = key if isinstance(key, int) else int(token.text)  # a name counts by its position
        return parameters[index]
    except (LookupError, TypeError):
        # An anonymous placeholder without a value is really an operator, such as PostgreSQL's `?`.
        is_anonymous = key == int(token.text)
        return "?" if is_anonymous else make_unknown()
