"""Record the committed writes of Django's database connections. The module `sqlite` handles SQLite."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from celery_accounting.effects.integrations import connections
from celery_accounting.effects.modules import add_package
from celery_accounting.effects.origin import add_callback
from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import Intent, describe_unseen, guard, locate_call
from celery_accounting.effects.sql.transactions import Backend, is_watched


def watch_settings(module: Any) -> None:
    wrap(module.Settings, "__init__", _load_settings)
    if module.settings.configured:
        _add_packages(module.settings)


def watch_cursors(module: Any) -> None:
    wrap(module.CursorWrapper, "_execute", partial(_execute, is_many=False))
    wrap(module.CursorWrapper, "_executemany", partial(_execute, is_many=True))
    wrap(module.CursorWrapper, "callproc", _call_procedure)
    watch_before(module.CursorWrapper, "__getattr__", _check_attribute)


def watch_connections(module: Any) -> None:
    wrap(module.BaseDatabaseWrapper, "_commit", _commit)
    watch_before(module.BaseDatabaseWrapper, "on_commit", _note_callback)
    watch_before(module.BaseDatabaseWrapper, "_rollback", _discard_writes)
    watch_before(module.BaseDatabaseWrapper, "close", _forget_connection)
    wrap(module.BaseDatabaseWrapper, "connect", _connect)


def _discard_writes(database: Any) -> None:
    connections.discard_writes(database.connection)


def _forget_connection(database: Any) -> None:
    connections.forget(database.connection)


def _connect(connect: Callable[..., Any], database: Any, /, *args: Any, **kwargs: Any) -> Any:
    guard(_forget_connection, database)
    result = connect(database, *args, **kwargs)
    guard(connections.note_opened, database.connection)
    return result


def _note_callback(_database: Any, func: object, *_args: Any, **_kwargs: Any) -> None:
    add_callback(func, locate_call())


def _load_settings(load: Callable[..., None], settings: Any, /, *args: Any, **kwargs: Any) -> None:
    load(settings, *args, **kwargs)
    guard(_add_packages, settings)


def _add_packages(settings: Any) -> None:
    """Count the packages of Django's settings and URLs as the application's code."""
    for name in ("SETTINGS_MODULE", "ROOT_URLCONF"):
        add_package(getattr(settings, name, ""))


def _execute(execute: Callable[..., Any], cursor: Any, sql: Any, parameters: Any, *others: Any, is_many: bool) -> Any:
    """Run and record a statement of a Django cursor, unless another watcher records it."""
    if is_watched(cursor.db.connection):
        return execute(cursor, sql, parameters, *others)

    def send(values: Any) -> Any:
        return execute(cursor, sql, values, *others)

    is_composed = hasattr(sql, "as_string")  # it was built with `psycopg.sql`
    text = guard(sql.as_string, cursor.cursor) if is_composed else sql
    return _run_statement(send, cursor, text, parameters, is_many=is_many)


def _call_procedure(call: Callable[..., Any], cursor: Any, name: Any, parameters: Any = None, *others: Any) -> Any:
    """Run `cursor.callproc`, and record it as a `CALL`."""

    def send(values: Any) -> Any:
        return call(cursor, name, values, *others)

    if is_watched(cursor.db.connection):
        return send(parameters)
    statement_count = 2 if parameters else 1  # MySQL's drivers first put the parameters in variables
    return _run_statement(send, cursor, f"CALL {name}()", parameters, statement_count=statement_count)


def _run_statement(
    send: Callable[[Any], Any],
    cursor: Any,
    text: Any,
    parameters: Any,
    *,
    is_many: bool = False,
    statement_count: int = 1,
) -> Any:
    raw_connection = cursor.db.connection
    connection = connections.track(raw_connection)
    autocommits = bool(guard(connections.begin_statement, raw_connection, text, is_orm_autocommit=cursor.db.autocommit))
    connect = partial(_connect_again, cursor.db)
    backend = Backend(cursor.db.vendor, raw_connection, connect, statement_count, cursor.db.wrap_database_errors)
    return connection.execute(
        send, cursor.cursor, text, parameters, is_many=is_many, autocommits=autocommits, backend=backend
    )


def _connect_again(database: Any) -> Any:
    raw_connection = database.get_new_connection(database.get_connection_params())
    return connections.require_unshared(raw_connection)


def _commit(commit: Callable[..., Any], database: Any) -> Any:
    if is_watched(database.connection):
        return commit(database)
    guard(connections.check_missed_end, database.connection)
    connection = connections.track(database.connection)
    return connection.commit(partial(commit, database), database.connection, database.wrap_database_errors)


def _check_attribute(cursor: Any, name: str) -> Intent | None:
    """Report `cursor.executescript` as unseen, because Django passes it straight to the driver."""
    if name != "executescript" or is_watched(cursor.db.connection):
        return None
    driver = cursor.db.Database.__name__.partition(".")[0]
    return describe_unseen(EffectKind.DRIVER, driver, locate_call())
