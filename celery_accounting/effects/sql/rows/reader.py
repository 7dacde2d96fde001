"""What the readers of all databases have in common: tables, rows and queries."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

from celery_accounting.effects.record import Obstacle
from celery_accounting.effects.recorder import comes_from_signal

MAX_ROWS = 50_000  # the most rows that are read from one table for one statement
KEYS_PER_QUERY = 100  # SQLite limits the depth of an expression
ALL_EVENTS = ("insert", "update", "delete")
UNKNOWN_SOURCE = "EXECUTE"  # stands for a body that cannot be read. Like dynamic SQL, it may write any table


class UnreadableError(Exception):
    """Raised when rows cannot be observed."""

    def __init__(self, obstacle: Obstacle) -> None:
        super().__init__(obstacle)
        self.obstacle = obstacle


class Query(NamedTuple):
    """SQL text, or a part of it, with the driver's parameters."""

    text: str
    parameters: Any = None


class TableName(NamedTuple):
    schema: str
    name: str
    is_default: bool  # the name alone, without its schema, means this table
    is_temporary: bool


class Table(NamedTuple):
    """A table's structure. Columns are spelled as in the database."""

    name: str  # in lower case, like an effect's target
    reference: str  # quoted, with its schema
    columns: Sequence[str]
    key: Sequence[str]  # the columns that identify a row; empty if none do
    unique_keys: Sequence[Sequence[str]]  # the primary key too. An expression is an empty name
    serial: str  # empty if it has none
    references: Sequence[str]  # the columns of its foreign keys, in lower case
    rounded: Collection[str] = ()  # the columns whose plain `SELECT` loses digits


class Reaction(NamedTuple):
    events: Collection[str]  # among `ALL_EVENTS`, or "rekey" for an update of a unique column
    source: str


class Catalog:
    """The tables of a database, and the SQL that it runs by itself. Every index is a name in lower case."""

    def __init__(self) -> None:
        self.tables: dict[str, list[TableName]] = defaultdict(list)
        self.reactions: dict[str, list[Reaction]] = defaultdict(list)  # by table or view
        self.routines: dict[str, list[str]] = defaultdict(list)  # the bodies of functions and procedures
        self.views: dict[str, str] = {}  # the query of each
        self.is_complete = True  # false if the database hides some tables from this user

    def add_table(self, table: TableName) -> None:
        self.tables[table.name.lower()].append(table)

    def add_reaction(self, table: str, events: Collection[str], source: str) -> None:
        self.reactions[table.lower()].append(Reaction(events, source))

    def add_foreign_key(self, child: str, parent: str, on_delete: str, on_update: str) -> None:
        """Add the reactions of a foreign key, whose rules are words such as `CASCADE` and `SET NULL`."""
        if on_delete == "CASCADE":
            self.add_reaction(parent, ["delete"], f'DELETE FROM "{child}"')
        elif on_delete.startswith("SET"):
            self.add_reaction(parent, ["delete"], f'UPDATE "{child}"')
        if on_update.startswith(("CASCADE", "SET")):
            self.add_reaction(parent, ["rekey"], f'UPDATE "{child}"')


Key = tuple[Any, ...]
Row = tuple[Any, ...]  # as the reader selected it; `Reader.decode` gives its values
Rows = dict[Key, Row]


class Difference(NamedTuple):
    """A row in the two reads. It is None where it did not exist."""

    key: Key
    before: Row | None
    after: Row | None


