"""Read the rows of a PostgreSQL database, through the application's own connection.

The reads run in a read-only savepoint or transaction that is rolled back. That releases their
locks, and keeps a refused read from aborting the application's transaction.

The predicate locks of a SERIALIZABLE transaction outlive the savepoint, and can abort its commit or
another's. There, only two reads are made. One repeats the condition of an update or a delete, whose
locks the statement takes anyway. The other fetches the new versions of those rows by their address,
which locks nothing because the transaction wrote them.

Two things show which differences are the connection's own. Its statistics count what it wrote to
each table, and a row's `xmin` names the transaction that wrote it.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from decimal import Decimal
from typing import Any, NamedTuple

from celery_accounting.effects.record import Obstacle
from celery_accounting.effects.sql.rows.reader import (
    ALL_EVENTS,
    UNKNOWN_SOURCE,
    Catalog,
    Difference,
    Key,
    Query,
    Reader,
    Row,
    Rows,
    Table,
    TableName,
    UnreadableError,
    group_index_columns,
    run_on_cursor,
)
from celery_accounting.effects.sql.statements import RANDOM_FUNCTIONS

_IDLE = 0  # libpq's PQTRANS_IDLE
_IN_TRANSACTION = 2  # libpq's PQTRANS_INTRANS
_FIRST_USER_OID = 16_384
_XMIN = 1  # its index in a `Row`, which has the values as JSON, `xmin`, `ctid` and its partition's name
_EVENT_BITS = {"insert": 4, "delete": 8 | 32, "update": 16}  # of `pg_trigger.tgtype`; 32 is TRUNCATE
_FOREIGN_KEY_RULES = {"c": "CASCADE", "n": "SET NULL", "d": "SET DEFAULT"}
_UNOBSERVABLE_SOURCE = "NOTIFY"  # stands for code whose work the second read cannot show

_PREPARE_SESSION = """SELECT current_database()::text, extract(timezone FROM now())::int,
    concat_ws(' ', pg_postmaster_start_time(), current_user, current_schemas(true)),
    current_setting('transaction_isolation') = 'serializable', set_config('transaction_read_only', 'on', true),
    set_config('lock_timeout', '200ms', true), set_config('statement_timeout', '5s', true)"""
_TABLES = f"""SELECT nspname::text, relname::text, pg_table_is_visible(c.oid), relpersistence = 't',
    CASE relkind WHEN 'v' THEN pg_get_viewdef(c.oid) END
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid >= {_FIRST_USER_OID} AND relkind IN ('r', 'p', 'v') AND NOT relispartition"""
_ROUTINES = f"""SELECT proname::text, lanname::text, provolatile = 'v' AND prorettype != 'trigger'::regtype,
    CASE prosrc WHEN '' THEN pg_get_functiondef(p.oid) ELSE prosrc END
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang WHERE p.oid >= {_FIRST_USER_OID}"""
_TRIGGERS = """SELECT relname::text, tgtype, tginitdeferred, proname::text
    FROM pg_trigger JOIN pg_class c ON c.oid = coalesce(pg_partition_root(tgrelid), tgrelid)
    JOIN pg_proc p ON p.oid = tgfoid WHERE NOT tgisinternal AND tgenabled != 'D'"""
_RULES = f"""SELECT relname::text, pg_get_ruledef(r.oid) FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class
    WHERE ev_type != '1' AND c.oid >= {_FIRST_USER_OID}"""
_DEFAULTS = """SELECT relname::text, proname::text FROM pg_attrdef a JOIN pg_class c ON c.oid = adrelid
    JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = a.oid AND refclassid = 'pg_proc'::regclass
    JOIN pg_proc p ON p.oid = refobjid"""
_FOREIGN_KEYS = """SELECT child.relname::text, parent.relname::text, confdeltype::text, confupdtype::text
    FROM pg_constraint JOIN pg_class child ON child.oid = conrelid JOIN pg_class parent ON parent.oid = confrelid"""
_COLUMNS = """SELECT attname::text, atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype)
    AND (attidentity != '' OR pg_get_expr(adbin, adrelid) ~ '^nextval')
    FROM pg_attribute LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
    WHERE attrelid = {table} AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_UNIQUE_KEYS = """SELECT CASE WHEN indisprimary THEN 'primary' ELSE indexrelid::text END, attname::text
    FROM pg_index CROSS JOIN generate_series(0, indnkeyatts - 1) AS place
    LEFT JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[place]
    WHERE indrelid = {table} AND indisunique ORDER BY place"""
