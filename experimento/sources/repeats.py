"""Decide whether a query or a command could list an id twice. If it cannot, one line for each id rules out no repeat.

An order that is shipped twice still has one row in `SELECT id FROM orders`, because `id` is that table's key. Without a
key, `WHERE state = 'shipped'` may just as well select a row that was updated twice, unless some id has several rows.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import sqlglot
from sqlglot import exp

from comun.errors import SuiteError
from experimento.sources.sql import drop_ids, read_database

_DIALECTS = {"postgresql": "postgres", "mariadb": "mysql", "mssql": "tsql"}  # SQLAlchemy's names that sqlglot lacks
_SAMPLE = 10_000  # rows in which a table must have some id twice
_PROGRAM = r"(?:^|[|;&(])\s*"  # what precedes the name of a program
_LISTS_ONCE = re.compile(
    "|".join(
        (
            r"\bsort\b[^|;&]*\s(?:-[a-z]*u[a-z]*|--unique)\b",
            r"\buniq(?:ue)?\b(?![-_.])|!\w+\[[^]]+\]\+\+",  # also of jq, PowerShell and awk
            rf"{_PROGRAM}(?:ls|dir|find|Get-ChildItem)\b(?!.*\b(?:cat|grep|xargs)\b)",  # a folder has each name once
            r"\b(?:redis|valkey)-cli\b.*\s(?:smembers|hkeys|keys|zrange\w*|--scan)\b",
            r"\bselect\s.*\sfrom\s",  # the keys of its tables are unknown
        )
    ),
    re.IGNORECASE | re.DOTALL,
)


class _Column(NamedTuple):
    source: str  # its table's alias; empty if the query does not say
    name: str


def can_command_repeat(command: str) -> bool:
    """Return False for a command that plainly lists each id once, such as `sort -u done.txt` or `ls out`."""
    return not _LISTS_ONCE.search(command)


def can_query_repeat(database: str, query: str, folder: Path) -> bool:
    """Return whether two rows of a query can have the same first column; False if that cannot be found out."""

    def examine(connection: Any) -> bool:
        reader = _QueryReader(connection)
        return reader.can_repeat(reader.parse(drop_ids(query)), "", {})

    with suppress(SuiteError, sqlglot.errors.SqlglotError):
        return read_database(database, folder, examine, during_load=True)
    return False


class _QueryReader:
    """Follows a column of a query to the unique keys of one database."""

    def __init__(self, connection: Any) -> None:
        from sqlalchemy import inspect  # noqa: PLC0415 a tenth of a second

        self._connection = connection
        self._schema = inspect(connection)
        self._dialect = connection.dialect.name

    def parse(self, text: str) -> exp.Expr:
        dialect = _DIALECTS.get(self._dialect, self._dialect)
        return sqlglot.parse_one(text, read=dialect if sqlglot.Dialect.get(dialect) else None)

    def can_repeat(
        self, query: exp.Expr, output: str, named: Mapping[str, exp.Expr], *, is_filtered: bool = False
    ) -> bool:
        """Return whether the column `output`, or else the first, can repeat.

        `named` has the queries of `WITH`. `is_filtered`: an outer query selects by more than the id.
        """
        query = query.unnest()
        if isinstance(query, exp.Query):
            named = {**named, **{cte.alias.lower(): cte.this for cte in query.ctes}}
        if isinstance(query, exp.Union) and not query.args.get("distinct"):
            return any(
                self.can_repeat(part, output, named, is_filtered=is_filtered) for part in (query.left, query.right)
            )
        if not isinstance(query, exp.Select) or query.args.get("distinct") or query.args.get("group"):
            return False

        selected = query.selects[0]
        if output:
            matches = (column for column in query.selects if column.alias_or_name.lower() == output)
            selected = next(matches, exp.column(output))  # a `*` passes it on
        joins = query.args.get("joins", ())
        sources = [clause.this for clause in (query.args.get("from_"), *joins) if clause]
        if selected.is_star and sources:
            selected = exp.column(self._list_columns(sources[0], named)[0], sources[0].alias_or_name)
        known = _find_columns(selected)
        equalities = list(_iter_equalities(query))
        id_names = {column.name for column in known}
        is_filtered |= any({column.name for column in _find_columns(term)} - id_names for term in _iter_filters(query))
        constants = {column.name for one, other in equalities if not other for column in one} if is_filtered else None

        # The id fixes one row of some tables, and their columns fix rows of others. Any other table can add a row.
        while True:
            size = len(known), len(sources)
            for one, other in equalities:
                known |= one if other <= known else set()
            for source in [source for source in sources if self._has_one_row(source, known, named, constants)]:
                sources.remove(source)
                names = self._list_columns(source, named)
                known |= {_Column(alias, name) for name in names for alias in ("", source.alias_or_name.lower())}
            if size == (len(known), len(sources)):
                return bool(sources)

    def _has_one_row(
        self, source: exp.Expr, known: set[_Column], named: Mapping[str, exp.Expr], constants: set[str] | None
    ) -> bool:
        """Return whether a table, view or subquery has at most one row for given values of the `known` columns.

        `constants` are the columns that a filter compares with a value; None if the query has no filter.
        """
        is_filtered = constants is not None
        names = {column.name for column in known if column.source in ("", source.alias_or_name.lower())}
        names.intersection_update([*self._list_columns(source, named), "rowid"])
        if inner := self._find_inner_query(source, named):
            others = {name: query for name, query in named.items() if query is not inner}  # it may be recursive
            return not all(self.can_repeat(inner, name, others, is_filtered=is_filtered) for name in names)
        if not isinstance(source, exp.Table) or not source.name:  # a function, such as `json_each`
            return False
        if "rowid" in names or any(key <= names for key in self._list_keys(source)):
            return True
        ids = names - (constants or set())
        return is_filtered and bool(ids) and not self._has_repeated_value(source, ids)

    def _has_repeated_value(self, table: exp.Table, names: set[str]) -> bool:
        """Return whether two of a table's first rows agree in these columns, as in a table of events."""
        from sqlalchemy import sql  # noqa: PLC0415 a tenth of a second

        name, schema = self._locate(table)
        spelled = [column["name"] for column in self._schema.get_columns(name, schema)]
        columns: list[Any] = [sql.column(column) for column in spelled if column.lower() in names]
        rows = self._connection.execute(sql.table(name, *columns, schema=schema).select().limit(_SAMPLE))
        values = [repr(row) for row in rows if None not in row]
        return len(set(values)) < len(values)

    def _find_inner_query(self, source: exp.Expr, named: Mapping[str, exp.Expr]) -> exp.Expr | None:
        if isinstance(source, exp.Subquery):
            return source.unnest()
        if not isinstance(source, exp.Table) or source.name.lower() in named:
            return named.get(source.name.lower())
        name, schema = self._locate(source)
        if name not in self._schema.get_view_names(schema):
            return None
        definition = self.parse(self._schema.get_view_definition(name, schema))
        return definition.expression if isinstance(definition, exp.Create) else definition

    def _list_columns(self, source: exp.Expr, named: Mapping[str, exp.Expr]) -> list[str]:
        if isinstance(source, exp.Table) and source.name and source.name.lower() not in named:
            return [column["name"].lower() for column in self._schema.get_columns(*self._locate(source))]
        inner = self._find_inner_query(source, named)
        if not isinstance(inner, exp.Query):
            return [""]
        if inner.is_star and (clause := inner.find(exp.From)):
            return self._list_columns(clause.this, {name: query for name, query in named.items() if query is not inner})
        return [name.lower() for name in inner.named_selects]

    def _list_keys(self, table: exp.Table) -> list[set[str]]:
        """Return the columns of each primary key, unique constraint and unique index."""
        place = self._locate(table)
        keys = [self._schema.get_pk_constraint(*place)["constrained_columns"]]
        indexes = self._schema.get_indexes(*place, include_auto_indexes=True)  # SQLite's are those of `UNIQUE`
        keys += [index["column_names"] for index in indexes if index["unique"]]
        return [{name.lower() for name in key} for key in keys if key and all(key)]

    def _locate(self, table: exp.Table) -> tuple[str, str | None]:
        """Return a table's name as the database spells it, and its schema."""
        schema = table.db or None
        names = [*self._schema.get_table_names(schema), *self._schema.get_view_names(schema)]
        return next((name for name in names if name.lower() == table.name.lower()), table.name), schema


