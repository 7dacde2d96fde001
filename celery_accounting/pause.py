"""Pause one task at a step of its life, so that `diagnose --prove` can crash it there. Nothing is killed from here.

A worker pauses only if it was started with `CELERY_ACCOUNTING_PAUSES=1`. Even then, the suite must ask for each pause
through files in the journal's folder:

- `pause-STEP.request` describes a task. The first process that has one at that step renames it to `pause-STEP.claim`.
  With `"skip": N`, the first N such tasks that no task published go on, and each leaves a `pause-STEP.skipped-K`.
  For an effect it holds `task`, `site`, `occurrence` and `token`: each process counts its matching operations anew
  for each token.
- That process writes `pause-STEP.status`, and waits until the claim is removed.
- `pause.lease` is touched by the suite. A few seconds after the last touch, pauses end and requests are ignored.
  Its content is for `celery_accounting.effects.digests`.

The steps follow `celery.worker.strategy` and `celery.app.trace.trace_task`.
"""

from __future__ import annotations

import json
import sys
import time
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any, Protocol

from celery_accounting.identity import carried_by

RESERVED = "reserved"  # the worker has the message, and has not given it to its pool
STARTED = "started"  # the pool has the task, and its body has not begun
EFFECT = "effect"  # it, or a web request, is about to begin an operation of `celery_accounting.effects`
FINISHED = "finished"  # its body has returned
PUBLISHED = "published"  # it has published a task, from its body or as the next step of its canvas
STORED = "stored"  # its result is stored, and the pool has not reported that to the worker

LEASE = "pause.lease"
LEASE_SECONDS = 5.0
_POLL = 0.02  # seconds


def get_path(folder: Path, step: str, kind: str) -> Path:
    """Return the path of a step's `request`, `claim` or `status`."""
    return folder / f"pause-{step}.{kind}"


class Writer(Protocol):
    """The journal, or the recorder of effects in a process that has no journal yet."""

    @property
    def folder(self) -> Path: ...

    @property
    def process(self) -> str: ...


