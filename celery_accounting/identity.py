"""Assign a request id to each message, and propagate it in a header to the tasks that it publishes."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from importlib import import_module
from typing import Any

from celery_accounting.event import CHORD_UNLOCK

HEADER = "accounting_request"
TRACE = "traceparent"

current: ContextVar[str] = ContextVar(HEADER, default="")
"""The current request id, set by the running task's message or by `request`, whichever came last."""


@contextmanager
def request(identity: str) -> Iterator[None]:
    """Assign the tasks published in this block, and all their descendants, to the request `identity`.

    with celery_accounting.request(order.id):
        chain(reserve.s(order.id), charge.s(), ship.s()).delay()
    """
    token = current.set(str(identity))
    try:
        yield
    finally:
        current.reset(token)


def request_id() -> str | None:
    """Return the current request id, or None outside a request.

    logger.info("charged request=%s", celery_accounting.request_id())
    """
    return current.get() or None


def carried_by(headers: Mapping[str, Any] | None) -> str:
    """Return the request id in message headers, or an empty string."""
    return str((headers or {}).get(HEADER) or "")


def belongs_to(headers: Mapping[str, Any], body: Any, id_from: str = "") -> str:
    """Return the request id of a message about to be published. `id_from` is `CELERY_ACCOUNTING_ID`.

    The id is empty if the parent task is not running in this context, as when the worker's main process calls the
    errbacks of a killed task. Readers then find the request through the event's `parent`.
    """
    if existing_id := carried_by(headers) or current.get():  # a retry has the headers of the first message
        return existing_id
    if headers.get("parent_id"):
        return ""
    if headers.get("task") == CHORD_UNLOCK:  # it belongs to its chord, whose body is its second argument
        return _find_application_id(body, id_from if id_from == TRACE else "") or _find_last_task_id(
            str(headers["id"]), {"chord": body[0][1]}
        )
    if application_id := _find_application_id(body, id_from):
        return application_id
    # Protocol 1 has a dictionary as its body.
    return str(body["id"]) if isinstance(body, dict) else _find_last_task_id(str(headers["id"]), body[2])


def _find_last_task_id(task_id: str, options: Mapping[str, Any]) -> str:
    """Return the id that Celery gives the producer of a first task: the id of the last task in its canvas.

    The members of a chord share its body, so they form one request.
    """
    while successor := options.get("chord") or next(
        iter(options.get("chain") or ()), None
    ):  # chains are stored in reverse
        while successor["task"] == "celery.chord":
            successor = successor["kwargs"]["body"]
        options = successor["options"]
        task_id = str(options.get("task_id") or task_id)
    return task_id


def _find_application_id(body: Any, id_from: str) -> str:
    """Return the application's own request id, from an argument or the current trace; empty if there is none."""
    if id_from == TRACE:
        carrier: dict[str, str] = {}
        if "opentelemetry.trace" in sys.modules:  # optional: used only if the application has loaded it
            import_module("opentelemetry.propagate").inject(carrier)
        return carrier.get("traceparent", "").partition("-")[2].partition("-")[0]  # W3C: version-TRACE-parent-flags
    if not id_from:
        return ""
    args, kwargs = (body["args"], body["kwargs"]) if isinstance(body, dict) else body[:2]  # protocol 1 or 2
    if id_from.isdecimal():
        return str(args[int(id_from)]) if int(id_from) < len(args) else ""
    return str(kwargs.get(id_from, ""))
