"""Follow the transactions of the connections that Django and SQLAlchemy open, whoever ends them.

An application may write through its ORM and then commit on the driver's own connection. So the uncommitted writes
are kept by driver connection, and the driver's methods are watched too. An end that is noticed only later is unseen.
"""

from __future__ import annotations

import re
import weakref
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import cache, partial
from inspect import iscoroutinefunction
from typing import Any

from celery_accounting.effects.patching import call_watched, wrap
from celery_accounting.effects.queries import note_statement
from celery_accounting.effects.record import EffectKind, Obstacle
from celery_accounting.effects.recorder import (
    RECORDER,
    comes_from_signal,
    describe_unseen,
    guard,
    in_watched_call,
    locate_call,
)
from celery_accounting.effects.runtime import drivers
from celery_accounting.effects.runtime.drivers import is_mysql, unwrap
from celery_accounting.effects.sql import statements
from celery_accounting.effects.sql.rows.reader import UnreadableError
from celery_accounting.effects.sql.statements import Statement, Verb
from celery_accounting.effects.sql.transactions import Connection, is_watched

_IS_OPEN_BY_STATUS = {0: False, 2: True, 3: True}  # libpq's PQTRANS_IDLE, PQTRANS_INTRANS and PQTRANS_INERROR
_COMMITS = ("commit", "tpc_commit")
_ROLLBACKS = ("rollback", "tpc_rollback", "close")
_MAX_CONTROL_LENGTH = 200  # characters of a statement such as `ROLLBACK TO name`
# MySQL commits the open transaction before it runs one of these.
_IMPLICIT_COMMIT = re.compile(
    r"""
    \s* (?: begin (?!\s+not\b) | start \s+ transaction | lock \s+ tables? | alter | rename | truncate
          | (?:create|drop) (?! \s+ (?:or\s+replace\s+)? (?:temporary|prepare)\b )
          | (?P<switch> set \s+ (?:session\s+|@@(?:session\.)?)? autocommit \s*=\s* (?:1|on|true) )
        ) \b
    """,
    re.IGNORECASE | re.VERBOSE,
)

# By the `id` of a driver's connection. A reference to that connection would keep it open.
_connections: dict[int, Connection] = {}
_watched_classes: list[type] = []


def track(handle: Any) -> Connection:
    """Return the recorder's state for a driver's connection, or for a proxy of one. Create it on first use."""
    raw_connection = unwrap(handle)
    key = id(raw_connection)
    if key not in _connections:
        _connections[key] = Connection(_identify_store(raw_connection))
        with suppress(TypeError):  # some C classes have no weak references, and rely on `forget`
            weakref.finalize(raw_connection, _drop, key).atexit = False
        guard(watch_class, type(handle))
    return _connections[key]


def _identify_store(raw_connection: Any) -> Hashable:
    """Return the address of a connection's server, or its `id` if the driver does not give that."""
    try:
        if hasattr(raw_connection, "get_host_info"):  # MySQL
            return raw_connection.get_host_info(), raw_connection.port
        return getattr(raw_connection, "_addr", None) or (raw_connection.info.host, raw_connection.info.port)
    except Exception as exc:  # each driver has its own error for a closed connection
        if comes_from_signal(exc):
            raise
        return id(raw_connection)


def note_opened(handle: Any) -> None:
    """Track a connection before its first statement, since the application may begin a transaction on it."""
    if not is_watched(handle):
        track(handle)


def require_unshared(handle: Any) -> Any:
    """Return a MySQL connection that the application's settings opened for the agent, if nobody else will use it.

    A `creator` may return the connection in use, or one of its own pool. Raises UnreadableError then.
    """
    raw_connection = unwrap(handle)
    is_proxy = hasattr(type(raw_connection), "__getattr__") or "pool" in type(handle).__module__
    is_in_use = id(raw_connection) in _connections
    if is_proxy and not is_in_use:
        handle.close()  # this gives it back to its pool
    if is_proxy or is_in_use:
        raise UnreadableError(Obstacle.DATABASE)
    return handle


def forget(handle: Any) -> None:
    """Drop the state of a connection that is about to be closed."""
    discard_writes(handle)
    _drop(id(unwrap(handle)))


def discard_writes(handle: Any) -> None:
    """Forget the uncommitted writes of a connection that is about to be rolled back."""
    connection = _find_tracked(handle)
    if not connection:
        return
    check_missed_end(handle)
    has_watcher = any(isinstance(layer, tuple(_watched_classes)) for layer in (handle, unwrap(handle)))
    can_commit_unnoticed = not has_watcher and _is_in_transaction(handle) is None
    if connection.transaction.writes and can_commit_unnoticed:
        _report_unseen(handle)
    connection.transaction.clear()


