"""Report direct use of psycopg2 as unseen, even on a connection that Django or SQLAlchemy opened.

Its classes are written in C and cannot be patched, so `connect` creates subclasses.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from celery_accounting.effects.integrations import connections
from celery_accounting.effects.patching import make_watched_class, watch_before, wrap
from celery_accounting.effects.recorder import guard
from celery_accounting.effects.runtime.drivers import add_connection, describe_copy, describe_use

_driver = sys.modules["psycopg2._psycopg"]
_Cursor = type("cursor", (_driver.cursor,), {})
_BLOCKS_IGNORE_AUTOCOMMIT = not _driver.__version__.startswith(("2.7", "2.8"))


def watch(module: Any) -> None:
    for method in ("execute", "executemany", "callproc"):
        watch_before(_Cursor, method, partial(describe_use, "psycopg2"))
    for method in ("copy_from", "copy_expert"):
        watch_before(_Cursor, method, partial(describe_copy, "psycopg2"))
    connections.watch_cursor_class(_Cursor)
    connections.watch_class(_Connection)
    for method in ("reset", "set_isolation_level"):
        wrap(_Connection, method, connections.roll_back)
    wrap(module, "_connect", _connect)  # `connect` calls it, even if the application has imported that already


class _Connection(_driver.connection):  # type: ignore[misc,name-defined]
    _accounting_is_in_block = False  # `with connection:` is holding a transaction open, even in autocommit mode

    def __enter__(self) -> Any:
        connection = super().__enter__()
        self._accounting_is_in_block = _BLOCKS_IGNORE_AUTOCOMMIT
        return connection

    def __exit__(self, *error: object) -> Any:
        self._accounting_is_in_block = False
        return super().__exit__(*error)  # it calls `commit` or `rollback`

    def cursor(self, name: Any = None, cursor_factory: Any = None, *args: Any, **kwargs: Any) -> Any:
        factory = _add_watcher(cursor_factory or self.cursor_factory or _driver.cursor, _Cursor)
        return super().cursor(name, factory, *args, **kwargs)


def _connect(connect: Callable[..., Any], /, dsn: Any, connection_factory: Any = None, **options: Any) -> Any:
    factory = _add_watcher(connection_factory or _driver.connection, _Connection)
    return connect(dsn, connection_factory=factory, **options)


def _add_watcher(factory: Any, watcher: type) -> Any:
    """Return a factory of connections or cursors whose uses are reported.

    A class gets the watcher as a base. Any other factory cannot, so what it creates is reported in
    every run until it is closed.
    """
    if isinstance(factory, type) and issubclass(factory, watcher.__bases__):
        return make_watched_class(factory, watcher)

    def create(*args: Any, **kwargs: Any) -> Any:
        instance = factory(*args, **kwargs)
        guard(add_connection, "psycopg2", instance)
        return instance

    return create
