"""Publish a task from inside a worker, as beat would, so that the application's routes and locks apply.

The files are in the journal's folder, and count only under the opt-in and the lease of `celery_accounting.pause`.

- `pause-tick.request` holds a task's `name` and `id`, and perhaps its `args`, `kwargs` and `queue`. What it omits comes
  from `beat_schedule`. One worker that has the task removes the file, and calls the task's `apply_async`.
  With `copy_of`, the id of a task that was paused as `reserved`, its worker publishes that call again.
- `pause-tick.status` then gets the `id`, the `outcome` and the `error`, if there was one.
"""

from __future__ import annotations

import json
import os
import re
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from celery_accounting import identity, pause
from celery_accounting.event import _StrEnum
from celery_accounting.schedule import read_entries
from celery_accounting.settings import records_effects

TICK = "tick"  # it names files, as the steps of a pause do
_POLL = 0.02  # seconds
_FORK_WAIT = 10.0  # seconds; a publication may itself be waiting for a task
_IDLE_POLL = 0.25  # seconds, outside a proof
_REFUSAL = re.compile("Already|Duplicate|Lock")  # celery-once: `AlreadyQueued`; celery-singleton: `DuplicateTaskError`

_was_sent: ContextVar[bool] = ContextVar("was_sent", default=False)


class TickOutcome(_StrEnum):
    """What `apply_async` did."""

    PUBLISHED = "published"
    REFUSED = "refused"  # it chose to send no message, as when a lock is taken
    FAILED = "failed"


class _ForkGuard:
    """Delays a fork while a thread has `lock`. A new pool process would inherit that thread's locks, held for ever."""

    def __init__(self) -> None:
        self._renew()

    def register(self) -> None:
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(before=self._acquire, after_in_parent=self._release, after_in_child=self._renew)

    def _renew(self) -> None:
        self.lock = threading.RLock()

    def _acquire(self) -> None:
        self.lock.acquire(timeout=_FORK_WAIT)

    def _release(self) -> None:
        with suppress(RuntimeError):  # the wait timed out
            self.lock.release()


class Ticks:
    """Serves the requests from a thread of the worker's main process, so it needs no slot of the pool."""

    _journal: pause.Writer

    def __init__(self) -> None:
        self._fork_guard = _ForkGuard()

    def listen(self, journal: pause.Writer) -> None:
        """Connect the receivers. Safe to repeat."""
        from celery import signals  # noqa: PLC0415 - the suite reads this module's constants without Celery

        self._journal = journal
        signals.worker_ready.connect(self._on_worker_ready, weak=False)
        signals.after_task_publish.connect(self._after_publish, weak=False)

    def _on_worker_ready(self, sender: Any, **_others: Any) -> None:
        self._fork_guard.register()
        threading.Thread(target=self._poll, args=(sender.app,), name=__name__, daemon=True).start()

    def _after_publish(self, **_others: Any) -> None:
        _was_sent.set(True)

    def _poll(self, app: Any) -> None:
        while True:
            is_leased = pause.is_leased(self._journal.folder)
            if is_leased and (request := self._try_claim(app)):
                # A new thread keeps no connection that a crash has broken, or that a new pool process would inherit.
                threading.Thread(target=self._serve, args=(app, request), daemon=True).start()
            time.sleep(_POLL if is_leased else _IDLE_POLL)

    def _try_claim(self, app: Any) -> Any:
        with suppress(OSError, ValueError, LookupError, TypeError):
            request = json.loads(self._get_path("request").read_text("utf-8"))
            can_serve = "copy_of" not in request or pause.PAUSES.find_held(request["copy_of"])
            if can_serve and request["name"] in app.tasks:
                self._get_path("request").unlink()  # only one process can
                return request
        return None

    def _serve(self, app: Any, request: Mapping[str, Any]) -> None:
        outcome = TickOutcome.REFUSED
        error = ""
        try:
            with self._fork_guard.lock:
                _publish_tick(app, request)
        except Exception as exc:  # noqa: BLE001 - the suite reports it
            error = type(exc).__name__  # its text may quote the arguments
            if not _REFUSAL.search(error):
                outcome = TickOutcome.FAILED
        if _was_sent.get():
            outcome = TickOutcome.PUBLISHED
        status = {"id": request["id"], "outcome": outcome, "error": error}
        with suppress(OSError):
            if pause.is_leased(self._journal.folder):
                self._get_path("tmp").write_text(json.dumps(status), "utf-8")
                self._get_path("tmp").replace(self._get_path("status"))

    def _get_path(self, kind: str) -> Path:
        return pause.get_path(self._journal.folder, TICK, kind)


TICKS = Ticks()


def _publish_tick(app: Any, request: Mapping[str, Any]) -> None:
    """Call `apply_async`. `effects.modules` knows this function by its name."""
    name = request["name"]
    call = _copy_call(request) if "copy_of" in request else {**read_entries(app).get(name, {}), **request}
    args = [_evaluate(value) for value in call.get("args") or ()]
    kwargs = {key: _evaluate(value) for key, value in (call.get("kwargs") or {}).items()}
    options = {**(call.get("options") or {}), "task_id": request["id"]}
    if "queue" in request:
        options["queue"] = request["queue"]
    if records_effects():
        _begin_own_run(name, request["id"])
    with identity.request(request["id"]), app.connection_for_write() as connection:
        producer = app.amqp.Producer(connection, auto_declare=False)
        app.tasks[name].apply_async(args, kwargs, producer=producer, **options)


def _copy_call(request: Mapping[str, Any]) -> Any:
    """Return a held task's signature, as its retry would have it, but without the rest of its canvas."""
    from celery.app.task import Context  # noqa: PLC0415 - as above
    from kombu.serialization import registry  # noqa: PLC0415

    held = pause.PAUSES.find_held(request["copy_of"])
    call = held.task.signature_from_request(Context(held.request_dict), held.args, held.kwargs)
    call.set(group_id=None, group_index=None, chord=None, chain=None, link=None, expires=None)
    own_header = {identity.HEADER: identity.carried_by(held.message.headers)}  # Celery 5.2 leaves it out of a retry
    call.set(headers={**(call.options.get("headers") or {}), **own_header})
    call.set(serializer=registry.type_to_name[held.content_type])
    return call if request["id"] == held.id else call.set(parent_id=held.id)


def _evaluate(argument: Any) -> Any:
    from celery.beat import BeatLazyFunc  # noqa: PLC0415 - as above

    return argument() if isinstance(argument, BeatLazyFunc) else argument


def _begin_own_run(name: str, task_id: str) -> None:
    """Keep this thread's effects, such as taking a lock, apart from those of the tasks that the process is running."""
    from celery_accounting.effects.faults import clock, lineage  # noqa: PLC0415 - only if effects are recorded
    from celery_accounting.effects.runs import Run, current_run  # noqa: PLC0415

    run = Run(name=name)
    current_run.set(run)
    clock.find_overdue_keys(run, parent_id="")
    lineage.adopt_tick(task_id)
