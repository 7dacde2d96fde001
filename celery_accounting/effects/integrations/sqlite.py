"""Record the writes of `sqlite3`, also when Django or SQLAlchemy use it.

Its classes are written in C and cannot be patched, so `connect` creates subclasses.
"""

from __future__ import annotations

import os
import sys
from _sqlite3 import Connection, Cursor, OperationalError, ProgrammingError
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from celery_accounting.effects.faults.cuts import get_injection
from celery_accounting.effects.origin import carried_origin
from celery_accounting.effects.patching import call_watched, make_watched_class, wrap
from celery_accounting.effects.queries import note_statement
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent, guard, locate_call, mark_unsure
from celery_accounting.effects.runtime.drivers import is_transient
from celery_accounting.effects.sql.holds import describe_query
from celery_accounting.effects.sql.rows.sqlite import SqliteReader
from celery_accounting.effects.sql.statements import PLAIN_READ, Statement, Verb
from celery_accounting.effects.sql.transactions import Savepoint, Transaction, open_writes
from celery_accounting.effects.sql.writes import UNKNOWN_ROWS, Write, prepare_statement
from celery_accounting.faults import Fault

_LEGACY = -1  # `sqlite3.LEGACY_TRANSACTION_CONTROL`, the only mode before Python 3.12
_FACTORY_INDEX = 5  # the position of `factory` among the arguments of `connect`
_BUSY = (5, "SQLITE_BUSY", "database is locked")
_FULL = (13, "SQLITE_FULL", "database or disk is full")


def watch(module: Any) -> None:
    wrap(module, "connect", _connect)


def watch_aiosqlite(module: Any) -> None:
    wrap(module.Connection, "_execute", _execute_in_thread)


