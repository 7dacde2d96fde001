"""Record the committed writes of SQLAlchemy's engines. The module `sqlite` handles SQLite.

The dialects' methods are wrapped, because SQLAlchemy has no event after a commit.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from celery_accounting.effects.origin import find_calling_module
from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent, describe_unseen, guard, locate_call
from celery_accounting.effects.transactions import Connection, is_watched, register_open_transaction

# By the `id` of a driver's connection, until its transaction ends: that connection, and its writes.
_connections: dict[int, tuple[Any, Connection]] = {}
_watched_dialects: set[type] = set()


def watch_dialects(module: Any) -> None:
    """Watch the dialect classes that exist now, and any later one when it is instantiated."""
    watch_before(module.DefaultDialect, "__init__", lambda dialect, *_args, **_kwargs: _watch_dialect(type(dialect)))
    pending_dialects = [module.DefaultDialect]
    while pending_dialects:
        dialect = pending_dialects.pop()
        pending_dialects += dialect.__subclasses__()
        _watch_dialect(dialect)


def watch_pool(module: Any) -> None:
    watch_before(module._ConnectionFairy, "cursor", _check_cursor)


def watch_sessions(module: Any) -> None:
    watch_before(module.Session, "_save_impl", _note_pending)


def _watch_dialect(dialect: type) -> None:
    """Wrap the methods of `_WRAPPERS` wherever a dialect or one of its bases defines them."""
    for base in set(dialect.__mro__) - _watched_dialects:
        _watched_dialects.add(base)
        for name in _WRAPPERS.keys() & vars(base).keys():
            wrap(base, name, _WRAPPERS[name])


def _unwrap(connection: Any) -> Any:
    """Return the driver's connection behind a pool's proxy. Any other connection is returned unchanged."""
    if not type(connection).__module__.startswith("sqlalchemy.pool"):
        return connection
    if hasattr(connection, "dbapi_connection"):
        return connection.dbapi_connection
    return connection.connection  # SQLAlchemy 1.4


def _execute(  # noqa: PLR0917 - it mirrors the signature of `do_execute`
    execute: Callable[..., Any],
    dialect: Any,
    cursor: Any,
    statement: Any,
    parameters: Any,
    context: Any = None,
    *,
    is_many: bool = False,
) -> Any:
    def send(values: Any) -> Any:
        return execute(dialect, cursor, statement, values, context)

    return _run_statement(send, cursor, statement, parameters, context, is_many=is_many)


def _execute_plain(execute: Callable[..., Any], dialect: Any, cursor: Any, statement: Any, context: Any = None) -> Any:
    def send(_values: Any) -> Any:
        return execute(dialect, cursor, statement, context)

    return _run_statement(send, cursor, statement, parameters=(), context=context)


def _run_statement(
    send: Callable[[Any], Any], cursor: Any, statement: Any, parameters: Any, context: Any, *, is_many: bool = False
) -> Any:
    """Run a statement with `send(parameters)`, and record it unless another watcher does."""
    proxy = getattr(context, "_dbapi_connection", None) or getattr(cursor, "connection", None)
    raw_connection = _unwrap(proxy)
    if is_watched(raw_connection):
        return send(parameters)
    _raw, connection = _connections.setdefault(id(raw_connection), (raw_connection, Connection()))
    autocommits = bool(guard(_is_autocommit, raw_connection, context))
    return connection.execute(send, cursor, statement, parameters, is_many=is_many, autocommits=autocommits)


def _is_autocommit(raw_connection: Any, context: Any) -> bool:
    """Return whether each statement commits by itself. Ask the driver, or else SQLAlchemy's options."""
    if type(raw_connection).__module__ == "sqlite3":
        return raw_connection.isolation_level is None
    autocommit = getattr(raw_connection, "autocommit", None)
    if isinstance(autocommit, bool):
        return autocommit
    if hasattr(raw_connection, "get_autocommit"):  # MySQL's drivers
        return bool(raw_connection.get_autocommit())
    dialect_level = getattr(context.dialect, "isolation_level", None)
    engine_level = getattr(context.dialect, "_on_connect_isolation_level", dialect_level)
    level = context.execution_options.get("isolation_level", engine_level)
    return bool(level == "AUTOCOMMIT")


def _pop_connection(proxy: Any) -> tuple[Any, Connection]:
    """Remove and return an entry of `_connections`; an empty one if no statement has run."""
    return _connections.pop(id(_unwrap(proxy)), (None, Connection()))


def _commit(commit: Callable[..., Any], dialect: Any, dbapi_connection: Any) -> Any:
    raw_connection, connection = _pop_connection(dbapi_connection)
    return connection.commit(partial(commit, dialect, dbapi_connection), raw_connection)


def _discard_writes(end: Callable[..., Any], dialect: Any, dbapi_connection: Any) -> Any:
    """Forget a connection's uncommitted writes, then let `end` roll it back or close it."""
    _raw, connection = _pop_connection(dbapi_connection)
    connection.transaction.clear()
    return end(dialect, dbapi_connection)


def _commit_prepared(commit: Callable[..., Any], dialect: Any, connection: Any, *args: Any, **kwargs: Any) -> Any:
    """Run and record the second phase of a two-phase commit."""
    raw_connection, watched_connection = _pop_connection(connection.connection)
    return watched_connection.commit(partial(commit, dialect, connection, *args, **kwargs), raw_connection)


_WRAPPERS: dict[str, Callable[..., Any]] = {
    "do_execute": _execute,
    "do_executemany": partial(_execute, is_many=True),
    "do_execute_no_params": _execute_plain,
    "do_commit": _commit,
    "do_commit_twophase": _commit_prepared,
    "do_rollback": _discard_writes,
    "do_close": _discard_writes,
    "do_terminate": _discard_writes,
}


def _check_cursor(proxy: Any, *_args: Any, **_kwargs: Any) -> Intent | None:
    """Report a cursor as unseen if code outside SQLAlchemy opens it, for example on `raw_connection()`."""
    calling_module = find_calling_module(skipping=("celery_accounting.",))
    raw_connection = _unwrap(proxy)
    if calling_module.startswith("sqlalchemy.") or is_watched(raw_connection):
        return None
    driver = type(raw_connection).__module__.partition(".")[0]
    return describe_unseen(EffectKind.DRIVER, driver, locate_call())


def _note_pending(session: Any, state: Any) -> None:
    """Count the first object added to a session as an uncommitted write, although no statement has run yet."""
    if session._new:
        return
    caller = RECORDER.find_caller()
    if not caller:
        return
    table = str(getattr(state.mapper.local_table, "name", "*")).lower()
    effect = caller.make_effect(EffectKind.SQL, table, Action.ADD)
    state_reference = weakref.ref(state)

    def find_write() -> Effect | None:
        is_pending = getattr(state_reference(), "pending", False)
        return effect if is_pending else None

    register_open_transaction(find_write)
