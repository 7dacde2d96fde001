"""Select the rows that a plain write names, so that the size of its table does not matter."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from celery_accounting.effects.digests import normalise
from celery_accounting.effects.sql.rows.reach import Link
from celery_accounting.effects.sql.rows.reader import KEYS_PER_QUERY, Query, Reader, Table
from celery_accounting.effects.sql.statements import Statement, is_repeatable
from celery_accounting.effects.sql.tokens import Tokens, find_word, get_word, read_value, simplify_expression


def select_direct_rows(
    reader: Reader, table: Table, statement: Statement, parameter_sets: Sequence[Any]
) -> list[Query] | None:
    """Return the sources of the rows that a write may change or add; None if only the whole table would do."""
    if not table.key or not parameter_sets:
        return None
    if reader.locks_reads and (statement.inserts or _has_join(statement)):
        return None  # an insert searches for nothing, and the query for a join may get another plan
    if statement.inserts:
        return _select_inserted_rows(reader, table, statement, parameter_sets)
    changes_key = any(column.lower() in statement.assignments for column in table.key)
    if changes_key or not is_repeatable(statement.condition):
        return None
    return [_select_matching_rows(statement, parameters) for parameters in parameter_sets]


def select_linked_rows(
    reader: Reader, table: Table, link: Link, statement: Statement, parameter_sets: Sequence[Any]
) -> list[Query] | None:
    """Return the sources of the rows that a link ties to a write's direct rows; None if they are not known yet."""
    is_known = link.column in table.columns and link.source not in statement.assignments and not statement.overwrites
    if not is_known or not table.key:
        return None
    if not statement.inserts:
        match = f"{table.reference} WHERE {reader.quote(link.column)} IN (SELECT {reader.quote(link.source)} FROM"
        direct_sources = [_select_matching_rows(statement, parameters) for parameters in parameter_sets]
        return [Query(f"{match} {text})", parameters) for text, parameters in direct_sources]
    inserted = [dict(zip(statement.columns, row)) for row in statement.rows]
    if not inserted or not all(_has_key(row, [link.source]) for row in inserted):
        return None
    rows = [{link.column: row[link.source]} for row in inserted]
    sources: list[Query] = []
    for parameters in parameter_sets:
        sources += _select_by_keys(reader, table, rows, [[link.column]], parameters)
    return sources


def _has_join(statement: Statement) -> bool:
    return get_word(statement.condition, 0) in ("from", "using")


def _select_matching_rows(statement: Statement, parameters: Any) -> Query:
    """Return the source of the rows that the condition of an update or a delete matches."""
    renderer = _Renderer(parameters)
    relation = renderer.render(statement.relation)
    condition = statement.condition[: find_word(statement.condition, "order")]
    if _has_join(statement):
        return renderer.make_query(f"{relation} WHERE EXISTS (SELECT 1 FROM {renderer.render(condition[1:])})")
    return renderer.make_query(f"{relation} {renderer.render(condition)}")


def _select_inserted_rows(
    reader: Reader, table: Table, statement: Statement, parameter_sets: Sequence[Any]
) -> list[Query] | None:
    """Find new rows by the table's serial or by their key, and the rows of a conflict by each unique key."""
    rows = _name_values(table, statement)
    given_keys = [key for key in table.unique_keys if rows and all(_has_key(row, key) for row in rows)]
    listed_columns = _list_columns(table, statement)
    gets_serial = bool(table.serial) and table.serial.lower() not in listed_columns
    if not gets_serial and not given_keys:
        return None
    if statement.overwrites:
        other_keys = [key for key in table.unique_keys if key not in given_keys]
        is_key_generated = len(table.key) == 1 and table.key[0].lower() not in listed_columns
        if any(key != table.key or not is_key_generated for key in other_keys):
            return None
    sources = [reader.select_future_rows(table)] if table.serial else []
    if given_keys and (statement.overwrites or not gets_serial):
        for parameters in parameter_sets:
            sources += _select_by_keys(reader, table, rows, given_keys, parameters)
    return sources