def _connect(connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call `sqlite3.connect` with a watched subclass of the requested connection class."""
    is_positional = len(args) > _FACTORY_INDEX
    factory = args[_FACTORY_INDEX] if is_positional else kwargs.get("factory", Connection)
    if not (isinstance(factory, type) and issubclass(factory, Connection)):
        return connect(*args, **kwargs)  # the audit hook reports it as unseen
    database = args[0] if args else kwargs.get("database")
    watcher = _TransientConnection if guard(is_transient, database) else _Connection
    factory = make_watched_class(factory, watcher)
    if is_positional:
        args = (*args[:_FACTORY_INDEX], factory, *args[_FACTORY_INDEX + 1 :])
    else:
        kwargs["factory"] = factory
    return call_watched(None, connect, *args, **kwargs)


async def _execute_in_thread(execute: Any, connection: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Carry the caller's stack and context to aiosqlite's thread, and its open writes back."""
    context = copy_context()
    context.run(carried_origin.set, guard(locate_call))
    try:
        return await execute(connection, partial(context.run, function), *args, **kwargs)
    finally:
        open_writes.set(context.get(open_writes, ()))


class _TransientConnection(Connection):
    """A connection to a temporary or in-memory database, whose writes are not effects."""

    _accounting_transaction = None


class _Connection(Connection):
    """A connection that keeps its writes, and records them when they are committed."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._accounting_transaction = Transaction()
        self._accounting_changes = 0  # `total_changes` after the last watched statement
        super().__init__(*args, **kwargs)
        self._accounting_store = guard(os.path.abspath, args[0] if args else kwargs["database"]) or id(self)

    def cursor(self, factory: Any = Cursor) -> Any:
        if isinstance(factory, type) and issubclass(factory, Cursor):
            factory = make_watched_class(factory, _Cursor)
        return super().cursor(factory)

    def execute(self, *args: Any) -> Any:
        return _make_cursor(self).execute(*args)

    def executemany(self, *args: Any) -> Any:
        return _make_cursor(self).executemany(*args)

    def executescript(self, *args: Any) -> Any:
        return _make_cursor(self).executescript(*args)

    def commit(self) -> None:
        _commit(self, super().commit, is_ignored_in_autocommit=True)

    def rollback(self) -> None:
        super().rollback()
        _note_rollback(self)

    def close(self) -> None:
        guard(_add_missed_changes, self)
        super().close()
        self._accounting_transaction.clear()

    def __exit__(self, *error: Any) -> Any:
        if error[0] is None:
            return _commit(self, partial(super().__exit__, *error), rolls_back_on_error=True)
        try:
            return super().__exit__(*error)
        finally:
            _note_rollback(self)

    def __setattr__(self, name: str, value: Any) -> None:
        """Record the commit that SQLite makes when autocommit is turned on."""
        if (name == "isolation_level" and value is None) or (name == "autocommit" and value is True):
            _commit(self, partial(super().__setattr__, name, value))
        else:
            super().__setattr__(name, value)

    def __del__(self) -> None:
        if transaction := vars(self).get("_accounting_transaction"):
            transaction.clear()
        if finalise := getattr(super(), "__del__", None):
            finalise()


class _Cursor(Cursor):
    """A cursor that records its writes.

    SQLite counts and commits a write with `RETURNING` only at its last row. So those rows are
    fetched at once, and served from `_accounting_rows`.
    """

    _accounting_rows: deque[Any] | None = None

    def execute(self, *args: Any) -> Any:
        return _execute(self, super().execute, args, is_many=False)

    def executemany(self, *args: Any) -> Any:
        return _execute(self, super().executemany, args, is_many=True)

    def executescript(self, *args: Any) -> Any:
        connection: Any = self.connection
        if _is_legacy_mode(connection) and connection.in_transaction:
            _Connection.commit(connection)  # sqlite3 would commit before the script, unrecorded
        return _execute(self, super().executescript, args, is_many=False, is_script=True)

    def fetchone(self) -> Any:
        return self._accounting_rows.popleft() if self._accounting_rows else super().fetchone()

    def fetchmany(self, *args: Any, **kwargs: Any) -> list[Any]:
        rows = self._accounting_rows
        unbuffered_rows = super().fetchmany(*args, **kwargs)  # sqlite3 also checks the size
        if not rows:
            return unbuffered_rows
        size = args[0] if args else kwargs.get("size", self.arraysize)
        row_count = len(rows) if _fetches_all(size) else min(size, len(rows))
        return [rows.popleft() for _row in range(row_count)]

    def fetchall(self) -> list[Any]:
        rows = self._accounting_rows
        self._accounting_rows = None
        return list(rows) if rows else super().fetchall()

    def __next__(self) -> Any:
        return self._accounting_rows.popleft() if self._accounting_rows else super().__next__()

    def close(self) -> None:
        self._accounting_rows = None
        super().close()


def _fetches_all(size: int) -> bool:
    """Return whether `fetchmany(size)` has no limit. For 0 or less, that depends on Python's patch version."""
    if size > 0:
        return False
    with closing(Connection(":memory:")) as connection:
        return bool(connection.execute("SELECT 1").fetchmany(size))


def _make_cursor(connection: _Connection) -> Any:
    """Return a cursor for a shortcut such as `connection.execute`, in the way that sqlite3 does."""
    calls_overridden_method = sys.version_info < (3, 11)
    return connection.cursor() if calls_overridden_method else _Connection.cursor(connection)


def _execute(
    cursor: _Cursor, execute: Callable[..., Any], args: tuple[Any, ...], *, is_many: bool, is_script: bool = False
) -> Any:
    """Run a statement, record it if it writes or commits, and keep track of its transaction."""
    connection: Any = cursor.connection
    transaction = connection._accounting_transaction
    cursor._accounting_rows = None
    if not args or not isinstance(args[0], str) or not _is_open(connection):
        return execute(*args)  # let sqlite3 raise its own error
    guard(_add_missed_changes, connection)

    text = args[0]
    has_parameters = len(args) > 1
    parameters = args[1] if has_parameters else ()
    store = connection._accounting_store
    prepared = guard(prepare_statement, text, parameters, store, is_many=is_many, can_queries_write=False)
    statement, write = prepared or (PLAIN_READ, None)
    if _is_commit(statement, transaction):
        return _commit(connection, partial(execute, *args))
    if write and has_parameters:
        args = (text, write.parameters, *args[2:])

    was_in_transaction = connection.in_transaction
    try:
        if write:
            result = _run_write(cursor, partial(execute, *args), write, is_script=is_script)
            guard(note_statement, store, text)
            return result
        RECORDER.record(guard(describe_query, text, store))
        result = execute(*args)
        guard(note_statement, store, text)
        if statement.verb is Verb.WRITE and statement.returns_rows:
            _buffer_rows(cursor)  # not an effect, but its changes must be counted now
        elif statement.verb not in (Verb.READ, Verb.WRITE):
            if was_in_transaction and not transaction.savepoints:
                transaction.is_explicit = True  # sqlite3 sent the `BEGIN` itself
            transaction.apply_control(statement)
        return result
    except BaseException:
        _reset_cursor(cursor)
        raise
    finally:
        _note_statement_end(connection)


def _is_commit(statement: Statement, transaction: Transaction) -> bool:
    """Return whether a statement is `COMMIT`, or releases the savepoint that began the transaction."""
    if statement.verb is Verb.RELEASE and transaction.savepoints and not transaction.is_explicit:
        return transaction.savepoints[0] == Savepoint(statement.name, earlier_writes=0)
    return statement.verb is Verb.COMMIT


def _buffer_rows(cursor: _Cursor) -> None:
    cursor._accounting_rows = deque(Cursor.fetchall(cursor))


def _reset_cursor(cursor: _Cursor) -> None:
    """Drop a failed statement. The traceback keeps its cursor alive, and so its locks, even after `close`."""
    with suppress(Exception):
        Cursor.execute(cursor, "")


def _run_write(cursor: _Cursor, send: Callable[[], Any], write: Write, *, is_script: bool) -> Any:
    """Run a write. Record it now if it autocommits, and otherwise keep its effects for the commit."""
    connection: Any = cursor.connection
    changes_before = connection.total_changes

    def send_and_fetch() -> Any:
        result = send()
        if write.statement.returns_rows and not is_script:
            _buffer_rows(cursor)
        return result

    def count_rows() -> int:
        """Return how many rows the statement changed, without those of its triggers if SQLite tells them apart."""
        changed_rows: int = connection.total_changes - changes_before
        if not changed_rows:  # a statement such as `DROP TABLE` has an effect without rows
            return 0 if write.statement.first_word else UNKNOWN_ROWS
        if is_script or not write.statement.counts_rows:
            return UNKNOWN_ROWS
        return len(cursor._accounting_rows) if cursor._accounting_rows else cursor.rowcount

    def conclude(_result: Any, error: BaseException | None) -> list[Effect]:
        changed_rows = connection.total_changes - changes_before
        if error is not None:  # `executemany` and a script keep what they did before an error
            return mark_unsure(write.describe(changed_rows))
        direct_rows = count_rows()
        return write.describe(changed_rows if changed_rows and direct_rows <= 0 else direct_rows)

    has_implicit_begin = _is_legacy_mode(connection) and connection.isolation_level is not None
    begins_transaction = has_implicit_begin and write.statement.counts_rows and not is_script
    autocommits = not connection.in_transaction and not begins_transaction
    transaction = None if autocommits else connection._accounting_transaction
    make_reader = partial(SqliteReader, connection, write.statement.name, transaction)
    run = partial(write.run, send_and_fetch, make_reader, count_rows)
    if autocommits:
        return call_watched(guard(write.make_intent, conclude), _write_or_refuse, run)

    def keep_effects(error: BaseException | None = None) -> None:
        connection._accounting_transaction.add(conclude(None, error))

    try:
        result = run()
    except BaseException as exc:
        guard(keep_effects, exc)
        raise
    guard(keep_effects)
    return result


def _commit(
    connection: Any,
    commit: Callable[[], Any],
    *,
    is_ignored_in_autocommit: bool = False,
    rolls_back_on_error: bool = False,
) -> Any:
    """Call `commit`, and record the transaction's writes as one operation.

    With `autocommit=True`, sqlite3 ignores the method `commit()`, but not a `COMMIT` statement.
    """
    guard(_add_missed_changes, connection)
    transaction = connection._accounting_transaction
    try:
        if is_ignored_in_autocommit and _is_autocommit_mode(connection):
            return call_watched(None, commit)
        intent = transaction.describe_commit(may_have_committed=lambda _error: False)
        if intent:
            commit = partial(_commit_or_refuse, connection, commit, rolls_back_on_error=rolls_back_on_error)
        result = call_watched(intent, commit)
    except BaseException:
        # Keep the writes if the transaction is still open, as when the database is busy.
        if _is_open(connection) and not connection.in_transaction:
            transaction.clear()
        raise
    transaction.clear()
    return result


def _write_or_refuse(run: Callable[[], Any]) -> Any:
    if _take_refusal():
        raise _make_error(*_BUSY)
    return run()


def _commit_or_refuse(connection: Any, commit: Callable[[], Any], *, rolls_back_on_error: bool) -> Any:
    """Commit, or fail as when a reader holds the database: the transaction then stays open.

    No reader can block a commit in WAL mode. There the disk is full instead, and SQLite rolls back.
    """
    if not _take_refusal():
        return commit()
    with closing(Cursor(connection)) as cursor:
        (journal_mode,) = cursor.execute("PRAGMA journal_mode").fetchone()
        is_wal = journal_mode in ("wal", b"wal")
        if rolls_back_on_error:
            Connection.rollback(connection)
            _note_rollback(connection)
        elif is_wal and connection.in_transaction:
            cursor.execute("ROLLBACK")
    raise _make_error(*(_FULL if is_wal else _BUSY))


def _take_refusal() -> bool:
    """Return whether the operation in progress has to fail. SQLite has no answer to lose."""
    injection = get_injection(EffectKind.SQL)
    return bool(injection and injection.fault is Fault.REFUSED and injection.take())


def _make_error(code: int, name: str, message: str) -> Exception:
    error = OperationalError(message)
    has_error_codes = sys.version_info >= (3, 11)
    if has_error_codes:
        vars(error).update(sqlite_errorcode=code, sqlite_errorname=name)
    return error


def _note_statement_end(connection: Any) -> None:
    """Mark all changes so far as seen, and forget the transaction if it has ended."""
    with suppress(ProgrammingError):  # the connection is closed
        connection._accounting_changes = connection.total_changes
        if not connection.in_transaction:
            connection._accounting_transaction.clear()


def _note_rollback(connection: Any) -> None:
    """Forget the writes after `rollback()`, unless `autocommit=True` made sqlite3 ignore that call."""
    if not _is_open(connection):
        return
    connection._accounting_changes = connection.total_changes
    was_ignored = connection.in_transaction and _is_autocommit_mode(connection)
    if not was_ignored:
        connection._accounting_transaction.clear()


def _is_open(connection: Any) -> bool:
    try:
        return connection.total_changes is not None
    except ProgrammingError:  # sqlite3 shows that it is closed only by raising
        return False


def _is_legacy_mode(connection: Any) -> bool:
    return getattr(connection, "autocommit", _LEGACY) == _LEGACY


def _is_autocommit_mode(connection: Any) -> bool:
    return getattr(connection, "autocommit", None) is True


def _add_missed_changes(connection: Any) -> None:
    """Add an unsure write if an unwatched cursor, such as `sqlite3.Cursor(connection)`, changed rows."""
    if not _is_open(connection) or connection.total_changes == connection._accounting_changes:
        return
    connection._accounting_changes = connection.total_changes
    caller = RECORDER.find_caller()
    if not caller:
        return
    effect = caller.make_effect(EffectKind.SQL, "*", Action.UNSURE)
    if connection.in_transaction:
        connection._accounting_transaction.add([effect])
    else:
        RECORDER.record(Intent(effect))
