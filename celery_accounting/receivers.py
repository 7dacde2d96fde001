"""Celery signal receivers that write journal events.

The signal that reports each outcome varies by pool and Celery version. The table is in
tests/integration/celery_accounting/test_celery_accounting.py.
"""

from __future__ import annotations

import atexit
import logging
import os
import re
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from celery import current_app, signals, states
from celery.exceptions import Ignore, MaxRetriesExceededError, Reject

from celery_accounting.beat_record import BeatRecord
from celery_accounting.canvas import chord_bodies, successors
from celery_accounting.delays import record_delay
from celery_accounting.delivery import consumed, describe
from celery_accounting.error_text import describe_exception
from celery_accounting.event import BROADCAST, ETA, IGNORED, REDELIVERED, REPLACED, REQUEUED, Kind
from celery_accounting.identity import HEADER, belongs_to, carried_by, current
from celery_accounting.journal import Journal
from celery_accounting.publisher_record import PublisherRecord
from celery_accounting.stored_results import watch_lost_processes, watch_redelivery
from celery_accounting.worker_record import WorkerRecord

LONGEST_TEXT = 200  # maximum characters of an exception message
_DELAY = re.compile(r"^(?:[01]\.){28}")

_log = logging.getLogger(__name__)

_Columns = tuple[str, str, str, str, str]  # an event's columns from `task` to `name`
_IDLE: tuple[_Columns, None] = (("", "", "", "", ""), None)
_running: ContextVar[tuple[_Columns, BaseException | None]] = ContextVar("running", default=_IDLE)
"""The running task's columns, and the exception that was already being handled when it started."""
_resent: ContextVar[bool] = ContextVar("resent", default=False)
"""Whether the running task has republished its own id, as a retry does."""
_publishing: ContextVar[tuple[int, _Columns, str] | None] = ContextVar("publishing", default=None)
"""The publication in progress here: PID, message and queue."""

_SignalArgs = dict[str, Any]  # a signal's documented arguments, and its `sender`


def _never_raises(receive: Callable[[Receivers, _SignalArgs], None]) -> Callable[..., None]:
    """Record a receiver's exception as a missed event. Otherwise Celery would log it on every call."""

    def receiver(self: Receivers, **kwargs: Any) -> None:
        try:
            receive(self, kwargs)
        except Exception as exc:  # noqa: BLE001 - never disturb the application
            self.journal.miss(exc)

    return receiver