_REFERENCES = """SELECT attname::text FROM pg_constraint
    JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY(conkey) WHERE conrelid = {table} AND contype = 'f'"""
_COUNTS = f"""SELECT lower(root.relname), sum(pg_stat_get_xact_tuples_inserted(c.oid))::bigint,
    sum(pg_stat_get_xact_tuples_updated(c.oid))::bigint, sum(pg_stat_get_xact_tuples_deleted(c.oid))::bigint,
    sum(c.relfilenode::bigint)::bigint
    FROM pg_class c JOIN pg_class root ON root.oid = coalesce(pg_partition_root(c.oid), c.oid)
    WHERE c.oid >= {_FIRST_USER_OID} AND c.relkind = 'r' AND c.relpersistence != 't' GROUP BY 1"""
# Between transactions, a connection sometimes reports its statistics and starts again from zero.
# A scan of a table that nothing else uses shows that: its count is then lost too.
_MARK_COUNTS = "SELECT count(*) FROM pg_tablespace"
_HAS_MARK = "SELECT pg_stat_get_xact_numscans('pg_tablespace'::regclass) > 0"
# `xmin` has only the low 32 bits of a transaction's id. Of the rows that are in progress, only its own are visible.
_OWN_TRANSACTIONS = """SELECT id::text FROM unnest(ARRAY[{ids}]::bigint[]) AS id
    WHERE txid_status((txid_current_if_assigned() >> 32 << 32) + id) = 'in progress'"""
_LATEST_ADDRESSES = "SELECT currtid2({table}, address)::text FROM unnest({addresses}) AS address"
# The planner would rather scan a small table, which locks all of it.
_FETCH_BY_ADDRESS = "SELECT set_config('enable_seqscan', 'off', true), set_config('enable_tidscan', 'on', true)"


class _Counts(NamedTuple):
    """What a connection has written to a table, also in savepoints that were rolled back."""

    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    file: int = 0  # the number of the table's file, which `TRUNCATE` changes


