"""Report as unseen each use of psycopg2 that is not Django's or SQLAlchemy's, even on one of their connections.

Its classes are written in C and cannot be patched, so `connect` creates subclasses.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from celery_accounting.effects.drivers import add_connection, on_copy, on_use
from celery_accounting.effects.recorder import combine, guard, replace, watch_before

_driver = sys.modules["psycopg2._psycopg"]
_Cursor = type("cursor", (_driver.cursor,), {})


def watch(module: Any) -> None:
    for method in ("execute", "executemany"):
        watch_before(_Cursor, method, partial(on_use, "psycopg2"))
    for method in ("callproc", "copy_from", "copy_expert"):
        watch_before(_Cursor, method, partial(on_copy, "psycopg2"))
    replace(module, "_connect", _connect)  # `connect` calls it, even if the application has imported that already


class _Connection(_driver.connection):  # type: ignore[misc,name-defined]
    def cursor(self, name: Any = None, cursor_factory: Any = None, *args: Any, **kwargs: Any) -> Any:
        factory = _add_watcher(cursor_factory or self.cursor_factory or _driver.cursor, _Cursor)
        return super().cursor(name, factory, *args, **kwargs)


def _connect(connect: Callable[..., Any], /, dsn: Any, connection_factory: Any = None, **options: Any) -> Any:
    factory = _add_watcher(connection_factory or _driver.connection, _Connection)
    return connect(dsn, connection_factory=factory, **options)


def _add_watcher(factory: Any, watcher: type) -> Any:
    if isinstance(factory, type) and issubclass(factory, watcher.__bases__):
        return combine(factory, watcher)

    def create(*args: Any, **kwargs: Any) -> Any:
        created = factory(*args, **kwargs)
        guard(add_connection, "psycopg2", created)
        return created

    return create
