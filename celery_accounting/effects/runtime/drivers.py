"""Report the use of C drivers as unseen, because Python never sees their sockets and files."""

from __future__ import annotations

import gc
import os
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from celery_accounting.effects.origin import NO_ORIGIN, Origin
from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    describe_unseen,
    guard,
    in_watched_call,
    locate_call,
    make_unseen,
)
from celery_accounting.effects.runtime.files import is_exempt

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
    "pycurl": "Curl.perform Curl.perform_rb Curl.perform_rs CurlMulti.add_handle",
    "pylibmc.client": "Client.set Client.add Client.replace Client.append Client.prepend Client.cas Client.incr "
    "Client.decr Client.delete Client.set_multi Client.add_multi Client.incr_multi Client.delete_multi",
    "ldap.ldapobject": "SimpleLDAPObject._ldap_call",
}
# A module → the functions and classes that open a connection, which counts in every run until it is closed.
_CONNECTS = {
    "pyodbc": "connect",
    "cx_Oracle": "connect",
    "pymssql": "connect",
    "mariadb": "connect",
    "duckdb": "connect",
    "lmdb": "open",
    "dbm.gnu": "open",
    "dbm.ndbm": "open",
    "confluent_kafka.cimpl": "Producer Consumer _AdminClientImpl",
    "apsw": "Connection",
    "aerospike": "client Client",
    "couchbase.cluster": "Cluster",
    "acouchbase.cluster": "AsyncCluster",
    "txcouchbase.cluster": "TxCluster",
    "ibm_db": "connect pconnect",
    "plyvel": "DB",
    "rocksdb": "DB",
}
MODULES = (*_USES, *_CONNECTS)


def watch(module: Any) -> None:
    """Watch one of `MODULES` according to its entry in `_USES` or `_CONNECTS`. Importing it is no use."""
    driver = module.__name__.partition(".")[0]
    for path in _USES.get(module.__name__, "").split():
        class_name, _dot, method = path.partition(".")
        describe = describe_copy if "copy" in method else describe_use
        if hasattr(module, class_name):
            watch_before(_make_patchable(module, class_name), method, partial(describe, driver))
    for name in _CONNECTS.get(module.__name__, "").split():
        if isinstance(getattr(module, name), type):
            wrap(_make_patchable(module, name), "__init__", partial(_initialise, driver))
        else:
            wrap(module, name, partial(_connect, driver))


def _make_patchable(module: Any, name: str) -> type:
    """Return a module's class, after replacing it with a subclass if it is immutable, as `pycurl.Curl` is.

    Raises TypeError if the class is final, or already in use. The whole driver then counts as unseen.
    """
    cls = getattr(module, name)
    try:
        cls.__module__ = cls.__module__
    except TypeError:
        if _is_in_use(cls, module):
            raise
        setattr(module, name, type(name, (cls,), {"__module__": cls.__module__, "__doc__": cls.__doc__}))
    return cast("type", getattr(module, name))


def _is_in_use(cls: type[object], module: Any) -> bool:
    """Return whether other code took a class before the agent was loaded, as with `from pycurl import Curl`."""
    if getattr(module.__spec__, "_initializing", False):
        return False
    holders = gc.get_referrers(cls)
    importers = [str(holder.get("__name__")) for holder in holders if type(holder) is dict and "__spec__" in holder]
    importers += [subclass.__module__ for subclass in cls.__subclasses__()]
    if any(name.partition(".")[0] not in (module.__name__, "kombu") for name in importers):
        return True
    return any(type(instance) is cls for instance in gc.get_referents(*gc.get_objects()))


def describe_use(driver: str, /, *_args: Any, **_kwargs: Any) -> Intent | None:
    """Report a call of a driver as unseen, unless a watched library such as Django makes it."""
    if in_watched_call.get():
        return None
    origin = locate_call()
    if origin.is_watched:
        return None
    return describe_unseen(EffectKind.DRIVER, driver, origin)


def describe_copy(driver: str, /, *_args: Any, **_kwargs: Any) -> Intent | None:
    """Report a `COPY` as unseen, even through Django or SQLAlchemy, whose watchers never see it."""
    return describe_unseen(EffectKind.DRIVER, driver, locate_call())


def _connect(driver: str, connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    connection = connect(*args, **kwargs)
    RECORDER.record(guard(_on_connect, driver, connection))
    return connection


def _initialise(driver: str, initialise: Callable[..., None], connection: Any, /, *args: Any, **kwargs: Any) -> None:
    if initialise is not object.__init__:  # it takes no arguments, and `__new__` has done the work
        initialise(connection, *args, **kwargs)
    RECORDER.record(guard(_on_connect, driver, connection))


def _on_connect(driver: str, connection: Any) -> Intent | None:
    """Report a new connection as unseen, now and in later runs, if the application itself opened it."""
    origin = locate_call()
    if in_watched_call.get() or origin.is_watched or origin.is_private:
        return None
    add_connection(driver, connection, origin)
    return describe_unseen(EffectKind.DRIVER, driver, origin)


def add_connection(driver: str, connection: Any, origin: Origin = NO_ORIGIN) -> None:
    """Report a connection as unseen in every run, until it is closed or collected."""
    effect = origin.locate(make_unseen(EffectKind.DRIVER, driver))
    try:
        reference = weakref.ref(connection)  # a strong one would keep its transaction open
    except TypeError:  # its end cannot be known, so it counts for ever
        RECORDER.add_blind_spot((driver, origin.stack), effect)
    else:
        RECORDER.add_blind_spot(id(connection), effect, partial(_is_open, reference))


def _is_open(reference: Callable[[], Any]) -> bool:
    connection = reference()
    return connection is not None and not getattr(connection, "closed", False)


def unwrap(handle: Any) -> Any:
    """Return the driver's connection behind SQLAlchemy's asyncio adapter or a tracer's proxy."""
    if hasattr(type(handle), "driver_connection"):
        handle = handle.driver_connection
    return getattr(handle, "__wrapped__", handle)


def is_mysql(handle: Any) -> bool:
    """Return whether a connection belongs to PyMySQL or mysqlclient."""
    return hasattr(type(unwrap(handle)), "get_autocommit")


def is_transient(database: Any) -> bool:
    """Return whether an SQLite database is in memory or temporary."""
    name = os.fsdecode(database) if isinstance(database, (str, bytes, os.PathLike)) else ""
    if name.startswith("file:"):
        return ":memory:" in name or "mode=memory" in name
    return name in ("", ":memory:") or is_exempt(os.path.abspath(name))


def _on_sqlite_connect(database: Any) -> Intent | None:
    """Report a connection that did not come from the watched `sqlite3.connect`."""
    return None if is_transient(database) else _on_connect("sqlite3", connection=None)


AUDITED: dict[str, Callable[..., Any]] = {"sqlite3.connect": _on_sqlite_connect}
