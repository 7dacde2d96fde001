"""Pause one task at a step of its life, so that `diagnose --prove` can crash it there. Nothing is killed from here.

A worker pauses only if it was started with `CELERY_ACCOUNTING_PAUSES=1`. Even then, the suite must ask for each pause
through files in the journal's folder:

- `pause-STEP.request` describes a task. The first process in which such a task reaches that step
  renames the file to `pause-STEP.claim`.
  With `"skip": N`, only tasks without a parent match. The first N are not paused, and each leaves a
  file `pause-STEP.skipped-K`.
  For an effect, the request holds `task`, `site`, `occurrence` and `token`. Each process counts the
  operations that match, and starts again when the token changes.
  With `"is_second": true`, any task matches, and it pauses as the step `second`. So two runs can be held at once.
  With `"is_early": true`, SQL pauses before its statement instead of its commit, so it has locked nothing yet.
- That process writes `pause-STEP.status`, and waits until the claim is removed.
- `pause-parked.request` is never claimed. While it exists, every task that it describes stays with its worker,
  until `pause-parked.released` has that task's id on a line.
- `pause.lease` is touched by the suite. A few seconds after the last touch, pauses end and requests are ignored.
  Its content is for `celery_accounting.effects.digests`.
- `pause.named` has a hash of each effect that the experiment file names, for `celery_accounting.effects.targets`.

The steps follow `celery.worker.strategy` and `celery.app.trace.trace_task`.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple, Protocol

from celery_accounting.faults import RERUN
from celery_accounting.identity import carried_by

RESERVED = "reserved"  # the worker has the message, and has not given it to its pool
PARKED = "parked"  # like RESERVED, for any number of messages
STARTED = "started"  # the pool has the task, and its body has not begun
EFFECT = "effect"  # it, or a web request, is about to begin an operation of `celery_accounting.effects`
SECOND = "second"  # like EFFECT, for another run while the first is held
FINISHED = "finished"  # its body has returned
PUBLISHED = "published"  # it has published a task, from its body or as the next step of its canvas
STORED = "stored"  # its result is stored, and the pool has not reported that to the worker

LEASE = "pause.lease"
QUERIES = "pause.queries"  # while this file exists, queries are recorded so that a run can be paused before them
NAMED_EFFECTS = "pause.named"
LEASE_SECONDS = 5.0
_POLL = 0.02  # seconds
_DELIVERY_HEADERS = ("compression", "x-death", "x-first-death", "x-last-death", "x-delivery-count")
_KEPT_PROPERTIES = ("correlation_id", "reply_to", "priority", "delivery_mode")


def get_path(folder: Path, step: str, kind: str) -> Path:
    """Return the path of a step's `request`, `claim` or `status`."""
    return folder / f"pause-{step}.{kind}"


def is_leased(folder: Path) -> bool:
    """Return whether the suite has touched the lease in the last few seconds."""
    with suppress(OSError):
        touched_at = (folder / LEASE).stat().st_mtime
        return abs(time.time() - touched_at) < LEASE_SECONDS
    return False


class Writer(Protocol):
    """The journal, or the recorder of effects in a process that has no journal yet."""

    @property
    def folder(self) -> Path: ...

    @property
    def process(self) -> str: ...


class _RunningTask(NamedTuple):
    id: str
    state: str | None  # None until its body returns


