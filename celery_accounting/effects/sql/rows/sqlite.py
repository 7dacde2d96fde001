"""Read the rows of an SQLite database.

SQLite has one writer at a time. While the application's connection has the write lock, every
difference is its own. In autocommit mode, `PRAGMA data_version` shows whether anyone else wrote.

A transaction that reads before its first write fails at once if it then finds the database busy.
So the rows before that write are read afterwards, by a second connection, which still sees them.
"""

from __future__ import annotations

from _sqlite3 import Connection, Cursor, Error
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

from celery_accounting.effects.record import Obstacle
from celery_accounting.effects.sql.rows.reader import (
    ALL_EVENTS,
    Catalog,
    Difference,
    Query,
    Reader,
    Rows,
    Table,
    TableName,
    UnreadableError,
    group_index_columns,
    run_on_cursor,
)
from celery_accounting.effects.sql.tokens import find_word, get_word, tokenize

_BUSY_TIMEOUT = 0.2  # seconds that the second connection waits, perhaps for the application's own lock
_ROWS_PER_QUERY = 1_000  # without WAL, a commit waits until a read has ended
_ROWID = "_rowid_"
_HIDDEN_COLUMN = 1  # in `PRAGMA table_xinfo`, a virtual table's own column


class LockHolder(Protocol):
    has_write_lock: bool


