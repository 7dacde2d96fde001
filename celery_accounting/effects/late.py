"""Account for what a process opened before the hooks were installed, as happens without the `.pth` file."""

from __future__ import annotations

import gc
import sys
from contextlib import suppress
from typing import Any

from celery_accounting.effects import celery, drivers, sockets
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import AGENT, RECORDER, describe_unseen, locate

_CONNECTIONS = {("sqlite3", "Connection"), ("psycopg2.extensions", "connection"), ("pyodbc", "Connection")}


def catch_up() -> None:
    celery.add_existing_applications()
    kinds: dict[type, str] = {}
    objects = gc.get_objects()
    found: dict[str, dict[int, Any]] = {}
    for one in (*objects, *gc.get_referents(*objects)):  # the collector does not list every object of a C class
        if type(one) not in kinds:
            kinds[type(one)] = _classify(type(one))
        if kind := kinds[type(one)]:
            found.setdefault(kind, {})[id(one)] = one
    _add_sockets(list(found.pop("socket", {}).values()))
    driven = {id(vars(one).get("connection")) for one in found.pop("django", {}).values()}
    driven |= {id(getattr(one, "dbapi_connection", None)) for one in found.pop("sqlalchemy", {}).values()}
    for driver, connections in found.items():
        for key, connection in connections.items():
            if key not in driven and not _is_closed(connection):
                drivers.add_connection(driver, connection)
    if _is_publishing():  # what this request did before its first `.delay()` is unknown
        origin = locate()._replace(is_private=False)
        RECORDER.record(describe_unseen(EffectKind.DRIVER, f"{AGENT} (loaded late)", origin))


def _classify(kind: type) -> str:
    for base in type.mro(kind) if kind is not type and not issubclass(kind, type) else ():
        name = (str(getattr(base, "__module__", "")), base.__name__)
        if name in _CONNECTIONS:
            return name[0].partition(".")[0]
        if name == ("_socket", "socket"):
            return "socket"
        if name[1] in ("BaseDatabaseWrapper", "_ConnectionRecord"):
            return name[0].partition(".")[0]
    return ""


def _is_closed(connection: Any) -> bool:
    try:
        getattr(connection, "total_changes", None)
    except Exception:  # noqa: BLE001 - sqlite3 has no other way to tell
        return True
    return bool(getattr(connection, "closed", False))


def _add_sockets(existing: list[Any]) -> None:
    """Take for outbound each socket that has a peer, unless it shares its local port with one that has none."""
    connected, listening = [], set()
    for one in existing:
        with suppress(OSError):
            local = one.getsockname()
            port = local[1] if isinstance(local, tuple) else local
            try:
                connected.append((one, port, one.getpeername()))
            except OSError:
                listening.add(port)
    for one, port, peer in connected:
        if peer and not (port and port in listening):
            sockets.add_outbound(one, peer)


def _is_publishing() -> bool:
    frame: Any = sys._getframe()
    while frame and not (
        frame.f_code.co_name in ("delay", "apply_async", "send_task")
        and str(frame.f_globals.get("__name__")).startswith("celery.")
    ):
        frame = frame.f_back
    return frame is not None