class Pauses:
    """The signal receivers that pause. They run after those of the journal, which has then recorded the step."""

    _journal: Writer

    def __init__(self, writer: Writer | None = None) -> None:
        if writer:
            self._journal = writer
        self._matches: tuple[object, int] = (None, 0)  # a request's token, and the operations that have matched it
        self._received: list[Any] = []  # Celery's `Request` for each message received during the lease
        self._held: Any = None  # the `Request` that was paused last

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

    def find_held(self, task_id: str) -> Any:
        """Return Celery's `Request` for a task, if this worker was the last to pause it as `reserved`."""
        return self._held if self._held and self._held.id == task_id else None

    def pause_before_effect(self, task_id: str, site: str, *, is_statement: bool = False) -> None:
        """Block this thread, if the suite asked for that before this operation or SQL statement. It needs no Celery."""
        try:
            wanted = self._read_request(EFFECT)
            if wanted.get("is_early", False) != is_statement:
                return
            step = SECOND if wanted.get("is_second") else EFFECT
            is_wanted_task = bool(task_id) if step == SECOND else wanted["task"] == task_id
            if not is_wanted_task or wanted["site"] != site or not self._is_leased():
                return
            occurrence = self._count_match(wanted["token"])
            if occurrence != wanted["occurrence"]:
                return
            self._get_path(EFFECT, "request").replace(self._get_path(step, "claim"))
        except (OSError, ValueError, LookupError, TypeError, AttributeError):
            return
        self._wait_for_release(step, task_id, has_returned=False)

    def _count_match(self, token: object) -> int:
        """Count one more operation that matches the request with this token, and return the total."""
        previous_token, previous_total = self._matches
        total = previous_total + 1 if token == previous_token else 1
        self._matches = (token, total)
        return total

    def _on_received(self, sender: Any, request: Any, **_others: Any) -> None:
        """Remember a message that the worker received, and hold it if the suite asked for that."""
        if not self._is_leased():
            self._received = []
            return
        self._received = [*self._list_unacknowledged(), request]
        facts = {
            "name": request.type,
            "attempt": _get_attempt(request),
            "request": carried_by(request.message.headers),
        }
        if self._try_skip(request, facts):
            return
        if self._try_claim(RESERVED, facts):
            self._hold_message(sender, request)
        elif self._is_parked(request.id, facts):
            self._park_message(sender, request, facts)

    def _list_unacknowledged(self) -> list[Any]:
        return [request for request in self._received if not request.message.acknowledged]

    def _try_skip(self, request: Any, facts: dict[str, Any]) -> bool:
        """Return whether `"skip": N` lets a task pass. A matching task without a parent uses up one skip."""
        with suppress(OSError, ValueError, AttributeError, TypeError):
            skips = self._read_request(RESERVED).get("skip", 0)
            if not skips:
                return False
            if request.parent_id or not self._is_requested(RESERVED, facts):
                return True
            for number in range(skips):
                with suppress(FileExistsError):  # only one process can create each file
                    self._get_path(RESERVED, f"skipped-{number}").touch(exist_ok=False)
                    return True
        return False

    def _hold_message(self, consumer: Any, request: Any) -> None:
        """Keep a message from the pool without blocking the worker, and report on it until the lease ends."""
        release = _keep_from_pool(consumer, request)

        def poll(previous_status: dict[str, Any] | None = None) -> None:
            is_followed = self._is_leased() and request is self._held
            is_paused = is_followed and self._get_path(RESERVED, "claim").exists()
            status = self._describe_held_message(request, is_paused=is_paused)
            if status != previous_status and request is self._held:
                self._write_status(RESERVED, status)
            if is_followed:
                consumer.timer.call_after(_POLL, poll, (status,))
            if not is_paused:
                release()
            if is_followed and self._try_claim(RERUN, {"task": request.id}):
                _publish_again(consumer.app, request.message)

        self._held = request  # a later hold takes over the status file
        consumer.timer.call_after(_POLL, poll)

    def _park_message(self, consumer: Any, request: Any, facts: dict[str, Any]) -> None:
        """Keep a message from the pool until the suite releases it, or its lease ends."""
        release = _keep_from_pool(consumer, request)

        def poll() -> None:
            if self._is_leased() and self._is_parked(request.id, facts):
                consumer.timer.call_after(_POLL, poll)
            else:
                release()

        consumer.timer.call_after(_POLL, poll)

    def _is_parked(self, task_id: str, facts: dict[str, Any]) -> bool:
        with suppress(OSError):
            if task_id in self._get_path(PARKED, "released").read_text("utf-8").splitlines():
                return False
        return self._is_requested(PARKED, facts)

    def _describe_held_message(self, request: Any, *, is_paused: bool) -> dict[str, Any]:
        from celery.worker.state import active_requests  # noqa: PLC0415

        return {
            "task": request.id,
            "is_paused": is_paused,
            "is_active": request in active_requests,
            "message": request.message._state,
            "unacknowledged": [[other.id, _get_attempt(other)] for other in self._list_unacknowledged()],
        }

    def _on_prerun(self, task: Any, task_id: str, **_others: Any) -> None:
        if task.request.is_eager or not self._is_leased():
            return
        self._pause(STARTED, task_id)
        if self._is_requested(FINISHED, {"task": task_id}):
            self._pause_before_result(task.backend, task_id)

    def _pause_before_result(self, backend: Any, task_id: str) -> None:
        """Make the backend pause once, before it stores this task's result. Celery has no signal there."""
        mark_as_done = backend.mark_as_done

        def pause_and_mark(done_id: str, *arguments: Any, **options: Any) -> Any:
            if done_id == task_id:
                vars(backend).pop("mark_as_done", None)
                self._pause(FINISHED, task_id)
            return mark_as_done(done_id, *arguments, **options)

        backend.mark_as_done = pause_and_mark

    def _before_publish(self, **_others: Any) -> None:
        """Pause a finished task before Celery continues its canvas, which precedes storing its result."""
        if not self._is_leased():
            return
        task = _find_running_task()
        if task and task.state == "SUCCESS":
            self._pause(FINISHED, task.id)

    def _after_publish(self, **_others: Any) -> None:
        if not self._is_leased():
            return
        if task := _find_running_task():
            self._pause(PUBLISHED, task.id, has_returned=task.state is not None)

    def _on_postrun(self, task_id: str, **_others: Any) -> None:
        if self._is_leased():
            self._pause(STORED, task_id)

    def _pause(self, step: str, task_id: str, *, has_returned: bool = False) -> None:
        """Block this run, if the suite asked for that."""
        if self._try_claim(step, {"task": task_id}):
            has_returned = has_returned or step in (FINISHED, STORED)
            self._wait_for_release(step, task_id, has_returned=has_returned)

    def _wait_for_release(self, step: str, task_id: str, *, has_returned: bool) -> None:
        """Report a pause, and sleep until the suite removes the claim or its lease ends."""
        status = {"task": task_id, "has_returned": has_returned}
        self._write_status(step, {**status, "is_paused": True})
        try:
            while self._get_path(step, "claim").exists() and self._is_leased():
                time.sleep(_POLL)
        except Exception:  # a soft time limit ends the pause too
            self._write_status(step, {**status, "is_paused": False})
            raise
        self._write_status(step, {**status, "is_paused": False})

    def _try_claim(self, step: str, facts: dict[str, Any]) -> bool:
        """Take a step's request if it describes this task, and return whether this process got it."""
        with suppress(OSError):
            if self._is_requested(step, facts):
                self._rename_to_claim(step)
                return True
        return False

    def _rename_to_claim(self, step: str) -> None:
        """Claim a step's request. Raises OSError if another process was first."""
        self._get_path(step, "request").replace(self._get_path(step, "claim"))

    def _read_request(self, step: str) -> Any:
        return json.loads(self._get_path(step, "request").read_text("utf-8"))

    def _is_requested(self, step: str, facts: dict[str, Any]) -> bool:
        """Return whether a step has a request whose every condition matches these facts of a task."""
        with suppress(OSError, ValueError, AttributeError):
            if wanted := self._read_request(step):
                return all(facts.get(key) == value for key, value in wanted.items() if key != "skip")
        return False

    def _is_leased(self) -> bool:
        return is_leased(self._journal.folder)

    def _write_status(self, step: str, status: dict[str, Any]) -> None:
        """Replace a step's status file atomically."""
        temporary = self._get_path(step, "tmp")
        with suppress(OSError):
            if not (self._journal.folder / LEASE).exists():
                return  # the suite has finished, and cleaned up
            text = json.dumps({**status, "process": self._journal.process})
            temporary.write_text(text, "utf-8")
            temporary.replace(self._get_path(step, "status"))

    def _get_path(self, step: str, kind: str) -> Path:
        return get_path(self._journal.folder, step, kind)