class Pauses:
    """The signal receivers that pause. They run after those of the journal, which has then recorded the step."""

    _journal: Writer

    def __init__(self, writer: Writer | None = None) -> None:
        if writer:
            self._journal = writer
        self._matches: tuple[object, int] = (None, 0)  # a request's token, and the operations that have matched it
        self._requests: list[Any] = []  # Celery's, of the messages that this worker received during the lease
        self._held: Any = None  # the one that was paused last

    def listen(self, journal: Writer) -> None:
        """Connect the receivers. Safe to repeat."""
        from celery import signals  # noqa: PLC0415 - the suite reads this module's constants without Celery

        self._journal = journal
        for signal, receiver in (
            (signals.task_received, self._on_received),
            (signals.task_prerun, self._on_prerun),
            (signals.before_task_publish, self._before_publish),
            (signals.after_task_publish, self._after_publish),
            (signals.task_postrun, self._on_postrun),
        ):
            signal.connect(receiver, weak=False)

    def pause_before_effect(self, task_id: str, site: str) -> None:
        """Block this thread, if the suite asked for that before this operation. It needs no Celery."""
        try:
            wanted = json.loads(self._get_path(EFFECT, "request").read_text("utf-8"))
            if (wanted["task"], wanted["site"]) != (task_id, site) or not self._is_leased():
                return
            token, matches = self._matches
            self._matches = (wanted["token"], matches + 1 if token == wanted["token"] else 1)
            if self._matches[1] != wanted["occurrence"]:
                return
            self._get_path(EFFECT, "request").replace(self._get_path(EFFECT, "claim"))
        except (OSError, ValueError, LookupError, TypeError):
            return
        self._wait(EFFECT, {"task": task_id, "has_returned": False})

    def _on_received(self, sender: Any, request: Any, **_others: Any) -> None:
        if not self._is_leased():
            self._requests = []
            return
        self._requests = [*(other for other in self._requests if not other.message.acknowledged), request]
        facts = {"name": request.type, "attempt": _get_attempt(request), "request": carried_by(request.message.headers)}
        if not self._skip(request, facts) and self._claim(RESERVED, facts):
            self._hold(sender, request)

    def _skip(self, request: Any, facts: dict[str, Any]) -> bool:
        """Return whether a task is one of those that the request lets pass. Only one process can create each file."""
        with suppress(OSError, ValueError, AttributeError, TypeError):
            skips = json.loads(self._get_path(RESERVED, "request").read_text("utf-8")).get("skip", 0)
            if skips and (request.parent_id or not self._is_requested(RESERVED, facts)):
                return True
            for number in range(skips):
                with suppress(FileExistsError):
                    self._get_path(RESERVED, f"skipped-{number}").touch(exist_ok=False)
                    return True
        return False

    def _hold(self, consumer: Any, request: Any) -> None:
        """Keep a message from the pool without blocking the worker, and report on it until the lease ends."""
        from celery.exceptions import TaskRevokedError  # noqa: PLC0415
        from celery.worker.state import active_requests  # noqa: PLC0415

        deferred: list[Any] = []

        def defer(*_arguments: Any, **_options: Any) -> None:
            deferred.append(request)
            raise TaskRevokedError(request.id)  # the worker's only reaction is to free the pool's slot

        def report(previous: dict[str, Any] | None = None) -> None:
            is_leased = self._is_leased() and request is self._held
            is_claimed = is_leased and self._get_path(RESERVED, "claim").exists()
            status = {
                "task": request.id,
                "is_paused": is_claimed,
                "is_active": request in active_requests,
                "message": request.message._state,
                "unacknowledged": [
                    [other.id, _get_attempt(other)] for other in self._requests if not other.message.acknowledged
                ],
            }
            if status != previous and request is self._held:
                self._write_status(RESERVED, status)
            if is_leased:
                consumer.timer.call_after(_POLL, report, (status,))
            if not is_claimed and vars(request).pop("execute_using_pool", None) and deferred:
                consumer.on_task_request(request)

        self._held = request  # a later hold takes over the status file
        request.execute_using_pool = defer
        consumer.timer.call_after(_POLL, report)

    def _on_prerun(self, task: Any, task_id: str, **_others: Any) -> None:
        if task.request.is_eager or not self._is_leased():
            return
        self._pause(STARTED, task_id)
        if self._is_requested(FINISHED, {"task": task_id}):
            self._pause_before_result(task.backend, task_id)

    def _pause_before_result(self, backend: Any, task_id: str) -> None:
        """Intercept the storing of one result. No signal lies between a task's body and that."""
        mark_as_done = backend.mark_as_done

        def pause_and_mark(done_id: str, *arguments: Any, **options: Any) -> Any:
            if done_id == task_id:
                vars(backend).pop("mark_as_done", None)
                self._pause(FINISHED, task_id)
            return mark_as_done(done_id, *arguments, **options)

        backend.mark_as_done = pause_and_mark

    def _before_publish(self, **_others: Any) -> None:
        if self._is_leased() and (run := _find_run()) and run["state"] == "SUCCESS":
            self._pause(FINISHED, run["uuid"])  # a canvas is continued before the result is stored

    def _after_publish(self, **_others: Any) -> None:
        if self._is_leased() and (run := _find_run()):
            self._pause(PUBLISHED, run["uuid"], has_returned=run["state"] is not None)

    def _on_postrun(self, task_id: str, **_others: Any) -> None:
        if self._is_leased():
            self._pause(STORED, task_id)

    def _pause(self, step: str, task_id: str, *, has_returned: bool = False) -> None:
        """Block this run, if the suite asked for that."""
        if self._claim(step, {"task": task_id}):
            self._wait(step, {"task": task_id, "has_returned": has_returned or step in (FINISHED, STORED)})

    def _wait(self, step: str, status: dict[str, Any]) -> None:
        self._write_status(step, {**status, "is_paused": True})
        try:
            while self._get_path(step, "claim").exists() and self._is_leased():
                time.sleep(_POLL)
        except Exception:  # a soft time limit ends the pause too
            self._write_status(step, {**status, "is_paused": False})
            raise
        self._write_status(step, {**status, "is_paused": False})

    def _claim(self, step: str, facts: dict[str, Any]) -> bool:
        """Take a step's request if it describes this task. Only one process can rename the file."""
        with suppress(OSError):
            if self._is_requested(step, facts):
                self._get_path(step, "request").replace(self._get_path(step, "claim"))
                return True
        return False

    def _is_requested(self, step: str, facts: dict[str, Any]) -> bool:
        with suppress(OSError, ValueError, AttributeError):
            wanted = json.loads(self._get_path(step, "request").read_text("utf-8"))
            return bool(wanted) and all(facts.get(key) == value for key, value in wanted.items() if key != "skip")
        return False

    def _is_leased(self) -> bool:
        with suppress(OSError):
            return abs(time.time() - (self._journal.folder / LEASE).stat().st_mtime) < LEASE_SECONDS
        return False

    def _write_status(self, step: str, status: dict[str, Any]) -> None:
        temporary = self._get_path(step, "tmp")
        with suppress(OSError):
            if (self._journal.folder / LEASE).exists():  # otherwise the suite has finished, and cleaned up
                temporary.write_text(json.dumps({**status, "process": self._journal.process}), "utf-8")
                temporary.replace(self._get_path(step, "status"))

    def _get_path(self, step: str, kind: str) -> Path:
        return get_path(self._journal.folder, step, kind)


PAUSES = Pauses()


def _get_attempt(request: Any) -> int:
    return int(request.request_dict.get("retries") or 0) + 1


def _find_run() -> dict[str, Any] | None:
    """Return the id and the state of the task that runs in this thread. The state is None until its body returns."""
    frame: FrameType | None = sys._getframe()
    run = None
    while frame:  # the outermost one: a body may call other tasks eagerly
        is_tracer = frame.f_code.co_name == "trace_task" and frame.f_globals.get("__name__") == "celery.app.trace"
        if is_tracer and "state" in frame.f_locals:
            run = {name: frame.f_locals[name] for name in ("uuid", "state")}
        frame = frame.f_back
    return run
