"""To which request a message belongs, and how it says so: in a header that each task hands on to what it publishes."""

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
"""What the code that runs here works for: said by the message of its task, or by `request`, whichever came last."""


@contextmanager
def request(identity: str) -> Iterator[None]:
    """Say to which request belongs what is published in here, and all that follows from it.

    with celery_accounting.request(order.id):
        chain(reserve.s(order.id), charge.s(), ship.s()).delay()
    """
    token = current.set(str(identity))
    try:
        yield
    finally:
        current.reset(token)


def request_id() -> str | None:
    """Return the id of the request that this code works for; None outside of any.

    logger.info("charged request=%s", celery_accounting.request_id())
    """
    return current.get() or None


def carried_by(headers: Mapping[str, Any] | None) -> str:
    """Return the request's id that headers carry, or nothing."""
    return str((headers or {}).get(HEADER) or "")


def belongs_to(headers: Mapping[str, Any], body: Any, id_from: str = "") -> str:
    """Return the id of the request that a message about to be published belongs to; `id_from` as in `install`.

    Empty if another task is behind it that does not run here: the worker's main process calls the errbacks of a task
    whose process was killed. The message's `parent` leads to its request.
    """
    if known := carried_by(headers) or current.get():  # a retry has the headers of the first message
        return known
    if headers.get("parent_id"):
        return ""
    if headers.get("task") == CHORD_UNLOCK:  # it belongs to its chord, whose body is its second argument
        return _named(body, id_from if id_from == TRACE else "") or _returned(str(headers["id"]), {"chord": body[0][1]})
    if named := _named(body, id_from):
        return named
    return str(body["id"]) if isinstance(body, dict) else _returned(str(headers["id"]), body[2])  # protocol 1 or 2


def _returned(task_id: str, options: Mapping[str, Any]) -> str:
    """Return the id that Celery returns to who publishes a first task: that of the last one, where a chain follows.

    The parts of a chord have one end, so they are one request.
    """
    while after := options.get("chord") or next(iter(options.get("chain") or ()), None):  # a chain has its end first
        while after["task"] == "celery.chord":
            after = after["kwargs"]["body"]
        options = after["options"]
        task_id = str(options.get("task_id") or task_id)
    return task_id


def _named(body: Any, id_from: str) -> str:
    """Return the id that the application itself has for what a first task is about; nothing if it does not say."""
    if id_from == TRACE:
        carrier: dict[str, str] = {}
        if "opentelemetry.trace" in sys.modules:  # who does without it need not have it
            import_module("opentelemetry.propagate").inject(carrier)
        return carrier.get("traceparent", "").partition("-")[2].partition("-")[0]  # W3C: version-TRACE-parent-flags
    if not id_from:
        return ""
    args, kwargs = (body["args"], body["kwargs"]) if isinstance(body, dict) else body[:2]  # protocol 1 or 2
    if id_from.isdecimal():
        return str(args[int(id_from)]) if int(id_from) < len(args) else ""
    return str(kwargs.get(id_from, ""))