def _select_by_keys(
    reader: Reader, table: Table, rows: Sequence[Mapping[str, Tokens]], keys: Sequence[Sequence[str]], parameters: Any
) -> Iterator[Query]:
    """Yield the sources of the stored rows that share any of these keys with a row of `VALUES`."""
    for key in keys:
        for start in range(0, len(rows), KEYS_PER_QUERY):
            renderer = _Renderer(parameters)
            matches = []
            for row in rows[start : start + KEYS_PER_QUERY]:
                equalities = [f"{reader.quote(column)} = ({renderer.render(row[column.lower()])})" for column in key]
                matches.append(" AND ".join(equalities))
            yield renderer.make_query(f"{table.reference} WHERE {' OR '.join(matches)}")


def _list_columns(table: Table, statement: Statement) -> Sequence[str]:
    """Return the columns to which an insert gives values."""
    return statement.columns or [column.lower() for column in table.columns]


def _name_values(table: Table, statement: Statement) -> list[dict[str, Tokens]]:
    columns = _list_columns(table, statement)
    return [dict(zip(columns, row)) for row in statement.rows]


def _has_key(row: Mapping[str, Tokens], key: Sequence[str]) -> bool:
    return all(column.lower() in row and is_repeatable(row[column.lower()]) for column in key)


class GivenRow(NamedTuple):
    """The row that an upsert leaves, as far as its statement decides that."""

    key: Sequence[object]
    values: Mapping[str, object]  # those that it overwrites, by column


def read_given_row(table: Table, statement: Statement, parameter_sets: Sequence[Any]) -> GivenRow | None:
    """Return the row of an upsert; None if it has several, a NULL in its key, or a value that the database computes."""
    rows = _name_values(table, statement)
    if not statement.overwrites or len(rows) != 1 or len(parameter_sets) != 1:
        return None

    def read_values(expressions: Mapping[str, Tokens]) -> dict[str, object]:
        terms = {column: simplify_expression(expression) for column, expression in expressions.items()}
        plain = {column: tokens[0] for column, tokens in terms.items() if len(tokens) == 1 and tokens[0].is_value}
        return {column: read_value(token, parameter_sets[0]) for column, token in plain.items()}

    inserted = read_values(rows[0])
    values = read_values(statement.assignments)
    for column, expression in statement.assignments.items():
        if column in inserted and [token.text for token in expression] == ["excluded", ".", column]:
            values[column] = inserted[column]
    keys = [[inserted.get(column.lower()) for column in key] for key in table.unique_keys]
    keys = [key for key in keys if None not in key]
    is_plain = values.keys() == statement.assignments.keys() and values.items() <= inserted.items()
    return GivenRow(keys[0], values) if len(keys) == 1 and is_plain else None


class GivenValues:
    """The plain values of an insert, by which its rows differ from those that another connection adds meanwhile."""

    def __init__(self, table: Table, statement: Statement, parameter_sets: Sequence[Any]) -> None:
        self._texts_by_column: dict[str, set[str]] = {}
        rows = _name_values(table, statement)
        for column in rows[0] if rows else ():
            expressions = [simplify_expression(row[column]) for row in rows]
            if all(len(expression) == 1 and expression[0].is_value for expression in expressions):
                values = [read_value(token, parameters) for parameters in parameter_sets for (token,) in expressions]
                self._texts_by_column[column] = set(map(normalise, values))

    def count_matches(self, stored: Mapping[str, object]) -> int:
        """Return how many columns of a stored row have a given value. The database may have converted the others."""
        columns = self._texts_by_column.items()
        return len([column for column, texts in columns if normalise(stored.get(column)) in texts])


class _Renderer:
    """Turns parts of a statement back into text, and collects the parameters that they use."""

    def __init__(self, parameters: Any) -> None:
        self._parameters = parameters
        self._is_positional = bool(parameters) and not hasattr(parameters, "keys")
        self._values: list[object] = []

    def render(self, tokens: Tokens) -> str:
        pieces = []
        for token in tokens:
            if token.kind == "parameter" and self._is_positional:
                self._values.append(read_value(token, self._parameters))
                pieces.append(self._renumber(token.source.lstrip()))
            else:
                pieces.append(token.source)
        return "".join(pieces)

    def make_query(self, text: str) -> Query:
        return Query(text, tuple(self._values) if self._is_positional else self._parameters)

    def _renumber(self, placeholder: str) -> str:
        """Return the placeholder of the latest value, in the statement's own style."""
        if placeholder.startswith("$"):
            return f" ${len(self._values)}"
        return f" {placeholder}" if placeholder.startswith("%") else " ?"
