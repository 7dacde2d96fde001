"""Follow each database row through the statements of one request.

A row that is deleted and inserted again keeps one history, although it gets a new key.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from celery_accounting.effects.digests import Likeness, compare_values
from celery_accounting.effects.record import Action, Effect, RowChange
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.recording import RELAY, OwnedEffect, Site

Value = Sequence[str]  # the digests of a column's value
_STAMP: Value = ()  # the agent keeps no digest of the present time, nor of the writing process's id


class Execution(NamedTuple):
    """One run of a statement."""

    site: Site
    number: int  # its position among the request's runs of that site, from 1


class CellWrite(NamedTuple):
    """A new value in one column of one row."""

    execution: Execution
    value: Value
    step: str = ""  # see `RowChange.steps`

    @property
    def site(self) -> Site:
        return self.execution.site


@dataclass(eq=False)
class RowHistory:
    """What a request did to one row."""

    table: str
    id: str  # `RowChange.row`
    initial: Mapping[str, Value]  # as the request first saw it, or as it inserted it
    values: dict[str, Value]  # as the request left it
    addition: Execution | None = None
    removal: Execution | None = None
    keys: Collection[str] = ()
    references: Collection[str] = ()
    sites: set[Site] = field(default_factory=set)  # those that wrote it, even with the same values
    writes: dict[str, list[CellWrite]] = field(default_factory=lambda: defaultdict(list))  # by column
    contested: set[str] = field(default_factory=set)  # the columns that someone else changed meanwhile
    is_upserted: bool = False  # the statement that added it would have updated an existing row

    @property
    def added_by(self) -> Site | None:
        return self.addition.site if self.addition else None

    @property
    def removed_by(self) -> Site | None:
        return self.removal.site if self.removal else None

    def is_reference(self, column: str) -> bool:
        """Return whether a column is a foreign key, or is named like one."""
        return column in self.references or Guess.REFERENCE.fits(column)

    def is_restored(self, column: str) -> bool:
        """Return whether a column was changed, and ended with its first value."""
        writes = self.writes[column]
        return len(writes) > 1 and compare_values(self.initial.get(column, ()), writes[-1].value) is Likeness.EQUAL

    def list_columns_written_by(self, site: Site) -> list[str]:
        return [column for column, writes in self.writes.items() if any(write.site == site for write in writes)]

    def write(self, column: str, write: CellWrite) -> None:
        """Give a column a value. An equal value, such as a newer `updated_at`, is no write."""
        if column not in self.values or compare_values(self.values[column], write.value) is not Likeness.EQUAL:
            self.writes[column].append(write)
        self.values[column] = write.value


@dataclass
class Turnover:
    """How the number of rows in one table changed during a request."""

    new_rows: int = 0  # those that the request added, and that still exist
    most_new_rows: int = 0  # at any one time
    cleared_rows: int = 0  # those that the latest run of removals took, whether new or old
    new_rows_after_clearing: int = 0  # those that this run of removals left
    _is_clearing: bool = False

    def add_row(self) -> None:
        self.new_rows += 1
        self.most_new_rows = max(self.most_new_rows, self.new_rows)
        self._is_clearing = False

    def remove_row(self, *, is_new: bool) -> None:
        self.cleared_rows = self.cleared_rows + 1 if self._is_clearing else 1
        self.new_rows -= is_new
        self.new_rows_after_clearing = self.new_rows
        self._is_clearing = True

    @property
    def is_rebuild(self) -> bool:
        """Whether the removed rows were replaced by one set. It may have grown, but a second set would double it."""
        has_one_set = self.cleared_rows <= self.new_rows < 2 * self.cleared_rows
        return has_one_set and self.new_rows_after_clearing == 0


class RequestRows:
    """The rows that a request wrote. `unread` has the pairs of a site and a table to leave out."""

    def __init__(self, effects: Iterable[OwnedEffect], unread: Collection[tuple[Site, str]]) -> None:
        self.renewed_keys: set[tuple[Value, Value]] = set()  # the old and the new key of each replaced row
        self._tables_by_old_key: dict[Value, set[str]] = defaultdict(set)
        self._tables_by_new_key: dict[Value, set[str]] = defaultdict(set)
        self._histories: dict[RowHistory, None] = {}  # an ordered set
        self._stored: dict[str, RowHistory] = {}  # the rows that exist, by id
        self._rejoined: set[RowHistory] = set()
        self.executions = Counter[Site]()
        self.turnovers: dict[str, Turnover] = defaultdict(Turnover)  # by table
        conditions = set()
        for write in effects:
            effect = write.effect
            if effect.changes is None or effect.action is Action.CACHE or write.owner == RELAY:
                continue
            site = write.site
            self.executions[site] += 1
            changes = [change for change in effect.changes if (site, change.table) not in unread]
            if (site, effect.item) in conditions:
                changes = [change for change in changes if not self._is_newcomer(change, effect.target)]
            conditions.add((site, effect.item))
            self._apply_statement(Execution(site, self.executions[site]), changes, is_upsert=_may_update(effect))
        for describe in (describe_new_row, _describe_without_references, _get_site, _get_owner):
            self._join_replaced_rows(describe)

    @property
    def histories(self) -> Collection[RowHistory]:
        return self._histories.keys()

    def are_renewed_keys(self, old: Value, new: Value) -> bool:
        """Return whether one table's replaced rows had and got these keys. Equal rows may be joined in any order."""
        return not self._tables_by_old_key[old].isdisjoint(self._tables_by_new_key[new])

    def count_changed_values(self, table: str, column: str, sites: set[Site]) -> Counter[Value]:
        """Count the values in which a column ends, in the rows of some sites where it began with another.

        Of a time, the last digest is the one relative to now.
        """
        rows = [row for row in self._histories if row.table == table and row.sites & sites]
        rows = [row for row in rows if not row.removal and row.writes.get(column)]
        endings = [(row.initial.get(column, ()), row.writes[column][-1].value) for row in rows]
        return Counter(tuple(last[-1:]) for first, last in endings if compare_values(first, last) is not Likeness.EQUAL)

    def list_new_rows(self, table: str) -> list[RowHistory]:
        """Return the rows that the request added to a table, and that still exist."""
        return [row for row in self._histories if row.table == table and row.addition and not row.removal]

    def _is_newcomer(self, change: RowChange, table: str) -> bool:
        """Return whether a repeated condition matched a row that the request has never seen: someone else's."""
        return change.table == table and change.before is not None and change.row not in self._stored

    def _apply_statement(self, execution: Execution, changes: Iterable[RowChange], *, is_upsert: bool) -> None:
        added = defaultdict(list)
        removed = defaultdict(list)
        for change in changes:
            if self._has_met_other_insert(execution, change, is_upsert=is_upsert):
                self._apply_change(execution, change._replace(before={}))
                continue
            row = self._apply_change(execution, change)
            if change.before is None:
                row.is_upserted = is_upsert
                added[row.table].append(row)
                self.turnovers[row.table].add_row()
            elif change.after is None:
                removed[row.table].append(row)
                self.turnovers[row.table].remove_row(is_new=row.addition is not None)
        # One row in the place of another is an update, as by `REPLACE` or in a table without a key.
        for table, new_rows in added.items():
            if len(new_rows) == len(removed[table]) == 1:
                self._join(removed[table][0], new_rows[0])

    def _has_met_other_insert(self, execution: Execution, change: RowChange, *, is_upsert: bool) -> bool:
        """Return whether a seeming insert updated the row that another part of the request had just added.

        The agent reads a row before each write, and cannot see an uncommitted one. So two upserts at the same moment
        both look like inserts. Two plain inserts with one key are two rows: SQLite reuses a consumed row's key.
        """
        row = self._stored.get(change.row)
        if change.before is not None or row is None or row.added_by is None:
            return False
        return row.added_by.owner != execution.site.owner and (is_upsert or row.is_upserted)

    def _apply_change(self, execution: Execution, change: RowChange) -> RowHistory:
        if change.before is None:
            row = RowHistory(change.table, change.row, change.after or {}, {}, execution, keys=change.keys)
        else:
            row = self._stored.get(change.row) or RowHistory(change.table, change.row, change.before, {})
            _note_stored_values(row, change.before)
        row.references = change.references or row.references
        row.sites.add(execution.site)
        self._histories[row] = None
        if change.after is None:
            row.removal = execution
            self._stored.pop(change.row, None)
            return row
        self._stored[change.row] = row
        for column, value in change.after.items():
            row.write(column, CellWrite(execution, value, change.steps.get(column, "")))
        return row

    def _join_replaced_rows(self, describe: Callable[[RowHistory], Hashable]) -> None:
        """Join each row that the request added and removed with a later, lasting row of the same description."""
        removed: dict[Hashable, deque[RowHistory]] = defaultdict(deque)
        tables = {row.table for row in self._histories if row.added_by and row.removed_by}
        for row in [row for row in self._histories if row.added_by and row.table in tables]:
            predecessors = removed[row.table, describe(row)]
            if row.removed_by:
                predecessors.append(row)
            elif predecessors and row not in self._rejoined:
                self._rejoined.add(predecessors[0])
                self._join(predecessors.popleft(), row)

    def _join(self, old: RowHistory, new: RowHistory) -> None:
        """Continue a removed row's history with that of the row that replaces it."""
        for column, writes in new.writes.items():
            if column in new.keys:
                self.renewed_keys.add((old.values.get(column, ()), new.values[column]))
                self._tables_by_old_key[old.values.get(column, ())].add(old.table)
                self._tables_by_new_key[new.values[column]].add(old.table)
                old.values[column] = new.values[column]
                continue
            for write in writes:
                old.write(column, write)
        old.removal = None
        old.sites |= new.sites
        old.contested |= new.contested
        del self._histories[new]
        self._stored[new.id] = old