PAUSES = Pauses()


def _keep_from_pool(consumer: Any, request: Any) -> Callable[[], None]:
    """Stop a worker from giving a message to its pool, and return the function that lets it do so."""
    from celery.exceptions import TaskRevokedError  # noqa: PLC0415

    was_deferred = False

    def defer(*_arguments: Any, **_options: Any) -> None:
        nonlocal was_deferred
        was_deferred = True
        raise TaskRevokedError(request.id)  # the worker's only reaction is to free the pool's slot

    def release() -> None:
        was_held = vars(request).pop("execute_using_pool", None)
        if was_held and was_deferred:
            consumer.on_task_request(request)

    request.execute_using_pool = defer
    return release


def _publish_again(app: Any, message: Any) -> None:
    """Publish a received message by the same route, as a first attempt that is due now."""
    from kombu.serialization import registry  # noqa: PLC0415

    first_attempt = {"retries": 0, "eta": None, "expires": None}
    # kombu has decompressed the body, and RabbitMQ's own headers describe the earlier delivery.
    headers = {name: value for name, value in message.headers.items() if not name.startswith(_DELIVERY_HEADERS)}
    if "id" in headers:
        headers.update(first_attempt)
        content = {name: getattr(message, name) for name in ("body", "content_type", "content_encoding")}
    else:  # protocol 1
        content = {"body": message.payload | first_attempt, "serializer": registry.type_to_name[message.content_type]}
    properties = {name: message.properties[name] for name in _KEPT_PROPERTIES if name in message.properties}
    exchange = message.delivery_info.get("exchange") or ""
    routing_key = message.delivery_info["routing_key"]
    with app.connection_for_write() as connection:
        producer = connection.Producer()
        producer.publish(exchange=exchange, routing_key=routing_key, headers=headers, **content, **properties)


def _get_attempt(request: Any) -> int:
    return int(request.request_dict.get("retries") or 0) + 1


def _find_running_task() -> _RunningTask | None:
    """Return the outermost task on this thread's stack. Any inner one was called eagerly by its body."""
    frame: FrameType | None = sys._getframe()
    task = None
    while frame:
        is_tracer = frame.f_code.co_name == "trace_task" and frame.f_globals.get("__name__") == "celery.app.trace"
        if is_tracer and "state" in frame.f_locals:
            task = _RunningTask(frame.f_locals["uuid"], frame.f_locals["state"])
        frame = frame.f_back
    return task
