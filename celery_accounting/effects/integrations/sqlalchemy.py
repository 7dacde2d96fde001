"""Record the committed writes of SQLAlchemy's engines. The module `sqlite` handles SQLite.

The dialects' methods are wrapped, because SQLAlchemy has no event after a commit.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from inspect import isfunction
from typing import Any

from celery_accounting.effects.integrations import connections
from celery_accounting.effects.origin import find_calling_module
from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import Intent, describe_unseen, guard, locate_call
from celery_accounting.effects.sql.transactions import Backend, is_watched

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
    wrap(module._ConnectionRecord, "get_connection", _check_out)


def _check_out(get_connection: Callable[..., Any], record: Any) -> Any:
    raw_connection = get_connection(record)
    guard(connections.note_opened, raw_connection)
    return raw_connection


def _watch_dialect(dialect: type) -> None:
    """Wrap the methods of `_WRAPPERS` wherever a dialect or one of its bases defines them."""
    for base in set(dialect.__mro__) - _watched_dialects:
        _watched_dialects.add(base)
        for name in _WRAPPERS.keys() & vars(base).keys():
            if isfunction(vars(base)[name]):
                wrap(base, name, _WRAPPERS[name])


def _unwrap(connection: Any) -> Any:
    """Return the driver's connection behind a pool's proxy. Any other connection is returned unchanged."""
    if not type(connection).__module__.startswith("sqlalchemy.pool"):
        return connection
    if hasattr(connection, "dbapi_connection"):
        return connection.dbapi_connection
    return connection.connection  # SQLAlchemy 1.4


def _execute(execute: Callable[..., Any], /, *args: Any, is_many: bool = False, **kwargs: Any) -> Any:
    """Run `do_execute` or `do_executemany`. A third party's dialect may take more arguments."""
    dialect, cursor, statement, parameters, *others = args

    def send(values: Any) -> Any:
        return execute(dialect, cursor, statement, values, *others, **kwargs)

    context = others[0] if others else kwargs.get("context")
    return _run_statement(send, cursor, statement, parameters, context, is_many=is_many)


def _execute_plain(execute: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    _dialect, cursor, statement, *others = args
    context = others[0] if others else kwargs.get("context")
    return _run_statement(lambda _values: execute(*args, **kwargs), cursor, statement, parameters=(), context=context)


def _run_statement(
    send: Callable[[Any], Any], cursor: Any, statement: Any, parameters: Any, context: Any, *, is_many: bool = False
) -> Any:
    """Run a statement with `send(parameters)`, and record it unless another watcher does."""
    proxy = getattr(context, "_dbapi_connection", None) or getattr(cursor, "connection", None)
    raw_connection = _unwrap(proxy)
    if is_watched(raw_connection):
        return send(parameters)
    connection = connections.track(raw_connection)
    autocommits = bool(guard(_begin_statement, raw_connection, statement, context))
    vendor = getattr(getattr(context, "dialect", None), "name", "")
    backend = Backend(vendor, raw_connection, partial(_connect_again, context))
    return connection.execute(
        send, cursor, statement, parameters, is_many=is_many, autocommits=autocommits, backend=backend
    )


def _connect_again(context: Any) -> Any:
    """Open a connection outside the engine's pool, which may have none to spare."""
    raw_connection = context.root_connection.engine.pool._invoke_creator(None)
    return connections.require_unshared(raw_connection)


def _begin_statement(raw_connection: Any, statement: Any, context: Any) -> bool:
    is_autocommit = context is not None and _has_autocommit_option(context)
    return connections.begin_statement(raw_connection, statement, is_orm_autocommit=is_autocommit)


def _has_autocommit_option(context: Any) -> bool:
    dialect_level = getattr(context.dialect, "isolation_level", None)
    engine_level = getattr(context.dialect, "_on_connect_isolation_level", dialect_level)
    level = context.execution_options.get("isolation_level", engine_level)
    return bool(level == "AUTOCOMMIT")


def _commit(commit: Callable[..., Any], dialect: Any, proxy: Any, /, *args: Any, **kwargs: Any) -> Any:
    raw_connection = _unwrap(proxy)
    guard(connections.check_missed_end, raw_connection)
    return _run_commit(partial(commit, dialect, proxy, *args, **kwargs), raw_connection)


def _commit_prepared(commit: Callable[..., Any], dialect: Any, connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Run and record the second phase of a two-phase commit."""
    raw_connection = _unwrap(connection.connection)
    return _run_commit(partial(commit, dialect, connection, *args, **kwargs), raw_connection, can_inject=False)


def _run_commit(commit: Callable[[], Any], raw_connection: Any, *, can_inject: bool = True) -> Any:
    if is_watched(raw_connection):
        return commit()
    return connections.track(raw_connection).commit(commit, raw_connection, can_inject=can_inject)


def _roll_back(roll_back: Callable[..., Any], dialect: Any, proxy: Any, /, *args: Any, **kwargs: Any) -> Any:
    guard(connections.discard_writes, _unwrap(proxy))
    return roll_back(dialect, proxy, *args, **kwargs)


def _roll_back_prepared(end: Callable[..., Any], dialect: Any, connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Roll back a two-phase transaction. Once prepared, it looks to the driver as if it had ended already."""
    raw_connection = _unwrap(connection.connection)
    if not is_watched(raw_connection):
        connections.track(raw_connection).transaction.clear()
    return end(dialect, connection, *args, **kwargs)


def _close(close: Callable[..., Any], dialect: Any, proxy: Any, /, *args: Any, **kwargs: Any) -> Any:
    guard(connections.forget, _unwrap(proxy))
    return close(dialect, proxy, *args, **kwargs)


_WRAPPERS: dict[str, Callable[..., Any]] = {
    "do_execute": _execute,
    "do_executemany": partial(_execute, is_many=True),
    "do_execute_no_params": _execute_plain,
    "do_commit": _commit,
    "do_commit_twophase": _commit_prepared,
    "do_rollback": _roll_back,
    "do_rollback_twophase": _roll_back_prepared,
    "do_close": _close,
    "do_terminate": _close,
}


def _check_cursor(proxy: Any, *_args: Any, **_kwargs: Any) -> Intent | None:
    """Report a cursor as unseen if code outside SQLAlchemy opens it, for example on `raw_connection()`."""
    calling_module = find_calling_module(skipping=("celery_accounting.",))
    raw_connection = _unwrap(proxy)
    if calling_module.startswith("sqlalchemy.") or is_watched(raw_connection):
        return None
    driver = type(raw_connection).__module__.partition(".")[0]
    return describe_unseen(EffectKind.DRIVER, driver, locate_call())