class SqliteReader(Reader):
    """Reads around a write to `table`. `transaction` is None if the write commits by itself."""

    placeholder = "?"

    def __init__(self, connection: Any, table: str, transaction: LockHolder | None) -> None:
        self.reads_past = transaction is not None and not transaction.has_write_lock
        self._table = table
        self._transaction = transaction
        self._application = connection
        self._connection = connection  # the one that reads rows now
        self._files: dict[str, str] = {}  # by schema; empty for a temporary one
        self._data_versions: object = None

    @contextmanager
    def read_before(self) -> Iterator[None]:
        self._files = {schema: path for _number, schema, path in self.fetch("PRAGMA database_list")}
        self.database = Path(self._files["main"]).name
        if self._is_temporary_write():
            self._files = {"temp": ""}
        elif self._transaction and not self._transaction.has_write_lock:
            if self._files.keys() - {"main", "temp"}:  # the write has locked only one of the attached databases
                raise UnreadableError(Obstacle.DATABASE)
            self._transaction.has_write_lock = True
        self.catalog_key = (*self._files.items(), *self._read_pragma("schema_version"))
        if not self.reads_past or "main" not in self._files:
            yield
            return
        try:
            self._open_second_connection()
            yield
        finally:
            if self._connection is not self._application:
                self._connection.close()
            self._connection = self._application

    @contextmanager
    def read_after(self) -> Iterator[None]:
        yield

    def load_catalog(self) -> Catalog:
        catalog = Catalog()
        with self._use_application():  # only it sees its temporary tables and triggers
            for schema in sorted(self._files, key=lambda schema: schema != "temp"):  # as SQLite resolves a name
                objects = self.fetch(f"SELECT +type, +tbl_name, +sql FROM {self.quote(schema)}.sqlite_master")
                for kind, table, source in objects:
                    if kind == "table":
                        self._add_table(catalog, schema, table, source)
                    elif kind == "view":
                        catalog.views[table.lower()] = "triggers_only"  # a write to it only runs its triggers
                    elif kind == "trigger":
                        _add_trigger(catalog, table, source)
        return catalog

    def load_table(self, name: TableName) -> Table:
        location = (name.name, name.schema)
        columns = self.fetch(
            f"SELECT name, pk FROM pragma_table_xinfo(?, ?) WHERE hidden != {_HIDDEN_COLUMN}", location
        )
        indexes = self.fetch('SELECT name, origin FROM pragma_index_list(?, ?) WHERE "unique"', location)
        index_columns: list[Any] = []
        for index, _origin in indexes:
            index_columns += self.fetch("SELECT ?, name FROM pragma_index_info(?, ?)", (index, index, name.schema))
        unique_keys = list(group_index_columns(index_columns).values())
        key = [column for column, position in columns if position]
        reference = self.quote(name.schema, name.name)
        if key and all(origin != "pk" for _index, origin in indexes):  # `INTEGER PRIMARY KEY` is the rowid
            serial = key[0]
            unique_keys.append(key)
        else:
            serial = _ROWID if self._has_rowid(reference) else ""
        names = [column for column, _position in columns]
        references = self.fetch_names('SELECT "from" FROM pragma_foreign_key_list(?, ?)', location)
        return Table(name.name.lower(), reference, names, key or [_ROWID], unique_keys, serial, references)

    def open_window(self) -> None:
        self._data_versions = self._read_pragma("data_version")

    def select_own(self, table: Table, differences: list[Difference], direct: Sequence[Difference]) -> list[Difference]:
        if self._read_pragma("data_version") != self._data_versions:
            raise UnreadableError(Obstacle.OTHER_WRITERS)
        return differences

    def read_table(self, table: Table) -> Rows:
        return self.read_rows(table, self._select_ranges(table))

    def _select_ranges(self, table: Table) -> Iterator[Query]:
        """Yield a table's rows as short ranges of its rowid, if it has one."""
        serial = self.quote(table.serial)
        rest = f"{table.reference} WHERE 1"
        while table.serial:
            ends = self.fetch(f"SELECT +{serial} FROM {rest} ORDER BY {serial} LIMIT 1 OFFSET {_ROWS_PER_QUERY}")
            if not ends:
                break
            yield Query(f"{rest} AND {serial} < {ends[0][0]}")
            rest = f"{table.reference} WHERE {serial} >= {ends[0][0]}"
        yield Query(rest)

    def _run(self, query: Query) -> Sequence[Any]:
        """Run a query without the application's cursor class, row factory and text factory."""
        connection = self._connection
        text_factory = connection.text_factory
        if text_factory is str:
            return run_on_cursor(Cursor(connection), query)
        connection.text_factory = str
        try:
            return run_on_cursor(Cursor(connection), query)
        finally:
            connection.text_factory = text_factory

    def _list_expressions(self, table: Table) -> list[str]:
        # `+` changes no value, and keeps sqlite3 from calling the application's converters.
        return [f"+{column}" for column in super()._list_expressions(table)]

    def _is_temporary_write(self) -> bool:
        """Return whether the table is temporary. Raises UnreadableError if its triggers may write lasting ones."""
        if "temp" not in self._files:
            return False
        objects = self.fetch("SELECT +type FROM sqlite_temp_master WHERE lower(tbl_name) = ?", (self._table,))
        is_temporary = ("table",) in objects or ("view",) in objects
        if is_temporary and ("trigger",) in objects:
            raise UnreadableError(Obstacle.STATEMENT)
        return is_temporary

    def _open_second_connection(self) -> None:
        try:
            uri = Path(self._files["main"]).as_uri()
            self._connection = Connection(f"{uri}?mode=ro", timeout=_BUSY_TIMEOUT, uri=True)
        except (Error, ValueError):  # a database in memory has no path
            raise UnreadableError(Obstacle.REFUSED) from None

    @contextmanager
    def _use_application(self) -> Iterator[None]:
        previous = self._connection
        self._connection = self._application
        try:
            yield
        finally:
            self._connection = previous

    def _read_pragma(self, name: str) -> list[int]:
        """Return a counter of each schema, as the application's connection sees it."""
        with self._use_application():
            return [self.fetch(f"PRAGMA {self.quote(schema)}.{name}")[0][0] for schema in self._files]

    def _has_rowid(self, reference: str) -> bool:
        try:
            self.fetch(f"SELECT {_ROWID} FROM {reference} LIMIT 0")
        except UnreadableError:
            return False
        return True

    def _add_table(self, catalog: Catalog, schema: str, table: str, source: str) -> None:
        is_default = table.lower() not in catalog.tables
        catalog.add_table(TableName(schema, table, is_default, is_temporary=not self._files[schema]))
        words = " ".join(source.lower().split())
        if "on conflict replace" in words:
            catalog.add_reaction(table, ALL_EVENTS, f"DELETE FROM {self.quote(table)}")
        if "on delete" in words or "on update" in words:
            query = 'SELECT "table", on_delete, on_update FROM pragma_foreign_key_list(?, ?)'
            for parent, on_delete, on_update in self.fetch(query, (table, schema)):
                catalog.add_foreign_key(table, parent, on_delete, on_update)


def _add_trigger(catalog: Catalog, table: str, source: str) -> None:
    """Add the event and the body of a `CREATE TRIGGER` statement."""
    tokens = list(tokenize(source))
    event = get_word(tokens, find_word(tokens, *ALL_EVENTS))
    body = "".join(token.source for token in tokens[find_word(tokens, "begin") :])
    catalog.add_reaction(table, [event], body)