class Receivers:
    """Signal receivers for every Celery application in this process."""

    journal: Journal
    exception_texts: bool
    id_from: str
    listening = False
    _consumer: Any = None  # the worker's consumer, in its main process
    _record: WorkerRecord | None = None
    _beat: BeatRecord | None = None
    _worker_app: Any = None  # in a worker and its pool, whose settings are in the worker's record
    _peers: frozenset[tuple[str, Path]] = frozenset()  # (node name, segment) pairs already recorded

    def __init__(self) -> None:
        self._publishers: dict[tuple[Path, str], PublisherRecord] = {}

    def listen(self, journal: Journal, *, exception_texts: bool, id_from: str = "") -> None:
        """Connect the receivers and write to `journal`. Safe to repeat: Celery ignores duplicate receivers."""
        if not self.listening:
            atexit.register(self._at_exit)
        self.journal = journal
        self.exception_texts = exception_texts
        self.id_from = id_from
        self.listening = True
        for signal, receiver in (
            (signals.before_task_publish, self._before_publish),
            (signals.after_task_publish, self._after_publish),
            (signals.task_received, self._on_received),
            (signals.task_prerun, self._on_prerun),
            (signals.task_postrun, self._on_postrun),
            (signals.task_retry, self._on_retry),
            (signals.task_failure, self._on_failure),
            (signals.task_revoked, self._on_revoked),
            (signals.task_unknown, self._on_unknown),
            (signals.task_rejected, self._on_malformed),
            (signals.worker_init, self._on_worker_init),
            (signals.worker_process_init, self._on_worker_init),
            (signals.worker_ready, self._on_worker_ready),
            (signals.worker_shutting_down, self._on_stop_signal),
            (signals.beat_init, self._on_beat_init),
            (signals.heartbeat_sent, self._write_checkpoint),
            (signals.worker_shutdown, self._write_checkpoint),
            (signals.worker_shutdown, self._on_worker_shutdown),
        ):
            signal.connect(receiver, weak=False)

    def on_send(self, *, app: Any, call: Mapping[str, Any]) -> None:
        """Record the settings of a process that is about to publish, unless it is a worker."""
        if app is self._worker_app:
            return
        with suppress(Exception):  # never disturb the application; no event is missing
            owner = (self.journal.folder, self.journal.process)  # a forked child has its own
            if owner not in self._publishers:  # of two threads, the first one's record stays
                self._publishers.setdefault(owner, PublisherRecord(*owner, "celery beat" if self._beat else ""))
            self._publishers[owner].add(app, call["name"], call["options"].get("serializer"))

    @_never_raises
    def on_send_error(self, kwargs: _SignalArgs) -> None:
        """Record a failed publication before its exception reaches the application."""
        options = kwargs["call"]["options"]
        headers, _properties, body, _event = kwargs["call"]["message"]
        if HEADER in headers:  # `_before_publish` has seen it, and `_after_publish` too if only its event failed
            self._record_unsent()
            return
        headers = {**headers, **(options.get("headers") or {})}
        headers[HEADER] = belongs_to(headers, body, self.id_from)
        message = headers if "id" in headers else body  # protocol 1
        queue = options.get("queue")
        destination = getattr(queue, "name", queue) or _strip_delay(options.get("routing_key") or "")
        self._write_message(Kind.UNSENT, headers, message["id"], message["task"], destination)

    @_never_raises
    def _before_publish(self, kwargs: _SignalArgs) -> None:
        self._record_unsent()
        headers = kwargs["headers"]
        headers[HEADER] = belongs_to(headers, kwargs["body"], self.id_from)
        message = headers if "id" in headers else kwargs["body"]  # protocol 1
        _publishing.set(
            (os.getpid(), _read_columns(headers, message["id"], message["task"]), _find_destination(kwargs))
        )
        if message.get("eta") and not _is_awaited(message, kwargs["body"]):
            record_delay(self.journal.folder, message["id"], message["eta"])

    @_never_raises
    def _after_publish(self, kwargs: _SignalArgs) -> None:
        headers = kwargs["headers"]
        message = headers if "id" in headers else kwargs["body"]  # protocol 1
        columns = _read_columns(headers, message["id"], message["task"])
        publication = _publishing.get()
        _publishing.set(None)
        if columns[0] == _running.get()[0][0]:
            _resent.set(True)
            columns = (columns[0], columns[1], columns[0], columns[3], columns[4])
        self.journal.write(
            Kind.PUBLISHED, *columns, publication[2] if publication else _strip_delay(kwargs["routing_key"])
        )
        if self._beat and not columns[2]:  # a beat that is a thread of a worker shares this object
            self._beat.add(columns[4])
        if limit := message.get("expires"):
            self.journal.write(Kind.EXPIRES, *columns, limit)
        if self.id_from and message is headers:  # each member of a chord may be a request of its own
            for successor in chord_bodies(kwargs["body"][2]):
                self.journal.write(Kind.EXPECTS, *columns, str(successor))

    @_never_raises
    def _on_received(self, kwargs: _SignalArgs) -> None:
        request = kwargs["request"]
        queue = _strip_delay(request.delivery_info["routing_key"])
        self._update_record()  # first, so that a reconnection precedes the receipts that follow it
        if request.eta and not (request.parent_id or request.chord or request.request_dict.get("retries")):
            record_delay(self.journal.folder, request.id, request.eta)  # its publisher may keep no journal
        self._write_message(Kind.RECEIVED, request.message.headers, request.id, request.type, queue)
        if request.delivery_info.get("redelivered"):
            watch_redelivery(request, self._on_stored_result)

    @_never_raises
    def _on_prerun(self, kwargs: _SignalArgs) -> None:
        task = kwargs["task"]
        request = kwargs["task"].request
        if not request.is_eager:  # an eager call has no message to account for
            columns = _get_task_columns(task, request)
            current.set(columns[1])
            _running.set((columns, sys.exc_info()[1]))
            _resent.set(False)
            self.journal.write(Kind.STARTED, *columns, _describe_attempt(task, request))
            for successor in successors(task.name, request):
                self.journal.write(Kind.EXPECTS, *columns, str(successor))

    @_never_raises
    def _on_postrun(self, kwargs: _SignalArgs) -> None:
        """Record outcomes that have no signal of their own, and success once the successors are published."""
        columns, outer_exception = _running.get()
        if columns[0] != kwargs["task_id"]:
            return  # an eager call inside the running task
        current.set("")
        _running.set(_IDLE)
        self._record_unsent()
        state = kwargs["state"]
        active_exception = sys.exc_info()[1]
        if active_exception is not outer_exception:  # includes SystemExit and greenlet timeouts
            self.journal.write(Kind.FAILED, *columns, self._format_exception(active_exception))
        elif state in {states.SUCCESS, states.IGNORED}:
            result = kwargs["retval"]
            was_replaced = isinstance(result, Ignore) and str(result) == "Replaced by new task"  # Celery's message
            if was_replaced:
                self.journal.write(Kind.FINISHED, *columns, REPLACED)
            elif _resent.get():  # `retry(throw=False)`, or a swallowed Retry
                self.journal.write(Kind.RETRIED, *columns, "")
            else:
                self.journal.write(Kind.FINISHED, *columns, IGNORED if state == states.IGNORED else "")
        elif state == states.REJECTED:
            self.journal.write(Kind.REJECTED, *columns, self._describe_rejection(kwargs["task"], kwargs["retval"]))

    @_never_raises
    def _on_stored_result(self, kwargs: _SignalArgs) -> None:
        """Record the end of a run for its dead process, unless that process lived long enough to do so."""
        request = kwargs["request"]
        if self.journal.has_unfinished_run(request.id):
            self._write_message(Kind.FINISHED, request.message.headers, request.id, request.type, "")

    @_never_raises
    def _on_retry(self, kwargs: _SignalArgs) -> None:
        task = kwargs["sender"]
        request = kwargs["request"]
        reason = kwargs.get("reason")
        if request.is_eager:
            return
        columns = _get_task_columns(task, request)
        if reason:
            self.journal.write(Kind.RETRIED, *columns, self._format_exception(reason.exc or reason))
        else:  # the worker cancels running tasks when it loses the broker or shuts down
            self.journal.write(Kind.REJECTED, *columns, REQUEUED if task.acks_late else "cancelled")

    @_never_raises
    def _on_failure(self, kwargs: _SignalArgs) -> None:
        task = kwargs["sender"]
        task_id = kwargs["task_id"]
        exception = kwargs["exception"]
        if isinstance(exception, Reject) or task.request.is_eager:
            return  # `_on_postrun` records rejections, since it knows whether they are requeued
        is_current_task = task.request.id == task_id  # false when the main process reports a lost pool child
        columns = _get_task_columns(task, task.request) if is_current_task else (task_id, "", "", "", task.name)
        self.journal.write(Kind.FAILED, *columns, self._format_exception(exception))

    @_never_raises
    def _on_revoked(self, kwargs: _SignalArgs) -> None:
        detail = "expired" if kwargs["expired"] else "terminated" if kwargs["terminated"] else "revoked"
        self.journal.write(Kind.REVOKED, *_get_task_columns(kwargs["sender"], kwargs["request"]), detail)

    @_never_raises
    def _on_unknown(self, kwargs: _SignalArgs) -> None:
        self._write_message(Kind.REJECTED, kwargs["message"].headers, kwargs["id"], kwargs["name"], "not registered")

    @_never_raises
    def _on_malformed(self, kwargs: _SignalArgs) -> None:
        headers = kwargs["message"].headers or {}
        if "id" in headers:  # without an id it cannot be traced
            detail = self._format_exception(kwargs["exc"])
            self._write_message(Kind.REJECTED, headers, headers["id"], headers.get("task", ""), detail)

    @_never_raises
    def _on_worker_init(self, kwargs: _SignalArgs) -> None:
        """A pool process that was spawned instead of forked inherits nothing, and its signal has no sender."""
        self._worker_app = self._worker_app or getattr(kwargs["sender"] or current_app.Task, "app", None)

    @_never_raises
    def _on_worker_ready(self, kwargs: _SignalArgs) -> None:
        self._consumer = kwargs["sender"]
        self.journal.write(Kind.WORKER, "", "", "", "", self._consumer.hostname, "")
        watch_lost_processes(self._on_stored_result)
        try:
            self._record = WorkerRecord(self.journal.folder, self.journal.process, describe(self._consumer))
        except Exception as exc:  # noqa: BLE001 - a custom pool or task class; no event is missing
            _log.warning("cannot read the worker's settings (%s)", type(exc).__name__)
        self._update_record()

    @_never_raises
    def _on_stop_signal(self, _kwargs: _SignalArgs) -> None:
        if self._record:
            self._record.note_stop_signal()

    @_never_raises
    def _on_beat_init(self, _kwargs: _SignalArgs) -> None:
        self._beat = BeatRecord(self.journal.folder, self.journal.process)

    @_never_raises
    def _on_worker_shutdown(self, _kwargs: _SignalArgs) -> None:
        if self._record:
            self._record.close()

    def _update_record(self) -> None:
        connections = getattr(self._consumer, "restart_count", 0)
        if self._record and self._record.is_due(connections):
            with suppress(RuntimeError):  # another thread is changing the queues; the next update will see them
                self._record.update(consumed(self._consumer), connections)

    @_never_raises
    def _write_checkpoint(self, _kwargs: _SignalArgs) -> None:
        """Record the journal's length and the peers seen by gossip, so that readers detect missing data."""
        if cluster := getattr(getattr(self._consumer, "gossip", None), "state", None):
            peers = frozenset((peer, self.journal.segment) for peer in cluster.workers)  # repeated per segment
            for peer, _segment in peers - self._peers:
                self.journal.write(Kind.WORKER, "", "", "", "", self._consumer.hostname, peer)
            self._peers = peers
        self._update_record()
        self.journal.record_length()

    @_never_raises
    def _at_exit(self, _kwargs: _SignalArgs) -> None:
        self._record_unsent()
        publisher = self._publishers.get((self.journal.folder, self.journal.process))
        if publisher and os.path.isdir(self.journal.folder):  # noqa: PTH112 - never raises; a removed folder stays so
            publisher.close()
        self.journal.record_length()

    def _record_unsent(self) -> None:
        """Record a publication that began here and never completed, unless it began before a fork.

        Apart from `on_send_error`, the callers cover code that publishes without `send_task`.
        """
        if publication := _publishing.get():
            _publishing.set(None)
            pid, columns, queue = publication
            if pid == os.getpid():
                self.journal.write(Kind.UNSENT, *columns, queue)

    def _write_message(self, kind: Kind, headers: Mapping[str, Any], task_id: str, name: str, detail: str) -> None:
        self.journal.write(kind, *_read_columns(headers, task_id, name), detail)

    def _describe_rejection(self, task: Any, reject: Reject) -> str:
        if reject.requeue:
            return REQUEUED if task.acks_late else "not requeued: acknowledged before"
        return self._format_exception(reject, reject.reason)

    def _format_exception(self, exc: BaseException | None, reason: object = None) -> str:
        """Format an exception as `Type: message`, without its values. `reason` replaces the message."""
        if exc is None:
            return "unknown"
        exc = _find_original(exc)
        if not self.exception_texts or isinstance(exc, MaxRetriesExceededError):  # its text quotes the arguments
            return type(exc).__name__
        return describe_exception(exc, reason)[:LONGEST_TEXT]


