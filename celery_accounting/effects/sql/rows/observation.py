"""Read rows before and after one statement, and find the differences that it made."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from celery_accounting.effects.digests import Digests
from celery_accounting.effects.record import Obstacle, RowChange
from celery_accounting.effects.sql.rows.description import RowDescriber
from celery_accounting.effects.sql.rows.reach import Reach
from celery_accounting.effects.sql.rows.reader import (
    Catalog,
    Difference,
    Query,
    Reader,
    Rows,
    Table,
    TableName,
    UnreadableError,
)
from celery_accounting.effects.sql.rows.selection import (
    GivenRow,
    GivenValues,
    read_given_row,
    select_direct_rows,
    select_linked_rows,
)
from celery_accounting.effects.sql.statements import Statement
from celery_accounting.effects.sql.tokens import get_word

MAX_CHANGES = 10_000  # the most rows of one table that are recorded for one statement
MAX_SCANNED_ROWS = 500_000  # rows of whole tables, after which a run reads no more of them


class RequestMemory:
    """What the statements of one run share during one request of a proof."""

    def __init__(self, lease: bytes) -> None:
        self.lease = lease
        self.scanned_rows = 0
        self._catalogs: dict[object, Catalog] = {}
        self._tables: dict[tuple[object, TableName], Table] = {}

    def load_catalog(self, reader: Reader) -> Catalog:
        if reader.catalog_key not in self._catalogs:
            self._catalogs[reader.catalog_key] = reader.load_catalog()
        return self._catalogs[reader.catalog_key]

    def load_table(self, reader: Reader, name: TableName) -> Table:
        key = (reader.catalog_key, name)
        if key not in self._tables:
            self._tables[key] = reader.load_table(name)
        return self._tables[key]


class _Snapshot(NamedTuple):
    """Some rows of a table before the statement."""

    table: Table
    rows: Rows
    sources: Sequence[Query] | None  # where new rows may appear; None if `rows` is the whole table


class Observation:
    """The rows that one statement changes. Call `begin` before the statement, and `finish` after it."""

    def __init__(self, statement: Statement, parameter_sets: Sequence[Any], reader: Reader, memory: RequestMemory):
        self.unread: dict[str, Obstacle] = {}
        self.growth: dict[str, int] = {}  # as in `Effect`
        self.may_write = True  # false if it can write no lasting table
        self._statement = statement
        self._parameter_sets = parameter_sets
        self._reader = reader
        self._memory = memory
        self._direct: _Snapshot | None = None
        self._snapshots: list[_Snapshot] = []  # they may also show what other connections do
        self._has_reactions = False
        self._given_row: GivenRow | None = None

    @property
    def given_row(self) -> GivenRow | None:
        """The row of an upsert that must not be read, if the statement alone says all that it does."""
        return None if self._has_reactions else self._given_row

    def begin(self) -> None:
        """Raises UnreadableError if nothing can be observed."""
        if not self._reader.reads_past:
            self._read_before()

    def finish(self, row_count: int, digests: Digests) -> list[RowChange]:
        """Return the changes, given the driver's count of direct rows or a negative number. Raises UnreadableError."""
        if self._reader.reads_past:
            self._read_before()
        if not self._statement.inserts:  # drivers send many inserts as one
            self._reader.statement_count += len(self._parameter_sets) - 1
        describer = RowDescriber(self._reader, self._statement, digests, has_reactions=self._has_reactions)
        changes: list[RowChange] = []
        for table, differences in self._read_after(row_count):
            if len(differences) > MAX_CHANGES:
                self.unread[table.name] = Obstacle.SIZE
            if table.name not in self.unread:
                changes += describer.describe(table, differences)
        return changes

    def _read_before(self) -> None:
        reader = self._reader
        with reader.read_before():
            catalog = self._memory.load_catalog(reader)
            reach = self._plan_reads(catalog)
            self._has_reactions = reach.has_reactions
            if reach.goes_beyond_rows:
                self.unread["*"] = Obstacle.STATEMENT
            if reach.has_unknown_tables and not catalog.is_complete:
                self.unread["*"] = Obstacle.REFUSED
            names = reach.tables
            if names or reach.has_reactions:
                reader.open_window()
            for name in names:
                with self._note_obstacle(name):
                    lasting_tables = [table for table in catalog.tables[name] if not table.is_temporary]
                    self._snapshots += [self._take_snapshot(table, reach) for table in lasting_tables]
        self.may_write = bool(self._direct or self._snapshots or self.unread)

    def _plan_reads(self, catalog: Catalog) -> Reach:
        """Read the direct rows if they can be selected, and return what else must be read."""
        statement = self._statement
        reach = Reach(catalog)
        name = _find_direct_table(statement, catalog)
        if name and not name.is_temporary:
            self._direct = self._read_direct_rows(name)
        if self._direct:
            reach.add_calls(statement.tokens)
            reach.add_reactions(statement.name, _list_events(statement, self._direct.table), self._direct.table)
            return reach
        reach.add_sql(statement.tokens)
        is_understood = reach.tables or reach.has_reactions
        if not is_understood or (statement.relation and not name and statement.name not in catalog.views):
            raise UnreadableError(Obstacle.STATEMENT)
        return reach

    def _read_direct_rows(self, name: TableName) -> _Snapshot | None:
        try:
            table = self._memory.load_table(self._reader, name)
            sources = select_direct_rows(self._reader, table, self._statement, self._parameter_sets)
            if sources is None:
                if self._reader.locks_reads:
                    self._given_row = read_given_row(table, self._statement, self._parameter_sets)
                return None
            rows = self._reader.read_rows(table, sources)
        except UnreadableError:  # perhaps the condition works only inside its statement
            return None
        return _Snapshot(table, rows, sources if self._statement.inserts else ())

    def _take_snapshot(self, name: TableName, reach: Reach) -> _Snapshot:
        """Read the part of a table that reactions may write, or else the whole table."""
        reader = self._reader
        if reader.locks_reads:
            raise UnreadableError(Obstacle.DATABASE)
        table = self._memory.load_table(reader, name)
        if table.name not in reach.changed and table.name != self._direct_name:
            with suppress(UnreadableError):
                return self._read_part(table, reach)
        if self._memory.scanned_rows > MAX_SCANNED_ROWS or reader.is_too_large(table):
            raise UnreadableError(Obstacle.SIZE)
        rows = reader.read_table(table)
        self._memory.scanned_rows += len(rows)
        return _Snapshot(table, rows, sources=None)

    def _read_part(self, table: Table, reach: Reach) -> _Snapshot:
        """Read a table's linked rows, and note where its new ones will appear. Raises UnreadableError."""
        reader = self._reader
        linked_rows: list[Query] = []
        for link in reach.linked.get(table.name, ()):
            sources = select_linked_rows(reader, table, link, self._statement, self._parameter_sets)
            if sources is None or link.source in reach.rewritten:
                raise UnreadableError(Obstacle.STATEMENT)
            linked_rows += sources
        new_rows = []
        if table.name in reach.appended:
            if not table.serial or table.serial.lower() in reach.appended[table.name]:
                raise UnreadableError(Obstacle.STATEMENT)
            new_rows.append(reader.select_future_rows(table))
        return _Snapshot(table, reader.read_rows(table, linked_rows), new_rows)

    @property
    def _direct_name(self) -> str:
        return self._direct.table.name if self._direct else ""

    def _read_after(self, row_count: int) -> list[tuple[Table, list[Difference]]]:
        """Return each table that was read, with the differences that the statement made in it."""
        results = {}
        with self._reader.read_after():
            self._keep_written_tables()
            direct: list[Difference] = []
            if self._direct:
                table = self._direct.table
                is_read_whole = any(snapshot.table == table for snapshot in self._snapshots)
                with suppress(UnreadableError) if is_read_whole else self._note_obstacle(table.name):
                    direct = self._select_direct(self._direct, row_count)
                    results[table.reference] = (table, direct)
            for snapshot in self._snapshots:
                with self._note_obstacle(snapshot.table.name):
                    results[snapshot.table.reference] = (snapshot.table, self._select_own(snapshot, direct))
        return list(results.values())

    def _select_own(self, snapshot: _Snapshot, direct: Sequence[Difference]) -> list[Difference]:
        """Return the statement's differences in a snapshot, without those of other connections."""
        differences = [row for row in self._read_again(snapshot) if row.before != row.after]
        direct_keys = {row.key for row in direct} if snapshot.table.name == self._direct_name else set()
        if all(row.key in direct_keys for row in differences):
            return differences
        return self._reader.select_own(snapshot.table, differences, direct)

    def _keep_written_tables(self) -> None:
        """If the database names the tables that were written, forget the others, and report any that was not read."""
        written = self._reader.measure_growth()
        if written is None:
            return
        self._snapshots = [snapshot for snapshot in self._snapshots if snapshot.table.name in written]
        self.unread = {name: obstacle for name, obstacle in self.unread.items() if name in written or name == "*"}
        if self._reader.locks_reads:
            self.growth = {name: rows for name, rows in written.items() if self.unread.get(name) is Obstacle.DATABASE}
        read_names = {self._direct_name, *(snapshot.table.name for snapshot in self._snapshots)}
        for name in set(written) - read_names:
            self.unread.setdefault(name, Obstacle.STATEMENT)

    def _read_again(self, snapshot: _Snapshot) -> list[Difference]:
        """Pair each row of a snapshot, and each new row, with its present state."""
        reader = self._reader
        table, before, sources = snapshot
        if sources is None:
            after = reader.read_table(table)
        else:
            after = reader.read_rows(table, [*sources, *reader.select_again(table, before)])
        return [Difference(key, before.get(key), after.get(key)) for key in before | after]

    def _select_direct(self, snapshot: _Snapshot, row_count: int) -> list[Difference]:
        """Return the direct rows, changed or not. Raises UnreadableError if the driver counted other rows."""
        if row_count == 0:
            return []
        differences = self._read_again(snapshot)
        if self._statement.inserts:
            return self._select_inserted(snapshot.table, differences, row_count)
        # With many sets of parameters, a row may be counted several times. MySQL may count only changed rows.
        changed = [row for row in differences if row.before != row.after]
        is_counted = row_count > 0 and len(self._parameter_sets) == 1
        was_deleted = self._statement.first_word == "update" and any(row.after is None for row in changed)
        if was_deleted or (is_counted and row_count not in (len(differences), len(changed))):
            raise UnreadableError(Obstacle.OTHER_WRITERS)
        return differences

    def _select_inserted(self, table: Table, differences: Sequence[Difference], row_count: int) -> list[Difference]:
        """Return the rows that an insert added or overwrote, without those that other connections added."""
        statement = self._statement
        added = [row for row in differences if row.before is None]
        overwritten = [row for row in differences if row.before is not None and statement.overwrites]
        given_count = len(statement.rows) * len(self._parameter_sets)
        expected = row_count
        if row_count < 0 or (statement.overwrites and given_count):
            expected = max(given_count - len([row for row in overwritten if row.after is not None]), 0)
        if len(added) > expected:
            added = self._choose_by_values(table, added, expected)
        may_repeat_key = statement.overwrites and given_count > 1 and bool(added or overwritten)
        may_have_skipped = row_count < 0 and statement.may_skip
        if len(added) < expected and not may_repeat_key and not may_have_skipped:
            raise UnreadableError(Obstacle.STATEMENT)
        return overwritten + added

    def _choose_by_values(self, table: Table, added: Sequence[Difference], count: int) -> list[Difference]:
        """Return the `count` rows that are most like the insert's values. Raises UnreadableError on a tie."""
        given = GivenValues(table, self._statement, self._parameter_sets)
        matches = {row.key: given.count_matches(self._reader.decode(table, row.after or ())) for row in added}
        best_of_others = sorted(matches.values(), reverse=True)[count]
        chosen = [row for row in added if matches[row.key] > best_of_others]
        if len(chosen) != count or not self._statement.rows:
            raise UnreadableError(Obstacle.OTHER_WRITERS)
        return chosen

    @contextmanager
    def _note_obstacle(self, table: str) -> Iterator[None]:
        """Go on if one table cannot be observed, and keep the reason."""
        try:
            yield
        except UnreadableError as exc:
            self.unread[table] = exc.obstacle


def _find_direct_table(statement: Statement, catalog: Catalog) -> TableName | None:
    """Return the one table that a plain write names; None for a view or any other statement."""
    if not statement.relation:
        return None
    tables = catalog.tables.get(statement.name, [])
    if get_word(statement.relation, 1) == ".":
        tables = [table for table in tables if table.schema.lower() == statement.relation[0].text]
    else:
        tables = [table for table in tables if table.is_default]
    return tables[0] if len(tables) == 1 else None


def _list_events(statement: Statement, table: Table) -> list[str]:
    """Return the events of `Reaction` that a plain write causes."""
    events = ["insert" if statement.inserts else statement.first_word]
    if statement.overwrites:
        events.append("update" if statement.assignments else "delete")
    if any(column.lower() in statement.assignments for key in table.unique_keys for column in key):
        events.append("rekey")
    return events
