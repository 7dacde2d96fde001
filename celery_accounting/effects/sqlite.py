"""Record the writes of `sqlite3`, also when Django or SQLAlchemy use it.

Its classes are written in C and cannot be patched, so `connect` creates subclasses.
"""

from __future__ import annotations

import sys
from _sqlite3 import Connection, Cursor
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from celery_accounting.effects.drivers import is_transient
from celery_accounting.effects.origin import carried_origin
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent, combine, doubt, guard, locate, perform, replace
from celery_accounting.effects.sql import Statement, Verb
from celery_accounting.effects.transactions import Transaction, Write, open_writes, prepare

_LEGACY = -1  # `sqlite3.LEGACY_TRANSACTION_CONTROL`, the only mode before Python 3.12
_FACTORY = 5  # its position among the arguments of `connect`


def watch(module: Any) -> None:
    replace(module, "connect", _connect)


def watch_aiosqlite(module: Any) -> None:
    replace(module.Connection, "_execute", _execute_in_thread)


def _connect(connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    factory = args[_FACTORY] if len(args) > _FACTORY else kwargs.get("factory", Connection)
    if not (isinstance(factory, type) and issubclass(factory, Connection)):
        return connect(*args, **kwargs)  # the audit hook reports it as unseen
    is_unwatched = guard(is_transient, args[0] if args else kwargs.get("database"))
    factory = combine(factory, _TransientConnection if is_unwatched else _Connection)
    if len(args) > _FACTORY:
        return perform(None, connect, *args[:_FACTORY], factory, *args[_FACTORY + 1 :], **kwargs)
    return perform(None, connect, *args, **{**kwargs, "factory": factory})


async def _execute_in_thread(execute: Any, connection: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Carry the caller's stack and context to aiosqlite's thread, and its open writes back."""
    context = copy_context()
    context.run(carried_origin.set, guard(locate))
    try:
        return await execute(connection, partial(context.run, function), *args, **kwargs)
    finally:
        open_writes.set(context.get(open_writes, ()))


class _TransientConnection(Connection):
    """Nothing outlives its process, so it has no effects."""

    _accounting_transaction = None


class _Connection(Connection):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._accounting_transaction = Transaction()
        self._accounting_changes = 0  # `total_changes` after the last watched statement
        super().__init__(*args, **kwargs)

    def cursor(self, factory: Any = Cursor) -> Any:
        is_class = isinstance(factory, type) and issubclass(factory, Cursor)
        return super().cursor(combine(factory, _Cursor) if is_class else factory)

    def execute(self, *args: Any) -> Any:
        return _make_cursor(self).execute(*args)

    def executemany(self, *args: Any) -> Any:
        return _make_cursor(self).executemany(*args)

    def executescript(self, *args: Any) -> Any:
        return _make_cursor(self).executescript(*args)

    def commit(self) -> None:
        _commit(self, super().commit)

    def rollback(self) -> None:
        super().rollback()
        _roll_back(self)

    def close(self) -> None:
        guard(_add_missed_changes, self)
        super().close()
        self._accounting_transaction.clear()

    def __exit__(self, *error: Any) -> Any:
        if error[0] is None:
            return _commit(self, partial(super().__exit__, *error))
        try:
            return super().__exit__(*error)
        finally:
            _roll_back(self)

    def __setattr__(self, name: str, value: Any) -> None:
        if (name == "isolation_level" and value is None) or (name == "autocommit" and value is True):
            _commit(self, partial(super().__setattr__, name, value))
        else:
            super().__setattr__(name, value)

    def __del__(self) -> None:
        vars(self).get("_accounting_transaction", Transaction()).clear()
        getattr(super(), "__del__", lambda: None)()


class _Cursor(Cursor):
    """SQLite counts and commits a write with `RETURNING` only at its last row, so those rows are fetched at once."""

    _accounting_rows: deque[Any] | None = None

    def execute(self, *args: Any) -> Any:
        return _execute(self, super().execute, args, is_many=False)

    def executemany(self, *args: Any) -> Any:
        return _execute(self, super().executemany, args, is_many=True)

    def executescript(self, *args: Any) -> Any:
        connection: Any = self.connection
        if getattr(connection, "autocommit", _LEGACY) == _LEGACY and connection._accounting_transaction.writes:
            _Connection.commit(connection)  # as the script is about to
        return _execute(self, super().executescript, args, is_many=False, is_script=True)

    def fetchone(self) -> Any:
        return self._accounting_rows.popleft() if self._accounting_rows else super().fetchone()

    def fetchmany(self, *args: Any, **kwargs: Any) -> list[Any]:
        if not (rows := self._accounting_rows):
            return super().fetchmany(*args, **kwargs)
        size = args[0] if args else kwargs.get("size", self.arraysize)
        return [rows.popleft() for _row in range(min(size, len(rows)) if size > 0 else len(rows))]

    def fetchall(self) -> list[Any]:
        rows, self._accounting_rows = self._accounting_rows, None
        return list(rows) if rows else super().fetchall()

    def __next__(self) -> Any:
        return self._accounting_rows.popleft() if self._accounting_rows else super().__next__()

    def close(self) -> None:
        self._accounting_rows = None
        super().close()


def _make_cursor(connection: _Connection) -> Any:
    """Python called a subclass's `cursor` for its shortcuts until 3.11."""
    return _Connection.cursor(connection) if sys.version_info[:2] >= (3, 11) else connection.cursor()


def _execute(
    cursor: _Cursor, execute: Callable[..., Any], args: tuple[Any, ...], *, is_many: bool, is_script: bool = False
) -> Any:
    connection: Any = cursor.connection
    transaction = connection._accounting_transaction
    cursor._accounting_rows = None
    if not args or not isinstance(args[0], str) or _read_state(connection) is None:
        return execute(*args)  # it raises
    guard(_add_missed_changes, connection)
    prepared = guard(prepare, args[0], args[1] if args[1:] else (), is_many=is_many, queries_write=False)
    statement, write = prepared or (Statement(Verb.READ), None)
    is_outermost = not transaction.is_explicit and transaction.savepoints[:1] == [(statement.name, 0)]
    if statement.verb is Verb.COMMIT or (statement.verb is Verb.RELEASE and is_outermost):
        return _commit(connection, partial(execute, *args))
    was_open = connection.in_transaction
    try:
        if write:
            send = partial(execute, args[0], *([write.parameters] if args[1:] else []), *args[2:])
            return _write(cursor, send, statement, write, is_script=is_script)
        result = execute(*args)
        if statement.verb is Verb.WRITE and statement.returns_rows:
            cursor._accounting_rows = deque(Cursor.fetchall(cursor))
        elif statement.verb not in (Verb.READ, Verb.WRITE):
            transaction.is_explicit |= was_open and not transaction.savepoints
            transaction.follow(statement)
        return result
    except BaseException:
        # The traceback keeps this cursor alive, and its statement would keep the locks of a closed connection.
        with suppress(Exception):
            Cursor.execute(cursor, "")
        raise
    finally:
        if state := _read_state(connection):
            connection._accounting_changes = state[1]
            if not state[0]:
                transaction.clear()


def _write(cursor: _Cursor, send: Callable[[], Any], statement: Statement, write: Write, *, is_script: bool) -> Any:
    connection: Any = cursor.connection
    changes = connection.total_changes

    def send_and_fetch() -> Any:
        result = send()
        if statement.returns_rows and not is_script:
            cursor._accounting_rows = deque(Cursor.fetchall(cursor))
        return result

    def conclude(_result: Any, error: BaseException | None) -> list[Effect]:
        changed = connection.total_changes - changes
        if error is not None or is_script:  # `executemany` and a script keep what they did before an error
            return doubt(write.describe(changed or (0 if error or statement.first_word else -1)))
        if not statement.counts_rows:
            return write.describe(changed or (0 if statement.first_word else -1))
        rows = len(cursor._accounting_rows) if cursor._accounting_rows else cursor.rowcount
        effects = write.describe(rows if rows > 0 else changed)
        has_triggers = changed > rows and statement.action is Action.SET
        return doubt(effects) if has_triggers else effects

    is_legacy = getattr(connection, "autocommit", _LEGACY) == _LEGACY
    begins = is_legacy and connection.isolation_level is not None and statement.counts_rows and not is_script
    if not (connection.in_transaction or begins):
        return perform(guard(lambda: Intent(write.preview(), conclude)), send_and_fetch)
    error = None
    try:
        return send_and_fetch()
    except BaseException as exc:
        error = exc
        raise
    finally:
        guard(lambda: connection._accounting_transaction.add(conclude(None, error)))
        error = None  # it refers to this frame


def _commit(connection: Any, commit: Callable[[], Any]) -> Any:
    guard(_add_missed_changes, connection)
    transaction = connection._accounting_transaction
    try:
        is_ignored = getattr(commit, "__name__", "") == "commit" and getattr(connection, "autocommit", None) is True
        result = perform(None if is_ignored else transaction.describe_commit(lambda _error: False), commit)
    except BaseException:
        if (state := _read_state(connection)) and not state[0]:  # a busy database leaves the transaction open
            transaction.clear()
        raise
    if not is_ignored:
        transaction.clear()
    return result


def _roll_back(connection: Any) -> None:
    if state := _read_state(connection):
        connection._accounting_changes = state[1]
        if not state[0] or getattr(connection, "autocommit", None) is not True:
            connection._accounting_transaction.clear()


def _read_state(connection: Any) -> tuple[bool, int] | None:
    """Return whether a transaction is open, and the rows changed so far; None if the connection is closed."""
    try:
        return connection.in_transaction, connection.total_changes
    except connection.ProgrammingError:
        return None


def _add_missed_changes(connection: Any) -> None:
    """Account for rows that were changed through a cursor that is not watched, such as `sqlite3.Cursor(connection)`."""
    state = _read_state(connection)
    if not state or state[1] == connection._accounting_changes:
        return
    connection._accounting_changes = state[1]
    if caller := RECORDER.find_caller():
        effect = caller.make_effect(EffectKind.SQL, "*", Action.UNSURE)
        if state[0]:
            connection._accounting_transaction.add([effect])
        else:
            RECORDER.record(Intent(effect))
