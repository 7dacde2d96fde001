"""Make a statement or a commit fail on PostgreSQL or MySQL, by cutting its connection."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from celery_accounting.effects.faults import cuts
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import comes_from_signal
from celery_accounting.effects.runtime.drivers import is_mysql, unwrap
from celery_accounting.faults import Fault


class Cutter:
    """Injects the faults of one connection. A `handle` is the driver's connection, or a proxy of it."""

    def __init__(self) -> None:
        self._has_cut = False

    def is_cut(self, handle: Any) -> bool:
        """Return whether a fault has made the connection unusable. PyMySQL can reconnect it."""
        if self._has_cut and _find_descriptor(handle) is not None:
            self._has_cut = False
        return self._has_cut

    def send(
        self,
        call: Callable[[], Any],
        handle: Any,
        translation: AbstractContextManager[Any] | None,
        *,
        is_commit: bool = False,
    ) -> Any:
        """Make the call of an operation, with the fault that is requested for it, if any.

        `translation` converts the driver's errors as `call` does.
        """
        injection = cuts.get_injection(EffectKind.SQL)
        if not injection:
            return call()
        if self.is_cut(handle):  # a retry without reconnecting fails by itself
            injection.take()
            return call()
        if _find_descriptor(handle) is None:
            return call()
        fault = injection.take()
        if not fault:
            return call()

        cuts.track_attempts(injection).send(call, fault)
        descriptor = _find_descriptor(handle)
        cuts.cut(descriptor)
        self._has_cut = True
        # MySQL's drivers report a failed send as error 2006, which promises that nothing ran. A lost answer is 2013.
        with cuts.discard_sends(descriptor) if descriptor is not None and is_mysql(handle) else nullcontext():
            if is_commit and fault is Fault.REFUSED:
                call()  # it fails, and the driver leaves its transaction block
            with translation or nullcontext():
                return handle.cursor().execute("SELECT 1")  # it raises the driver's error


def _find_descriptor(handle: Any) -> int | None:
    """Return the descriptor of a connection's socket; None if it is closed, or its driver is not supported."""
    raw_connection = unwrap(handle)
    drivers = {base.__module__.partition(".")[0] for base in type(raw_connection).__mro__}
    if "pymysql" in drivers:
        return cuts.find_descriptor(raw_connection._sock)
    if "asyncpg" in drivers:
        return cuts.find_descriptor(raw_connection._transport)
    if not drivers & {"psycopg", "psycopg2", "MySQLdb"}:
        return None
    try:
        if "MySQLdb" in drivers:
            raw_connection.ping()  # it keeps the number of a closed socket, which another may have by now
        return int(raw_connection.fileno())
    except Exception as exc:
        if comes_from_signal(exc):
            raise
        return None
