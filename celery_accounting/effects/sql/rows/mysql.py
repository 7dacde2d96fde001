"""Read the rows of a MySQL or MariaDB database, through a second connection.

A read on the application's connection would fix its snapshot, and reset `ROW_COUNT()` and its
warnings. The second connection reads uncommitted rows, so it sees the same data, and locks no row.

MySQL does not say who wrote a row. So a difference beyond the direct rows counts only if the server
received no statement from anyone else meanwhile.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

from celery_accounting.effects.record import Obstacle
from celery_accounting.effects.sql.rows.reader import (
    UNKNOWN_SOURCE,
    Catalog,
    Difference,
    Query,
    Reader,
    Row,
    Table,
    TableName,
    UnreadableError,
    group_index_columns,
    run_on_cursor,
)

_IDLE_POLLS = 100
_POLL = 0.01  # seconds

_SETTINGS = (
    "SET autocommit = 1, lock_wait_timeout = 1",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED, READ ONLY",
)
_SESSION = """SELECT DATABASE(), CONCAT(@@hostname, ':', @@port), TIMESTAMPDIFF(SECOND, UTC_TIMESTAMP(), NOW()),
    @@event_scheduler = 'ON' AND VERSION() NOT LIKE '%MariaDB%', @@max_user_connections"""
_APPLICATION = "SELECT db, command FROM information_schema.processlist WHERE id = %s"
_ACTIVITY = "SHOW GLOBAL STATUS WHERE variable_name IN ('Questions', 'Threads_running')"
_READS_ALL_TABLES = """SELECT 1 FROM information_schema.user_privileges WHERE privilege_type = 'SELECT' UNION
    SELECT 1 FROM information_schema.schema_privileges WHERE privilege_type = 'SELECT'
    AND DATABASE() LIKE table_schema"""
_VIEWS = "SELECT table_name, view_definition FROM information_schema.views WHERE table_schema = DATABASE()"
_ROUTINES = "SELECT routine_name, routine_definition FROM information_schema.routines WHERE routine_schema = DATABASE()"
_TRIGGERS = """SELECT event_object_table, event_manipulation, action_statement FROM information_schema.triggers
    WHERE event_object_schema = DATABASE()"""
_FOREIGN_KEYS = """SELECT table_name, referenced_table_name, delete_rule, update_rule
    FROM information_schema.referential_constraints WHERE constraint_schema = DATABASE()"""
_COLUMNS = """SELECT column_name, LOCATE('auto_increment', extra), data_type FROM information_schema.columns
    WHERE table_schema = DATABASE() AND table_name = %s ORDER BY ordinal_position"""
_REFERENCES = """SELECT column_name FROM information_schema.key_column_usage
    WHERE table_schema = DATABASE() AND table_name = %s AND referenced_table_name IS NOT NULL"""
_UNIQUE_KEYS = """SELECT index_name, IF(sub_part IS NULL, column_name, NULL) FROM information_schema.statistics
    WHERE table_schema = DATABASE() AND table_name = %s AND NOT non_unique ORDER BY seq_in_index"""


class SecondConnection:
    """The connection that reads beside one of the application's. It is opened on first use."""

    def __init__(self) -> None:
        self._connection: Any = None

    def run(self, query: Query, connect: Callable[[], Any]) -> Sequence[Any]:
        """Return a query's rows. After an error, the next query gets a new connection."""
        try:
            if not self._connection:
                self._connection = connect()
                for setting in _SETTINGS:
                    run_on_cursor(self._connection.cursor(), Query(setting))
            return run_on_cursor(self._connection.cursor(), query)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        if self._connection:
            with suppress(Exception):  # it may be broken
                self._connection.close()
        self._connection = None