def _find_columns(expression: exp.Expr) -> set[_Column]:
    return {_Column(column.table.lower(), column.name.lower()) for column in expression.find_all(exp.Column)}


def _iter_terms(query: exp.Select) -> Iterator[exp.Expr]:
    """Yield the conditions that every row meets: those that `AND` joins in `WHERE` and `ON`."""
    where = query.args.get("where")
    conditions = [where.this] if where else []
    conditions += filter(None, (join.args.get("on") for join in query.args.get("joins", ())))
    while conditions:
        term = conditions.pop().unnest()
        if isinstance(term, exp.And):
            conditions += [term.left, term.right]
        else:
            yield term


def _iter_filters(query: exp.Select) -> Iterator[exp.Expr]:
    """Yield the conditions that do not merely join two tables."""
    for term in _iter_terms(query):
        if not (isinstance(term, exp.EQ) and _find_columns(term.left) and _find_columns(term.right)):
            yield term


def _iter_equalities(query: exp.Select) -> Iterator[tuple[set[_Column], set[_Column]]]:
    """Yield the columns of both sides of each `=` that every row meets, both ways round. A constant has none."""
    for join in query.args.get("joins", ()):
        for name in (identifier.name.lower() for identifier in join.args.get("using", ())):
            yield {_Column(join.alias_or_name.lower(), name)}, {_Column("", name)}
    for term in _iter_terms(query):
        if isinstance(term, exp.EQ):
            one, other = map(_find_columns, (term.left, term.right))
            yield one, other
            yield other, one