class Reader(ABC):
    """Reads the rows around one statement. Any method may raise UnreadableError."""

    placeholder = "%s"
    database = ""  # its name, equal in all processes. It is known once `read_before` has begun
    catalog_key: object = None  # equal for two readers that see the same tables
    utc_offset = 0  # the seconds by which the database's clock is ahead of UTC
    statement_count = 1  # how many statements the driver sends for the write
    reads_past = False  # `read_before` is called after the statement, and still sees the earlier rows
    locks_reads = False  # reading more than the statement does could abort a commit. Known like `database`

    @abstractmethod
    def read_before(self) -> AbstractContextManager[None]:
        """Return the context in which queries see the rows before the statement."""

    @abstractmethod
    def read_after(self) -> AbstractContextManager[None]:
        """Return the context in which queries see the rows that the statement left."""

    @abstractmethod
    def load_catalog(self) -> Catalog:
        """Read the names of the tables, and their reactions."""

    @abstractmethod
    def load_table(self, name: TableName) -> Table:
        """Read a table's columns and keys."""

    @abstractmethod
    def open_window(self) -> None:
        """Start to collect the evidence for `select_own`. It is called in `read_before`, before any row is read."""

    @abstractmethod
    def select_own(self, table: Table, differences: list[Difference], direct: Sequence[Difference]) -> list[Difference]:
        """Return the differences of a table that this connection made. It is known to have made the `direct` ones."""

    @abstractmethod
    def _run(self, query: Query) -> Sequence[Any]:
        """Send a query, and return its rows."""

    def measure_growth(self) -> Mapping[str, int] | None:
        """Return by how many rows each table that the statement wrote has grown; None if the database does not say."""
        return None

    def close(self) -> None:  # noqa: B027 - only some readers open a connection
        """Release what the reader needed only for this statement."""

    def fetch(self, text: str, parameters: Any = None) -> Sequence[Any]:
        """Return the rows of a query."""
        try:
            return self._run(Query(text, parameters))
        except Exception as exc:
            if comes_from_signal(exc):
                raise
            raise UnreadableError(Obstacle.REFUSED) from None

    def fetch_names(self, text: str, parameters: Any = None) -> list[str]:
        """Return the only column of a query, in lower case."""
        return [name.lower() for (name,) in self.fetch(text, parameters)]

    def quote(self, *names: str) -> str:
        """Quote a name, or the parts of a dotted name."""
        return ".".join('"' + name.replace('"', '""') + '"' for name in names)

    def decode(self, table: Table, row: Row) -> Mapping[str, object]:
        """Return a row's values by the names of their columns, in lower case."""
        return dict(zip(map(str.lower, table.columns), row))

    def read_rows(self, table: Table, sources: Iterable[Query]) -> Rows:
        """Return the rows of some sources. Each is what follows `FROM`, such as `orders WHERE id = 7`."""
        expressions = ", ".join(self._list_expressions(table))
        key_length = len(table.key)
        rows: Rows = {}
        copies: Counter[Row] = Counter()
        for source in sources:
            text = f"SELECT {expressions} FROM {source.text} LIMIT {MAX_ROWS + 1}"
            for selected in map(tuple, self.fetch(text, source.parameters)):
                if key_length:
                    rows[selected[:key_length]] = selected[key_length:]
                else:  # only its content identifies it
                    content = self._get_content(selected)
                    copies[content] += 1
                    rows[(*content, copies[content])] = selected
            if len(rows) > MAX_ROWS:
                raise UnreadableError(Obstacle.SIZE)
        return rows

    def read_table(self, table: Table) -> Rows:
        return self.read_rows(table, [Query(table.reference)])

    def is_too_large(self, table: Table) -> bool:
        return bool(self.fetch(f"SELECT 1 FROM {table.reference} LIMIT 1 OFFSET {MAX_ROWS}"))

    def select_future_rows(self, table: Table) -> Query:
        """Return the source of the rows that a table with a serial gets from now on."""
        serial = self.quote(table.serial)
        ((highest,),) = self.fetch(f"SELECT max({serial}) FROM {table.reference}")
        if highest is None:
            return Query(table.reference)
        return Query(f"{table.reference} WHERE {serial} > {int(highest)}")

    def select_again(self, table: Table, rows: Rows) -> list[Query]:
        """Return the sources of the present state of rows that were read before the statement."""
        keys = list(rows)
        batches = [keys[start : start + KEYS_PER_QUERY] for start in range(0, len(keys), KEYS_PER_QUERY)]
        return [self.select_keys(table, batch) for batch in batches]

    def select_keys(self, table: Table, keys: Sequence[Key]) -> Query:
        """Return the source of the rows with these keys."""
        match = " AND ".join(f"{self.quote(column)} = {self.placeholder}" for column in table.key)
        condition = " OR ".join([match] * len(keys))
        return Query(f"{table.reference} WHERE {condition}", tuple(value for key in keys for value in key))

    def _list_expressions(self, table: Table) -> list[str]:
        """Return what is selected of each row: its `Key`, and then its `Row`."""
        return [self.quote(column) for column in (*table.key, *table.columns)]

    def _get_content(self, row: Row) -> Row:
        """Return the part of a row that holds its values."""
        return row


def run_on_cursor(cursor: Any, query: Query) -> Sequence[Any]:
    """Run a query on a new DB-API cursor, close the cursor, and return any rows."""
    try:
        if query.parameters is None:
            cursor.execute(query.text)
        else:
            cursor.execute(query.text, query.parameters)
        rows = cursor.fetchall() if cursor.description else []
    finally:
        cursor.close()
    return list(rows)


def group_index_columns(pairs: Iterable[Sequence[Any]]) -> dict[object, list[str]]:
    """Turn pairs of an index and a column into the columns of each index."""
    columns = defaultdict(list)
    for index, column in pairs:
        columns[index].append(column or "")
    return dict(columns)
