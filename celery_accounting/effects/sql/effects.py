"""Describe an SQL write as an effect. Its text says only what is certain, and its observed rows say the rest."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any

from celery_accounting.effects.digests import Digests, make_unknown
from celery_accounting.effects.parts import describe_parts
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import Caller
from celery_accounting.effects.sql.rows.selection import GivenRow
from celery_accounting.effects.sql.statements import Statement, is_repeatable
from celery_accounting.effects.sql.tokens import Tokens, has_word, read_value, simplify_expression


def describe_write(statement: Statement, parameter_sets: Sequence[Any], caller: Caller) -> Effect:
    """Return a write's effect, without its rows. Its `values` only name the columns of the `SET` clause."""
    action = _choose_action(statement, parameter_sets)
    target = f"{statement.function}()" if statement.function else statement.name
    digests = caller.digests
    if not digests or not parameter_sets:
        return caller.make_effect(EffectKind.SQL, target, action)
    columns = {digests.identify_column(target, column): () for column in statement.assignments}
    item = _identify_rows(statement, parameter_sets, digests)
    return caller.make_effect(EffectKind.SQL, target, action, item, columns)


def describe_given_row(effect: Effect, row: GivenRow, digests: Digests) -> Effect:
    """Give an upsert its key and its values, so that it is compared like a `SET` in Redis."""
    values = {}
    for column, value in row.values.items():
        if value_digests := digests.describe(value, column):
            values[digests.identify_column(effect.target, column)] = value_digests
    item = digests.identify(effect.target, *row.key)
    return effect._replace(item=item, values=values, parts=describe_parts(digests, row.values))


def _choose_action(statement: Statement, parameter_sets: Sequence[Any]) -> Action:
    """Return ADD only for a plain insert and for an increment, whose repeats certainly add something."""
    if statement.inserts and not statement.overwrites:
        return Action.ADD
    for column, expression in statement.assignments.items():
        for terms in _fill_inserted_values(statement, simplify_expression(expression)):
            if any(_is_increment(column, terms, parameters) for parameters in parameter_sets):
                return Action.ADD
    if statement.first_word in ("delete", "truncate"):
        return Action.REMOVE
    return Action.SET


def _fill_inserted_values(statement: Statement, terms: Tokens) -> Iterator[Tokens]:
    """Yield an assignment, and then the same with each inserted value in place of `excluded.n` or `VALUES(n)`."""
    yield terms
    for index, term in enumerate(terms[:-1]):
        if term.text not in ("excluded", "values", "new"):
            continue
        for row in statement.rows:
            named = [value for name, value in zip(statement.columns, row) if name == terms[index + 1].text]
            for value in named if statement.columns else row:  # without a list of columns, it may be any
                yield [*terms[:index], *simplify_expression(value), *terms[index + 2 :]]


def _is_increment(column: str, terms: Tokens, parameters: Any) -> bool:
    """Return whether an assignment is `n = n + 1`, `n = 1 + n` or `n = n - 1`, with any number but 0."""
    if len(terms) != 3 or terms[1].word not in ("+", "-"):
        return False
    if terms[1].word == "+" and terms[0].is_value:
        terms = terms[::-1]
    amount = read_value(terms[2], parameters)
    is_own_column = terms[0].is_identifier and terms[0].text == column
    return is_own_column and isinstance(amount, (int, float, Decimal)) and amount != 0


def _identify_rows(statement: Statement, parameter_sets: Sequence[Any], digests: Digests) -> str:
    """Digest the values of an insert, or the condition of an update or a delete.

    A condition that may choose other rows each time, such as one with `LIMIT`, equals no other.
    """
    if statement.inserts:
        values = [token for token in statement.tokens if token.is_value]
        return digests.identify_content(statement.name, _read_values(values, parameter_sets))
    is_plain = statement.relation and not has_word(statement.condition, "select")
    if not is_plain or not is_repeatable(statement.condition):
        return digests.identify(make_unknown())
    condition = simplify_expression(statement.condition)
    return digests.identify_condition(statement.name, _read_values(condition, parameter_sets))


def _read_values(tokens: Tokens, parameter_sets: Sequence[Any]) -> list[object]:
    return [read_value(token, parameters) for parameters in parameter_sets for token in tokens]