class MysqlReader(Reader):
    """Reads beside the application's `connection`. `connect` opens another with the same settings."""

    def __init__(self, connection: Any, second: SecondConnection, connect: Callable[[], Any]) -> None:
        self._application = getattr(connection, "driver_connection", connection)
        self._keeps_connection = self._application is connection  # with asyncio, its event loop may end first
        self._second = second
        self._connect = connect
        self._own_threads = 1  # the server's running threads that write nothing
        self._sent_queries = 0
        self._has_window = False
        self._earlier_statements: int | None = None  # see `_count_other_statements`

    @contextmanager
    def read_before(self) -> Iterator[None]:
        ((self.database, server, self.utc_offset, scheduler_threads, limit),) = self.fetch(_SESSION)
        if limit:  # the application may need all the connections that its user is allowed
            self._keeps_connection = False
        self._own_threads += scheduler_threads
        self.catalog_key = (server, self.database)
        self._wait_for_application()
        yield

    @contextmanager
    def read_after(self) -> Iterator[None]:
        if self._has_window:  # a procedure goes on after it has sent its first result
            self._wait_for_application()
        yield

    def load_catalog(self) -> Catalog:
        catalog = Catalog()
        catalog.is_complete = bool(self.fetch(_READS_ALL_TABLES))
        catalog.views = {name.lower(): query for name, query in self.fetch(_VIEWS)}
        for (name,) in self.fetch("SHOW TABLES"):
            if name.lower() not in catalog.views:
                catalog.add_table(TableName(self.database, name, is_default=True, is_temporary=False))
        for name, source in self.fetch(_ROUTINES):
            catalog.routines[name.lower()].append(source or UNKNOWN_SOURCE)
        for table, event, source in self.fetch(_TRIGGERS):
            catalog.add_reaction(table, [event.lower()], source or UNKNOWN_SOURCE)
        for foreign_key in self.fetch(_FOREIGN_KEYS):
            catalog.add_foreign_key(*foreign_key)
        return catalog

    def load_table(self, name: TableName) -> Table:
        columns = self.fetch(_COLUMNS, (name.name,))
        keys = group_index_columns(self.fetch(_UNIQUE_KEYS, (name.name,)))
        names = [column for column, _is_serial, _type in columns]
        serial = next((column for column, is_serial, _type in columns if is_serial), "")
        floats = [column for column, _is_serial, data_type in columns if data_type == "float"]
        reference = self.quote(name.schema, name.name)
        references = self.fetch_names(_REFERENCES, (name.name,))
        return Table(
            name.name.lower(),
            reference,
            names,
            keys.get("PRIMARY", ()),
            list(keys.values()),
            serial,
            references,
            floats,
        )

    def open_window(self) -> None:
        self._has_window = True
        self._earlier_statements = self._count_other_statements()

    def select_own(self, table: Table, differences: list[Difference], direct: Sequence[Difference]) -> list[Difference]:
        earlier = self._earlier_statements
        if earlier is None or self._count_other_statements() != earlier + self.statement_count:
            raise UnreadableError(Obstacle.OTHER_WRITERS)
        return differences

    def quote(self, *names: str) -> str:
        return ".".join("`" + name.replace("`", "``") + "`" for name in names)

    def decode(self, table: Table, row: Row) -> Mapping[str, object]:
        return super().decode(table, tuple(map(_format_time_of_day, row)))

    def close(self) -> None:
        if not self._keeps_connection:
            self._second.close()

    def _list_expressions(self, table: Table) -> list[str]:
        # The server prints a FLOAT with six digits, and a sum with all of them.
        sums = {column: f"{self.quote(column)} + 0e0" for column in table.rounded}
        return [sums.get(column, self.quote(column)) for column in (*table.key, *table.columns)]

    def _run(self, query: Query) -> Sequence[Any]:
        self._sent_queries += 1
        return self._second.run(query, self._connect)

    def _count_other_statements(self) -> int | None:
        """Return how many statements the server has received, apart from this reader's; None if one is running."""
        activity = {name: int(value) for name, value in self.fetch(_ACTIVITY)}
        if activity["Threads_running"] > self._own_threads:
            return None
        return activity["Questions"] - self._sent_queries

    def _wait_for_application(self) -> None:
        """Wait until the application's connection is idle. Raises UnreadableError if it is in another database."""
        connection_id = getattr(self._application, "connection_id", None) or self._application.thread_id()
        for _poll in range(_IDLE_POLLS):
            sessions = self.fetch(_APPLICATION, (connection_id,))
            if not sessions or sessions[0][0] != self.database:
                break
            if sessions[0][1] == "Sleep":
                return
            time.sleep(_POLL)
        raise UnreadableError(Obstacle.DATABASE)


def _format_time_of_day(value: object) -> object:
    """Write a `TIME`, which drivers return as a duration, like the other databases: `09:30:00`."""
    if isinstance(value, timedelta) and timedelta(0) <= value < timedelta(hours=10):
        return f"0{value}"
    return value