def _may_update(statement: Effect) -> bool:
    """A plain `INSERT` only adds, and assigns no column."""
    return statement.action is not Action.ADD or bool(statement.values)


def _note_stored_values(row: RowHistory, stored: Mapping[str, Value]) -> None:
    """Take the values that a statement found in a row, and note those that the request did not leave there."""
    for column, value in stored.items():
        left = row.values.get(column)
        if left == _STAMP:  # another process reads that id as plain data, so it would look like a foreign value
            continue
        if left and value and compare_values(left, value) is Likeness.DIFFERENT:
            row.contested.add(column)
        row.values[column] = value


def describe_new_row(row: RowHistory) -> Hashable:
    """Return a value that is equal for two rows that one site inserted with the same data."""
    return _describe_content(row, row.initial)


def _describe_without_references(row: RowHistory) -> Hashable:
    return _describe_content(row, [column for column in row.initial if not row.is_reference(column)])


def _describe_content(row: RowHistory, columns: Iterable[str]) -> Hashable:
    """Describe a new row by its site and its values. Of a time, the last digest is the one relative to now."""
    return row.added_by, *(tuple(row.initial[column][-1:]) for column in columns if column not in row.keys)


def _get_site(row: RowHistory) -> Hashable:
    return row.added_by


def _get_owner(row: RowHistory) -> Hashable:
    return row.added_by and row.added_by.owner
