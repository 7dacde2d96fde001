"""Keep a connection's writes until they are committed. A transaction is one operation, at its commit."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

from celery_accounting.effects.faults.cuts import conclude_attempts
from celery_accounting.effects.faults.sql_faults import Cutter
from celery_accounting.effects.patching import call_watched
from celery_accounting.effects.queries import note_statement
from celery_accounting.effects.record import Effect, Obstacle
from celery_accounting.effects.recorder import RECORDER, Intent, guard, in_watched_call, mark_unsure
from celery_accounting.effects.sql.holds import RowLocks, describe_query
from celery_accounting.effects.sql.rows.mysql import MysqlReader, SecondConnection
from celery_accounting.effects.sql.rows.postgres import PostgresReader
from celery_accounting.effects.sql.rows.reader import Reader, UnreadableError
from celery_accounting.effects.sql.statements import PLAIN_READ, Statement, Verb
from celery_accounting.effects.sql.writes import UNKNOWN_ROWS, prepare_statement

_FAILED_TRANSACTION = 3  # libpq's PQTRANS_INERROR: a commit then rolls back

open_writes: ContextVar[tuple[Callable[[], Effect | None], ...]] = ContextVar("open_writes", default=())
"""For each transaction that wrote in this context, a function that returns its first write until it ends."""


def find_uncommitted() -> Effect | None:
    """Return the first write of this context that is not committed yet."""
    for find_write in open_writes.get():
        if write := find_write():
            return write
    return None


def register_open_transaction(find_write: Callable[[], Effect | None]) -> None:
    """Add a transaction to `open_writes`, and drop the transactions that have ended."""
    still_open = [find_other for find_other in open_writes.get() if find_other != find_write and find_other()]
    open_writes.set((*still_open, find_write))


class Savepoint(NamedTuple):
    """A point to which a transaction can be rolled back."""

    name: str
    earlier_writes: int  # how many writes of its transaction precede it


class Transaction:
    """The uncommitted writes of one connection."""

    def __init__(self) -> None:
        self.writes: list[Effect] = []
        self.savepoints: list[Savepoint] = []
        self.has_write_lock = False  # in SQLite
        self.is_explicit = False  # it began with a `BEGIN` statement

    def add(self, effects: Sequence[Effect]) -> None:
        """Keep writes until the commit, and let `find_uncommitted` see them in this context."""
        if not effects:
            return
        # Bind this list: the connection's next transaction has another, and may belong to another context.
        writes = self.writes

        def find_first_write() -> Effect | None:
            return writes[0] if writes else None

        is_first = not writes
        # The transaction is one operation, so its own statements do not precede it.
        follows_query = (writes or effects)[0].follows_query
        writes.extend(effect._replace(follows_query=follows_query) for effect in effects)
        # A transaction that began in another context is not registered in this one yet.
        if is_first or not find_uncommitted():
            register_open_transaction(find_first_write)

    def clear(self) -> None:
        """Forget the transaction, after its commit or rollback."""
        self.writes.clear()  # `open_writes` still refers to this list
        self.writes = []
        self.savepoints = []
        self.has_write_lock = False
        self.is_explicit = False

    def apply_control(self, statement: Statement) -> None:
        """Apply a successful `BEGIN`, `COMMIT`, `ROLLBACK`, `SAVEPOINT` or `RELEASE`."""
        if statement.verb is Verb.BEGIN:
            self.is_explicit = True
            self.has_write_lock = statement.name in ("immediate", "exclusive")
        elif statement.verb in (Verb.ROLLBACK, Verb.COMMIT):
            self.clear()
        elif statement.verb is Verb.SAVEPOINT:
            self.savepoints.append(Savepoint(statement.name, len(self.writes)))
        else:
            self._leave_savepoint(statement)

    def _leave_savepoint(self, statement: Statement) -> None:
        """Release, or roll back to, the latest savepoint with the statement's name."""
        indexes = [index for index, savepoint in enumerate(self.savepoints) if savepoint.name == statement.name]
        if not indexes:
            return
        latest = indexes[-1]
        if statement.verb is Verb.ROLLBACK_TO:
            del self.writes[self.savepoints[latest].earlier_writes :]
            del self.savepoints[latest + 1 :]  # the savepoint itself remains
        else:
            del self.savepoints[latest:]

    def describe_commit(self, may_have_committed: Callable[[BaseException], bool]) -> Intent | None:
        """Describe the commit as one operation with all the writes; None if there are none."""
        if not self.writes:
            return None
        writes = list(self.writes)

        def conclude(_result: Any, error: BaseException | None) -> list[Effect]:
            if error is None:
                return writes
            return mark_unsure(writes) if may_have_committed(error) else []

        return Intent(writes[0], partial(conclude_attempts, conclude))


class Backend(NamedTuple):
    """What the reading of rows and the faults need to know about a connection."""

    vendor: str  # as Django and SQLAlchemy name it
    raw_connection: Any
    connect: Callable[[], Any]  # opens another connection with the same settings
    statement_count: int = 1  # how many statements the driver sends for the call
    translation: AbstractContextManager[Any] | None = None  # converts the driver's errors, if the call does so


