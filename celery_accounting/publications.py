"""Watch each publication from before its first connection to its end. Celery has no signal for one that fails.

`Celery.send_task` publishes inside `with self.producer_or_acquire(…)`, so that context sees every exception: from the
broker, from the serializer, and from a result backend that fails before `before_task_publish` is sent. Wrapping it,
rather than `send_task`, adds no frame to the application's tracebacks and covers the call that loads the journal.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from functools import wraps
from typing import Any, Protocol

from celery import Celery


class Observer(Protocol):
    """`call` holds the local variables of `send_task`. Neither method may raise."""

    def on_send(self, *, app: Any, call: Mapping[str, Any]) -> None: ...

    def on_send_error(self, *, call: Mapping[str, Any]) -> None: ...


class _Publication:
    """Celery's context, which behaves as before and also reports an exception."""

    def __init__(self, context: AbstractContextManager[Any], report_error: Callable[[], None]) -> None:
        self._context = context
        self._report_error = report_error

    def __enter__(self) -> Any:
        try:
            return self._context.__enter__()
        except BaseException:
            self._report_error()
            raise

    def __exit__(self, *error: Any) -> bool | None:
        if error[0] is not None:
            self._report_error()
        return self._context.__exit__(*error)


def watch_publications(observer: Observer) -> None:
    """Report the publications of every application in this process. Call it once."""
    acquire = Celery.producer_or_acquire

    @wraps(acquire)
    def producer_or_acquire(app: Any, *args: Any, **kwargs: Any) -> Any:
        caller = sys._getframe(1)
        if caller.f_code.co_name != "send_task" or "message" not in (call := caller.f_locals):
            return acquire(app, *args, **kwargs)
        observer.on_send(app=app, call=call)
        try:
            return _Publication(acquire(app, *args, **kwargs), lambda: observer.on_send_error(call=call))
        except BaseException:
            observer.on_send_error(call=call)
            raise

    Celery.producer_or_acquire = producer_or_acquire
