"""Record the committed writes of SQLAlchemy's engines. Those to SQLite are recorded by `sqlite`.

The dialects' methods are wrapped, because SQLAlchemy has no event after a commit.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent, describe_unseen, guard, locate, replace, watch_before
from celery_accounting.effects.transactions import Connection, add_open_write, is_watched

_connections: dict[int, tuple[Any, Connection]] = {}  # by the id of a driver's connection, until its transaction ends
_dialects: set[type] = set()


def watch_dialects(module: Any) -> None:
    watch_before(module.DefaultDialect, "__init__", lambda dialect, *_args, **_kwargs: _watch_dialect(type(dialect)))
    existing = [module.DefaultDialect]
    for dialect in existing:
        existing += dialect.__subclasses__()
        _watch_dialect(dialect)


def watch_pool(module: Any) -> None:
    watch_before(module._ConnectionFairy, "cursor", _check_cursor)


def watch_sessions(module: Any) -> None:
    watch_before(module.Session, "_save_impl", _note_pending)


def _watch_dialect(dialect: type) -> None:
    for base in set(dialect.__mro__) - _dialects:
        _dialects.add(base)
        for name in _WRAPPERS.keys() & vars(base).keys():
            replace(base, name, _WRAPPERS[name])


def _unwrap(connection: Any) -> Any:
    """Return the driver's connection, given that or the pool's proxy."""
    if not type(connection).__module__.startswith("sqlalchemy.pool"):
        return connection
    return connection.dbapi_connection if hasattr(connection, "dbapi_connection") else connection.connection  # 1.4


def _execute(  # noqa: PLR0917 - those of `do_execute`
    execute: Callable[..., Any], dialect: Any, cursor: Any, statement: Any, parameters: Any, context: Any = None, *,
    is_many: bool = False,
) -> Any:  # fmt: skip
    def send(values: Any) -> Any:
        return execute(dialect, cursor, statement, values, context)

    return _run(send, cursor, statement, parameters, context, is_many=is_many)


def _execute_plain(execute: Callable[..., Any], dialect: Any, cursor: Any, statement: Any, context: Any = None) -> Any:
    return _run(lambda _values: execute(dialect, cursor, statement, context), cursor, statement, (), context)


def _run(
    send: Callable[[Any], Any], cursor: Any, statement: Any, parameters: Any, context: Any, *, is_many: bool = False
) -> Any:
    raw = _unwrap(getattr(context, "_dbapi_connection", None) or getattr(cursor, "connection", None))
    if is_watched(raw):
        return send(parameters)
    connection = _connections.setdefault(id(raw), (raw, Connection()))[1]
    autocommits = bool(guard(_autocommits, raw, context))
    return connection.execute(send, cursor, statement, parameters, is_many=is_many, autocommits=autocommits)


def _autocommits(raw: Any, context: Any) -> bool:
    if type(raw).__module__ == "sqlite3":
        return raw.isolation_level is None
    mode = getattr(raw, "autocommit", None)
    if isinstance(mode, bool):
        return mode
    if hasattr(raw, "get_autocommit"):  # MySQL's drivers
        return bool(raw.get_autocommit())
    default = getattr(context.dialect, "_on_connect_isolation_level", getattr(context.dialect, "isolation_level", None))
    return bool(context.execution_options.get("isolation_level", default) == "AUTOCOMMIT")


def _commit(commit: Callable[..., Any], dialect: Any, dbapi_connection: Any) -> Any:
    raw, connection = _connections.pop(id(_unwrap(dbapi_connection)), (None, Connection()))
    return connection.commit(partial(commit, dialect, dbapi_connection), raw)


def _discard(end: Callable[..., Any], dialect: Any, dbapi_connection: Any) -> Any:
    if entry := _connections.pop(id(_unwrap(dbapi_connection)), None):
        entry[1].transaction.clear()
    return end(dialect, dbapi_connection)


def _commit_prepared(commit: Callable[..., Any], dialect: Any, connection: Any, *args: Any, **kwargs: Any) -> Any:
    raw, watched = _connections.pop(id(_unwrap(connection.connection)), (None, Connection()))
    return watched.commit(partial(commit, dialect, connection, *args, **kwargs), raw)


_WRAPPERS: dict[str, Callable[..., Any]] = {
    "do_execute": _execute,
    "do_executemany": partial(_execute, is_many=True),
    "do_execute_no_params": _execute_plain,
    "do_commit": _commit,
    "do_commit_twophase": _commit_prepared,
    "do_rollback": _discard,
    "do_close": _discard,
    "do_terminate": _discard,
}


def _check_cursor(proxy: Any, *_args: Any, **_kwargs: Any) -> Intent | None:
    """Describe the use of a driver's cursor by anyone but SQLAlchemy, as after `raw_connection()`."""
    frame = sys._getframe()
    while frame.f_back and frame.f_globals["__name__"].startswith("celery_accounting."):
        frame = frame.f_back
    raw = _unwrap(proxy)
    if str(frame.f_globals.get("__name__")).startswith("sqlalchemy.") or is_watched(raw):
        return None
    return describe_unseen(EffectKind.DRIVER, type(raw).__module__.partition(".")[0], locate())


def _note_pending(session: Any, state: Any) -> None:
    """Count an object that was added to a session as an uncommitted write, although no statement has run yet."""
    if len(session._new) or not (caller := RECORDER.find_caller()):
        return
    table = str(getattr(state.mapper.local_table, "name", "*")).lower()
    effect, reference = caller.make_effect(EffectKind.SQL, table, Action.ADD), weakref.ref(state)

    def find() -> Effect | None:
        return effect if getattr(reference(), "pending", False) else None

    add_open_write(find)