RECEIVERS = Receivers()
"""The process's single instance, so that repeated calls of `install` do not duplicate events."""


def _find_original(exc: BaseException) -> BaseException:
    """Return the exception being handled, if `exc` is what Celery has put in its place because it cannot be pickled."""
    handled = sys.exc_info()[1]
    for original in (handled, getattr(handled, "__context__", None)):
        if original is None:
            break
        is_wrapped = getattr(exc, "exc_cls_name", "") == type(original).__name__
        is_base_class = not exc.__traceback__ and type(original) is not type(exc) and isinstance(original, type(exc))
        # Compare identities: `==` may raise, as it does for arrays.
        if is_wrapped or (is_base_class and list(map(id, original.args)) == list(map(id, exc.args))):
            return original
    return exc


def _get_task_columns(task: Any, request: Any) -> _Columns:
    request_id = carried_by(request.headers) or carried_by(vars(request))  # Celery 5.2 makes a header an attribute
    return request.id, request_id, request.parent_id or "", request.root_id or "", task.name


def _is_awaited(message: Mapping[str, Any], body: Any) -> bool:
    """Return whether a message continues work that has begun: a retry, a replacement or a member of a chord."""
    running_id = _running.get()[0][0]
    canvas = body if body is message else body[2]  # protocol 1
    return message["id"] == running_id or bool(message.get("retries") or canvas.get("chord"))