def check_missed_end(handle: Any) -> None:
    """Report the driver as unseen if it says that a transaction with writes is over, and no watcher saw how."""
    connection = _find_tracked(handle)
    if connection and connection.transaction.writes and _is_in_transaction(handle) is False:
        connection.transaction.clear()
        _report_unseen(handle)


def begin_statement(handle: Any, text: object, *, is_orm_autocommit: bool) -> bool:
    """Bring a transaction up to date before a statement, and return whether the statement commits by itself.

    The ORM's setting counts only if the driver cannot be asked, since the application may have changed the driver's.
    """
    check_missed_end(handle)
    if _commits_implicitly(handle, text):
        _record_commit(handle)
        return True
    if type(handle).__module__ == "sqlite3":
        return handle.isolation_level is None
    if _is_in_transaction(handle) or getattr(handle, "_accounting_is_in_block", False):
        return False
    autocommit = getattr(handle, "autocommit", None)
    if isinstance(autocommit, bool):
        return autocommit
    if is_mysql(handle):
        return bool(unwrap(handle).get_autocommit())
    return is_orm_autocommit


def _drop(key: int) -> None:
    if connection := _connections.pop(key, None):
        connection.close()


def _find_tracked(handle: Any) -> Connection | None:
    """Return the state of a connection; None if no ORM uses it, or if an outer wrapper is recording this call."""
    if in_watched_call.get():
        return None
    return _connections.get(id(unwrap(handle)))


def _is_in_transaction(handle: Any) -> bool | None:
    """Return whether the driver is in a transaction, without asking the server; None if it cannot tell."""
    raw_connection = unwrap(handle)
    if getattr(raw_connection, "closed", False):
        return None
    if type(raw_connection).__module__ == "sqlite3":
        return bool(raw_connection.in_transaction)
    info = getattr(raw_connection, "info", None)
    return _IS_OPEN_BY_STATUS.get(getattr(info, "transaction_status", -1))


def _commits_implicitly(handle: Any, text: object) -> bool:
    if not isinstance(text, str) or not is_mysql(handle):
        return False
    match = _IMPLICIT_COMMIT.match(text)
    if match and match["switch"]:
        return not unwrap(handle).get_autocommit()
    return bool(match)


def _record_commit(handle: Any) -> None:
    """Record a commit that the coming call will make."""
    track(handle).commit(lambda: None, handle, can_inject=False)


def _report_unseen(handle: Any) -> None:
    driver = type(unwrap(handle)).__module__.partition(".")[0]
    RECORDER.record(describe_unseen(EffectKind.DRIVER, driver, locate_call()))


def watch_psycopg(module: Any) -> None:
    drivers.watch(module)
    watch_class(module.Connection)
    watch_class(module.AsyncConnection)
    watch_cursor_class(module.Cursor)
    wrap(module.Transaction, "__enter__", _enter_block)
    wrap(module.Transaction, "__exit__", _exit_block)
    wrap(module.AsyncTransaction, "__aexit__", _exit_async_block)


def watch_mysql(module: Any) -> None:
    """Watch PyMySQL or mysqlclient."""
    drivers.watch(module)
    watch_class(module.Connection)
    wrap(module.Connection, "autocommit", _switch_autocommit)
    wrap(module.Connection, "begin", _begin)
    wrap(module.Connection, "query", _query)


@cache
def watch_class(connection_class: type) -> None:
    """Watch the DB-API methods that end a transaction, unless the class is written in C."""
    if issubclass(connection_class, tuple(_watched_classes)) or not hasattr(connection_class, "commit"):
        return
    if iscoroutinefunction(connection_class.commit):
        wrappers = dict.fromkeys(_COMMITS, _commit_async) | dict.fromkeys(_ROLLBACKS, _roll_back_async)
    else:
        wrappers = dict.fromkeys(_COMMITS, _commit) | dict.fromkeys(_ROLLBACKS, roll_back)
    with suppress(TypeError):
        for name, wrapper in wrappers.items():
            if hasattr(connection_class, name):
                wrap(connection_class, name, wrapper)
        _watched_classes.append(connection_class)


def watch_cursor_class(cursor_class: type) -> None:
    """Follow statements such as `COMMIT` that the application sends on a driver's own cursor."""
    wrap(cursor_class, "execute", _execute)


def _commit(commit: Callable[..., Any], handle: Any, /, *args: Any, **kwargs: Any) -> Any:
    is_two_phase = getattr(commit, "__name__", "") == "tpc_commit"
    return _run_commit(handle, partial(commit, handle, *args, **kwargs), can_inject=not is_two_phase)


