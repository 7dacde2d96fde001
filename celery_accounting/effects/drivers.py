"""Report as unseen the use of drivers that are written in C, whose sockets and files Python never sees."""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from celery_accounting.effects.files import is_exempt
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    describe_unseen,
    guard,
    is_driven,
    locate,
    make_unseen,
    replace,
    watch_before,
)

# A module → the methods through which every use passes.
_USES = {
    "psycopg": """Cursor.execute Cursor.executemany Cursor.stream Cursor.copy ServerCursor.execute AsyncCursor.execute
        AsyncCursor.executemany AsyncCursor.stream AsyncCursor.copy AsyncServerCursor.execute""",
    "asyncpg.connection": "Connection._check_open",
    "MySQLdb.connections": "Connection.query",
    "mysql.connector.connection_cext": "CMySQLConnection.cmd_query",
    "oracledb.cursor": "Cursor.execute Cursor.executemany AsyncCursor.execute AsyncCursor.executemany",
    "grpc._channel": """_UnaryUnaryMultiCallable._prepare _UnaryStreamMultiCallable.__call__
        _StreamUnaryMultiCallable._blocking _StreamUnaryMultiCallable.future _StreamStreamMultiCallable.__call__""",
    "grpc.aio._call": "Call.__init__",
    "zmq.sugar.socket": "Socket.send",
    "curl_cffi.curl": "Curl.setopt",
    "pylibmc.client": "Client.set Client.add Client.replace Client.append Client.prepend Client.cas Client.incr "
    "Client.decr Client.delete Client.set_multi Client.add_multi Client.incr_multi Client.delete_multi",
    "ldap.ldapobject": "SimpleLDAPObject._ldap_call",
}
# A module → the functions that open a connection, which counts in every run until it is closed.
_CONNECTS = {
    "pyodbc": "connect",
    "cx_Oracle": "connect",
    "pymssql": "connect",
    "mariadb": "connect",
    "duckdb": "connect",
    "lmdb": "open",
    "dbm.gnu": "open",
    "dbm.ndbm": "open",
}
# Modules whose classes cannot be patched. They count in every run once the application has imported them.
_IMPORTS = ("confluent_kafka", "pycurl", "apsw", "aerospike", "couchbase", "ibm_db", "plyvel", "rocksdb")
MODULES = (*_USES, *_CONNECTS, *_IMPORTS)


def watch(module: Any) -> None:
    driver = module.__name__.partition(".")[0]
    for path in _USES.get(module.__name__, "").split():
        owner, _dot, method = path.partition(".")
        if hasattr(module, owner):
            watch_before(getattr(module, owner), method, partial(on_copy if "copy" in method else on_use, driver))
    if module.__name__ in _CONNECTS:
        replace(module, _CONNECTS[module.__name__], partial(_connect, driver))
    if module.__name__ in _IMPORTS and not _is_imported_by_kombu():
        RECORDER.add_open_end(driver, make_unseen(EffectKind.DRIVER, driver), lambda: True)


def _is_imported_by_kombu() -> bool:
    frame: Any = sys._getframe()
    while frame and str(frame.f_globals.get("__name__")).startswith(("celery_accounting", "importlib", "_frozen")):
        frame = frame.f_back
    return frame is not None and str(frame.f_globals.get("__name__")).startswith(("kombu.", "tornado."))


def on_use(driver: str, /, *_args: Any, **_kwargs: Any) -> Intent | None:
    if is_driven.get():
        return None
    origin = locate()
    return None if origin.is_watched else describe_unseen(EffectKind.DRIVER, driver, origin)


def on_copy(driver: str, /, *_args: Any, **_kwargs: Any) -> Intent | None:
    """`COPY` is no statement that Django or SQLAlchemy would show, even when they pass it on."""
    return describe_unseen(EffectKind.DRIVER, driver, locate())


def _connect(driver: str, connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    connection = connect(*args, **kwargs)
    RECORDER.record(guard(_on_connect, driver, connection))
    return connection


def _on_connect(driver: str, connection: Any) -> Intent | None:
    origin = locate()
    if is_driven.get() or origin.is_watched or origin.is_private:
        return None
    add_connection(driver, connection, origin.stack)
    return describe_unseen(EffectKind.DRIVER, driver, origin)


def add_connection(driver: str, connection: Any, stack: tuple[str, ...] = ()) -> None:
    """Count a connection in every run until it is closed or collected; for ever if neither can be known."""
    is_open: Callable[[], bool] = partial(bool, True)
    key: object = (driver, stack)
    with suppress(TypeError):  # keeping it alive would keep its transaction open
        is_open, key = partial(_is_open, weakref.ref(connection)), id(connection)
    RECORDER.add_open_end(key, make_unseen(EffectKind.DRIVER, driver, stack), is_open)


def _is_open(reference: Callable[[], Any]) -> bool:
    connection = reference()
    return connection is not None and not getattr(connection, "closed", False)


def is_transient(database: Any) -> bool:
    """Return whether an SQLite database is in memory or temporary."""
    name = os.fsdecode(database) if isinstance(database, (str, bytes, os.PathLike)) else ""
    if name.startswith("file:"):
        return ":memory:" in name or "mode=memory" in name
    return name in ("", ":memory:") or is_exempt(os.path.abspath(name))


def _on_sqlite_connect(database: Any) -> Intent | None:
    """Report a connection that did not come from the watched `sqlite3.connect`."""
    return None if is_transient(database) else _on_connect("sqlite3", None)


AUDITED: dict[str, Callable[..., Any]] = {"sqlite3.connect": _on_sqlite_connect}