class Connection:
    """A DB-API connection that Django or SQLAlchemy drives."""

    def __init__(self, store: Hashable) -> None:
        self._store = store
        self.transaction = Transaction()
        self._second_connection = SecondConnection()
        self._cutter = Cutter()
        self._row_locks = RowLocks()

    def close(self) -> None:
        """Forget the uncommitted writes, and close the connection that read their rows, if there is one."""
        self.transaction.clear()
        call_watched(None, self._second_connection.close)

    def execute(
        self,
        send: Callable[[Any], Any],
        cursor: Any,
        text: object,
        parameters: Any,
        *,
        is_many: bool,
        autocommits: bool,
        backend: Backend,
    ) -> Any:
        """Run a statement with `send(parameters)`. Record a write now if it autocommits, or keep it for the commit."""
        prepared = guard(prepare_statement, text, parameters, self._store, is_many=is_many)
        statement, write = prepared or (PLAIN_READ, None)
        if statement.verb is Verb.COMMIT:
            return self.commit(lambda: send(parameters), getattr(cursor, "connection", None), backend.translation)
        RECORDER.record(guard(self._row_locks.describe_statement, text))
        if not write:
            RECORDER.record(guard(describe_query, text, self._store))
            result = call_watched(None, send, parameters)
            if statement.verb not in (Verb.READ, Verb.WRITE):
                self.transaction.apply_control(statement)
            guard(note_statement, self._store, text)
            return result
        was_cut = self._cutter.is_cut(backend.raw_connection)

        def conclude(_result: Any, error: BaseException | None) -> list[Effect]:
            if error is None:
                return write.describe(_count_rows(statement, cursor))
            if was_cut:
                return []
            if is_many or _is_lost_connection(error):  # some rows may have been written
                return mark_unsure(write.describe(UNKNOWN_ROWS))
            return []

        is_committed = autocommits and not self.transaction.is_explicit

        def run() -> Any:
            if was_cut:  # no rows can be read
                return send(write.parameters)
            make_reader = partial(self._make_reader, backend, cursor, statement.name, is_committed=is_committed)
            return write.run(partial(send, write.parameters), make_reader, partial(_count_rows, statement, cursor))

        if is_committed:
            intent = guard(write.make_intent, partial(conclude_attempts, conclude))
            result = call_watched(intent, self._cutter.send, run, backend.raw_connection, backend.translation)
        else:
            result = call_watched(None, run)
            guard(lambda: self.transaction.add(conclude(result, error=None)))
        guard(note_statement, self._store, text)
        return result

    def commit(
        self,
        commit: Callable[[], Any],
        raw_connection: Any,
        translation: AbstractContextManager[Any] | None = None,
        *,
        can_inject: bool = True,
    ) -> Any:
        """Call `commit`, and record the transaction's writes as one operation.

        `can_inject` is false if another call does the real commit, or if the transaction is prepared:
        it would keep its locks after a cut.
        """
        try:
            intent = guard(self._describe_commit, raw_connection)
            if intent and can_inject:
                return call_watched(intent, self._cutter.send, commit, raw_connection, translation, is_commit=True)
            return call_watched(intent, commit)
        finally:
            self.transaction.clear()
            self._row_locks.release()

    def _make_reader(self, backend: Backend, cursor: Any, table: str, *, is_committed: bool) -> Reader:
        """Return the reader of a database's rows. Raises UnreadableError if there is none."""
        if backend.vendor == "postgresql":
            if getattr(cursor, "name", None) or getattr(cursor, "server_side", False):  # it runs only as it is fetched
                raise UnreadableError(Obstacle.STATEMENT)
            return PostgresReader(backend.raw_connection)
        if backend.vendor in ("mysql", "mariadb"):
            reader = MysqlReader(backend.raw_connection, self._second_connection, backend.connect)
            reader.statement_count = backend.statement_count
            return reader
        if type(backend.raw_connection).__module__ == "sqlite3":  # it was opened before the recording began
            from celery_accounting.effects.sql.rows.sqlite import SqliteReader  # noqa: PLC0415 - Python may lack sqlite3

            transaction = None if is_committed else self.transaction
            return SqliteReader(backend.raw_connection, table, transaction)
        raise UnreadableError(Obstacle.DATABASE)

    def _describe_commit(self, raw_connection: Any) -> Intent | None:
        """Describe a commit; None if it has nothing to write, or cannot succeed."""
        if not self.transaction.writes or getattr(raw_connection, "closed", False):
            return None
        info = getattr(raw_connection, "info", None)
        if getattr(info, "transaction_status", None) == _FAILED_TRANSACTION:
            return None
        return self.transaction.describe_commit(may_have_committed=_is_lost_connection)


def is_watched(raw_connection: Any) -> bool:
    """Return whether a call is already recorded: by an outer wrapper, or by the watcher of `sqlite3`."""
    # SQLAlchemy's asyncio adapter wraps aiosqlite's connection, which wraps sqlite3's connection.
    async_connection = getattr(raw_connection, "_connection", None)
    innermost = getattr(async_connection, "_connection", None) or raw_connection
    return in_watched_call.get() or hasattr(innermost, "_accounting_transaction")


def _count_rows(statement: Statement, cursor: Any) -> int:
    """Return how many rows a statement changed, or `UNKNOWN_ROWS`."""
    rows = getattr(cursor, "rowcount", UNKNOWN_ROWS)
    if not statement.counts_rows or not isinstance(rows, int):
        return UNKNOWN_ROWS
    if statement.returns_rows:
        driver = type(getattr(cursor, "connection", None)).__module__
        if driver == "sqlite3":  # it counts the rows only as they are fetched
            return UNKNOWN_ROWS
    return rows


def _is_lost_connection(error: BaseException) -> bool:
    """Return whether an error may mean a lost answer, as opposed to a refusal by the server."""
    cause = error.__cause__ or error
    if getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None):
        return False
    return type(error).__name__ not in ("IntegrityError", "DataError", "ProgrammingError", "NotSupportedError")