def _describe_attempt(task: Any, request: Any) -> str:
    """Return the detail of a `started` line."""
    attempt = f"attempt {(request.retries or 0) + 1}"
    delivery = request.delivery_info or {}
    if request.eta:
        attempt = f"{attempt} {ETA}{request.eta}"
    if name := delivery.get("exchange"):
        exchanges = (queue.exchange for queue in task.app.amqp.queues.values() if queue.exchange)
        if any(exchange.name == name and exchange.type == "fanout" for exchange in exchanges):
            return f"{attempt} {BROADCAST}"
    return f"{attempt} {REDELIVERED}" if delivery.get("redelivered") else attempt


def _read_columns(headers: Mapping[str, Any], task_id: str, name: str) -> _Columns:
    return task_id, carried_by(headers), headers.get("parent_id") or "", headers.get("root_id") or "", name


def _find_destination(kwargs: _SignalArgs) -> str:
    """Return the queue of a message about to be published, which behind an exchange need not be its routing key."""
    exchange = getattr(kwargs["exchange"], "name", kwargs["exchange"])
    bound_queues = (queue.name for queue in kwargs["declare"] or () if exchange and queue.exchange.name == exchange)
    return next(bound_queues, None) or _strip_delay(kwargs["routing_key"])


def _strip_delay(routing_key: str) -> str:
    """Strip the prefix that Celery adds to a routing key for RabbitMQ's delayed delivery."""
    return _DELAY.sub("", routing_key) if routing_key[1:2] == "." else routing_key
