"""Account for what a process opened before the hooks were installed, as happens without the `.pth` file."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from celery_accounting.effects.integrations import celery
from celery_accounting.effects.modules import get_module_name
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import AGENT, RECORDER, describe_unseen, locate_call
from celery_accounting.effects.runtime import drivers, sockets

_CONNECTIONS = {("sqlite3", "Connection"), ("psycopg2.extensions", "connection"), ("pyodbc", "Connection")}
_ORM_WRAPPERS = ("BaseDatabaseWrapper", "_ConnectionRecord")  # Django's and SQLAlchemy's


class _ConnectedSocket(NamedTuple):
    socket: Any
    local_port: object
    peer: object


def catch_up() -> None:
    """Register the Celery applications, sockets and database connections that already exist."""
    celery.add_existing_applications()
    objects_by_library = _find_connection_objects()
    _add_outbound_sockets(objects_by_library.pop("socket", {}).values())

    # The watchers of Django and SQLAlchemy record what their connections do.
    django_wrappers = objects_by_library.pop("django", {}).values()
    pool_records = objects_by_library.pop("sqlalchemy", {}).values()
    watched_ids = {id(vars(wrapper).get("connection")) for wrapper in django_wrappers}
    watched_ids |= {id(getattr(record, "dbapi_connection", None)) for record in pool_records}
    for driver, connections in objects_by_library.items():
        for connection in connections.values():
            if id(connection) not in watched_ids and not _is_closed(connection):
                drivers.add_connection(driver, connection)

    if _is_publishing():  # what this request did before its first `.delay()` is unknown
        origin = locate_call()._replace(is_private=False)
        RECORDER.record(describe_unseen(EffectKind.DRIVER, f"{AGENT} (loaded late)", origin))


def _find_connection_objects() -> dict[str, dict[int, Any]]:
    """Return every socket, connection and ORM connection wrapper in memory, by library and by `id`."""
    library_by_class: dict[type, str] = {}
    objects_by_library: dict[str, dict[int, Any]] = {}
    tracked_objects = gc.get_objects()
    # The collector does not track every object of a C class, so include what the others refer to.
    for instance in (*tracked_objects, *gc.get_referents(*tracked_objects)):
        cls = type(instance)
        if cls not in library_by_class:
            library_by_class[cls] = _name_library(cls)
        if library := library_by_class[cls]:
            objects_by_library.setdefault(library, {})[id(instance)] = instance
    return objects_by_library


def _name_library(cls: type) -> str:
    """Return the library of a class of sockets, connections or ORM wrappers; empty for any other class."""
    if issubclass(cls, type):  # a metaclass
        return ""
    for base in type.mro(cls):
        module_name = str(getattr(base, "__module__", ""))
        full_name = (module_name, base.__name__)
        if full_name == ("_socket", "socket"):
            return "socket"
        if full_name in _CONNECTIONS or base.__name__ in _ORM_WRAPPERS:
            return module_name.partition(".")[0]
    return ""


def _is_closed(connection: Any) -> bool:
    try:
        getattr(connection, "total_changes", None)
    except Exception:  # noqa: BLE001 - sqlite3 shows that it is closed only by raising
        return True
    return bool(getattr(connection, "closed", False))


def _add_outbound_sockets(open_sockets: Iterable[Any]) -> None:
    """Register each connected socket as outbound, unless this process listens on its local port."""
    connected_sockets = []
    listening_ports = set()
    for socket in open_sockets:
        with suppress(OSError):
            address = socket.getsockname()
            port = address[1] if isinstance(address, tuple) else address  # a Unix socket has a path
            try:
                connected_sockets.append(_ConnectedSocket(socket, port, socket.getpeername()))
            except OSError:
                listening_ports.add(port)
    for socket, port, peer in connected_sockets:
        is_inbound = port and port in listening_ports
        if peer and not is_inbound:
            sockets.add_outbound(socket, peer)


def _is_publishing() -> bool:
    """Return whether Celery is publishing a task further up the stack."""
    frame: Any = sys._getframe()
    while frame:
        is_celery = get_module_name(frame).startswith("celery.")
        if is_celery and frame.f_code.co_name in ("delay", "apply_async", "send_task"):
            return True
        frame = frame.f_back
    return False