def _run_commit(handle: Any, commit: Callable[[], Any], *, can_inject: bool = True) -> Any:
    connection = guard(_find_tracked, handle)
    if not connection:
        return commit()
    try:
        return connection.commit(commit, handle, can_inject=can_inject)
    except Exception:
        if guard(_is_in_transaction, handle):  # the driver refused the call, so the writes may commit later
            guard(_report_unseen, handle)
        raise


def roll_back(end: Callable[..., Any], handle: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Call a driver's method that discards the open transaction."""
    return _run_control(handle, Statement(Verb.ROLLBACK), partial(end, handle, *args, **kwargs))


def _run_control(handle: Any, statement: Statement, send: Callable[[], Any]) -> Any:
    """Call `send`, which does what a statement such as `COMMIT` or `SAVEPOINT` does."""
    connection = guard(_find_tracked, handle)
    if not connection:
        return send()
    guard(check_missed_end, handle)
    if statement.verb is Verb.COMMIT:
        return _run_commit(handle, send)
    result = call_watched(None, send)
    connection.transaction.apply_control(statement)
    return result


async def _commit_async(commit: Callable[..., Any], handle: Any, /, *args: Any, **kwargs: Any) -> Any:
    if not guard(_find_tracked, handle):
        return await commit(handle, *args, **kwargs)
    _record_commit(handle)
    try:
        return await commit(handle, *args, **kwargs)
    except BaseException:
        guard(_report_unseen, handle)
        raise


async def _roll_back_async(end: Callable[..., Any], handle: Any, /, *args: Any, **kwargs: Any) -> Any:
    guard(discard_writes, handle)
    return await end(handle, *args, **kwargs)


def _switch_autocommit(switch: Callable[..., Any], handle: Any, is_on: Any) -> Any:
    """Call `autocommit` of a MySQL driver. Turning it on commits."""
    send = partial(switch, handle, is_on)
    if not guard(_find_tracked, handle):
        return send()
    if is_on and not guard(handle.get_autocommit):
        return _run_commit(handle, send)
    return call_watched(None, send)


def _begin(begin: Callable[..., Any], handle: Any) -> Any:
    return _send_directly(handle, "BEGIN", partial(begin, handle))


def _query(query: Callable[..., Any], handle: Any, text: Any, /, *args: Any, **kwargs: Any) -> Any:
    return _send_directly(handle, text, partial(query, handle, text, *args, **kwargs))


def _execute(execute: Callable[..., Any], cursor: Any, /, *args: Any, **kwargs: Any) -> Any:
    text = args[0] if args else kwargs.get("query")
    return _send_directly(cursor.connection, text, partial(execute, cursor, *args, **kwargs))


def _send_directly(handle: Any, text: object, send: Callable[[], Any]) -> Any:
    """Run a statement that bypasses the ORM. It stays unseen, unless it only controls the transaction."""
    statement = guard(_prepare_control, handle, text)
    if statement:
        return _run_control(handle, statement, send)
    result = send()
    if not in_watched_call.get():
        guard(note_statement, _identify_store(handle), text)
    return result


def _prepare_control(handle: Any, text: object) -> Statement | None:
    """Record the commit that a statement implies, and return the statement if it controls the transaction."""
    if not _find_tracked(handle):
        return None
    if isinstance(text, bytes):
        text = text.decode(errors="replace")
    if _commits_implicitly(handle, text):
        _record_commit(handle)
    if not isinstance(text, str) or len(text) > _MAX_CONTROL_LENGTH:
        return None
    statement = statements.parse(text)
    return None if statement.verb in (Verb.READ, Verb.WRITE) else statement


def _enter_block(enter: Callable[..., Any], block: Any) -> Any:
    """Enter psycopg's `with connection.transaction()`. Inside a transaction, that makes a savepoint."""
    savepoint = Statement(Verb.SAVEPOINT, str(id(block)))
    return _run_control(block.connection, savepoint, partial(enter, block))


def _exit_block(leave: Callable[..., Any], block: Any, /, *error: Any) -> Any:
    is_undone = error[0] is not None or block.force_rollback
    if getattr(block, "_outer_transaction", False):
        verb = Verb.ROLLBACK if is_undone else Verb.COMMIT
    else:
        verb = Verb.ROLLBACK_TO if is_undone else Verb.RELEASE
    return _run_control(block.connection, Statement(verb, str(id(block))), partial(leave, block, *error))


async def _exit_async_block(leave: Callable[..., Any], block: Any, /, *error: Any) -> Any:
    """Leave psycopg's `async with connection.transaction()`. What it does to the ORM's writes is unseen."""
    connection = guard(_find_tracked, block.connection)
    if connection and connection.transaction.writes:
        connection.transaction.clear()
        guard(_report_unseen, block.connection)
    return await leave(block, *error)