class PostgresReader(Reader):
    """Reads through a connection of psycopg or psycopg2, or through SQLAlchemy's adapter of psycopg or asyncpg."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._driver = getattr(connection, "driver_connection", connection)
        self._undo: Sequence[str] = ()  # the statements that end the reads in progress
        self._is_counting = False
        self._earlier_counts: Mapping[str, _Counts] = {}
        self._counts: Mapping[str, _Counts] | None = None  # of the tables that the statement wrote

    @contextmanager
    def read_before(self) -> Iterator[None]:
        with self._keep_prepared_statements():
            if not self._is_in_transaction():
                self.fetch("SELECT 1")  # unless it autocommits, the driver now begins the application's transaction
            with self._read_only():
                yield
            if self._is_counting:
                with self._read_only():
                    self.fetch(_MARK_COUNTS)
                    self._earlier_counts = self._read_counts()

    @contextmanager
    def read_after(self) -> Iterator[None]:
        with self._keep_prepared_statements(), self._read_only():
            if self._is_counting and self.fetch(_HAS_MARK)[0][0]:
                self._counts = _subtract_counts(self._read_counts(), self._earlier_counts)
            yield

    def load_catalog(self) -> Catalog:
        catalog = Catalog()
        for schema, name, is_default, is_temporary, view in self.fetch(_TABLES):
            if view:
                catalog.views[name.lower()] = view
            else:
                catalog.add_table(TableName(schema, name, is_default, is_temporary))
        for name, language, may_write, source in self.fetch(_ROUTINES):
            catalog.routines[name.lower()].append(_choose_source(name, language, source, may_write=may_write))
        for table, bits, is_deferred, function in self.fetch(_TRIGGERS):
            events = [event for event, mask in _EVENT_BITS.items() if bits & mask]
            catalog.add_reaction(table, events, _UNOBSERVABLE_SOURCE if is_deferred else f"{self.quote(function)}()")
        for table, function in self.fetch(_DEFAULTS):
            catalog.add_reaction(table, ["insert"], f"{self.quote(function)}()")
        for table, rule in self.fetch(_RULES):
            catalog.add_reaction(table, ALL_EVENTS, rule)
        for child, parent, *rules in self.fetch(_FOREIGN_KEYS):
            catalog.add_foreign_key(child, parent, *(_FOREIGN_KEY_RULES.get(rule, "") for rule in rules))
        return catalog

    def load_table(self, name: TableName) -> Table:
        reference = self.quote(name.schema, name.name)
        literal = f"{_quote_text(reference)}::regclass"
        columns = self.fetch(_COLUMNS.format(table=literal))
        keys = group_index_columns(self.fetch(_UNIQUE_KEYS.format(table=literal)))
        names = [column for column, _is_serial in columns]
        serial = next((column for column, is_serial in columns if is_serial), "")
        references = self.fetch_names(_REFERENCES.format(table=literal))
        return Table(
            name.name.lower(), reference, names, keys.get("primary", ()), list(keys.values()), serial, references
        )

    def open_window(self) -> None:
        self._is_counting = True
        # If the statistics are reported now, they will not be for another second. It exists since PostgreSQL 15.
        if self.fetch("SELECT to_regproc('pg_stat_force_next_flush') IS NOT NULL")[0][0]:
            self.fetch("SELECT pg_stat_force_next_flush()::text")

    def measure_growth(self) -> Mapping[str, int] | None:
        if self._counts is None:
            return None
        return {table: counts.inserted - counts.deleted for table, counts in self._counts.items()}

    def select_own(self, table: Table, differences: list[Difference], direct: Sequence[Difference]) -> list[Difference]:
        counts = self._counts[table.name] if self._counts else None
        if counts and counts.file:  # `TRUNCATE` has locked everyone else out
            return differences
        written = self._select_own_versions([row for row in differences if row.after], direct, counts)
        removed = [row for row in differences if not row.after]
        if not removed:
            return written
        if not counts:
            raise UnreadableError(Obstacle.OTHER_WRITERS)
        # An update of a row's key looks like a removal and an addition.
        rekeyed = max(len([row for row in written if not row.before]) - counts.inserted, 0)
        if counts.deleted + rekeyed == 0:
            return written
        if len(removed) > counts.deleted + rekeyed:
            raise UnreadableError(Obstacle.OTHER_WRITERS)
        return removed + written

    def _select_own_versions(
        self, written: list[Difference], direct: Sequence[Difference], counts: _Counts | None
    ) -> list[Difference]:
        """Return the added and updated rows that this connection's transaction wrote."""
        own_count = counts.inserted + counts.updated if counts else None
        if not written or own_count == 0:
            return []
        writers = _collect_writers(written)
        own_writers = {writer for (writer,) in self.fetch(_OWN_TRANSACTIONS.format(ids=", ".join(writers)))}
        is_uncommitted = self.fetch("SELECT txid_current_if_assigned() IS NOT NULL")[0][0]
        if not is_uncommitted:
            own_writers = _collect_writers(direct)
        own = [row for row in written if row.after and row.after[_XMIN] in own_writers]
        if is_uncommitted or len(own) in (len(written), own_count):
            return own
        if own_count and len(writers) == 1 and len(written) <= own_count:
            return written
        raise UnreadableError(Obstacle.OTHER_WRITERS)

    def select_again(self, table: Table, rows: Rows) -> list[Query]:
        if not self.locks_reads:
            return super().select_again(table, rows)
        addresses_by_partition = defaultdict(list)
        for _values, _xmin, address, partition in rows.values():
            addresses_by_partition[partition].append(address)
        self.fetch(_FETCH_BY_ADDRESS)
        sources = []
        for partition, addresses in addresses_by_partition.items():
            query = _LATEST_ADDRESSES.format(table=_quote_text(partition), addresses=_quote_addresses(addresses))
            latest = _quote_addresses(self.fetch_names(query))
            sources.append(Query(f"ONLY {partition} WHERE ctid = ANY({latest})"))
        return sources

    def decode(self, table: Table, row: Row) -> Mapping[str, object]:
        return super().decode(table, tuple(json.loads(row[0], parse_float=Decimal).values()))

    def select_keys(self, table: Table, keys: Sequence[Key]) -> Query:
        """A key consists of literals, so the query needs no parameters, whose style depends on the driver."""
        columns = ", ".join(map(self.quote, table.key))
        tuples = ", ".join(f"({', '.join(key)})" for key in keys)
        return Query(f"{table.reference} WHERE ({columns}) IN ({tuples})")

    def _list_expressions(self, table: Table) -> list[str]:
        # Everything is text, so that neither the driver nor the application's own types convert it.
        literals = [f"quote_literal({self.quote(column)})" for column in table.key]
        columns = ", ".join(map(self.quote, table.columns))
        return [*literals, f"row_to_json(ROW({columns}))::text", "xmin::text", "ctid::text", "tableoid::regclass::text"]

    def _get_content(self, row: Row) -> Row:
        return row[:_XMIN]

    def _run(self, query: Query) -> Sequence[Any]:
        try:
            return run_on_cursor(self._connection.cursor(), query)
        except Exception:
            if self._undo:  # the error has aborted the reads, and other tables may still be readable
                self._roll_back()
                self._begin()
            raise

    @contextmanager
    def _read_only(self) -> Iterator[None]:
        try:
            self._begin()
            yield
        finally:
            self._roll_back()

    def _begin(self) -> None:
        """Begin a read-only savepoint, or a transaction if the application has none."""
        if self._is_in_transaction():
            self.fetch("SAVEPOINT celery_accounting")
            undo = ["ROLLBACK TO celery_accounting", "RELEASE celery_accounting"]
        else:
            self.fetch("BEGIN ISOLATION LEVEL READ COMMITTED")
            undo = ["ROLLBACK"]
        try:
            (session,) = self.fetch(_PREPARE_SESSION)
        finally:
            self._undo = undo  # not earlier, or `_run` would begin again after an error, for ever
        self.database, self.utc_offset, visibility, self.locks_reads, *_settings = session
        self.catalog_key = (self.database, visibility)

    def _roll_back(self) -> None:
        undo = self._undo
        self._undo = ()
        for statement in undo:
            if hasattr(self._driver, "pgconn"):  # psycopg would drop all prepared statements if it saw a rollback
                self._driver.pgconn.exec_(statement.encode())
            else:
                self.fetch(statement)

    def _is_in_transaction(self) -> bool:
        """Raises UnreadableError if the driver does not say, or if the connection is busy or has failed."""
        if hasattr(self._driver, "is_in_transaction"):  # asyncpg
            return bool(self._driver.is_in_transaction())
        info = getattr(self._driver, "info", None)
        status = getattr(info, "transaction_status", None)
        if status not in (_IDLE, _IN_TRANSACTION) or getattr(info, "pipeline_status", None):
            raise UnreadableError(Obstacle.DATABASE)
        return bool(status == _IN_TRANSACTION)

    @contextmanager
    def _keep_prepared_statements(self) -> Iterator[None]:
        """Keep psycopg from preparing the reads, which could evict the application's prepared statements."""
        threshold = getattr(self._driver, "prepare_threshold", None)
        if threshold is None:
            yield
            return
        self._driver.prepare_threshold = None
        try:
            yield
        finally:
            self._driver.prepare_threshold = threshold

    def _read_counts(self) -> dict[str, _Counts]:
        return {table: _Counts(*counts) for table, *counts in self.fetch(_COUNTS)}


def _quote_text(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def _quote_addresses(addresses: Sequence[str]) -> str:
    return f"ARRAY[{', '.join(map(_quote_text, addresses))}]::tid[]"


def _choose_source(name: str, language: str, source: str, *, may_write: bool) -> str:
    """Return a routine's body if it is SQL, and otherwise SQL that may do as much."""
    if language in ("sql", "plpgsql"):
        return source
    if language not in ("c", "internal"):
        return f"{UNKNOWN_SOURCE} {_UNOBSERVABLE_SOURCE}"
    return _UNOBSERVABLE_SOURCE if may_write and name not in RANDOM_FUNCTIONS else ""


def _subtract_counts(later: Mapping[str, _Counts], earlier: Mapping[str, _Counts]) -> dict[str, _Counts]:
    """Return the difference for each table whose counts have changed."""
    differences = {}
    for table, counts in later.items():
        previous = earlier.get(table, _Counts())
        if counts != previous:
            differences[table] = _Counts(*(new - old for new, old in zip(counts, previous)))
    return differences


def _collect_writers(differences: Sequence[Difference]) -> set[str]:
    """Return the ids of the transactions that wrote these rows between the two reads."""
    return {row.after[_XMIN] for row in differences if row.after and row.after != row.before}
