"""What Celery's signals say, one event each.

Which of them tells of which end differs by pool and version; tests/integration/celery_accounting/test_celery_accounting.py has the table.
"""

from __future__ import annotations

import atexit
import os
import re
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from celery import signals, states
from celery.exceptions import Ignore, MaxRetriesExceededError, Reject

from celery_accounting.canvas import chord_bodies, successors
from celery_accounting.event import BROADCAST, IGNORED, REDELIVERED, REPLACED, REQUEUED, Kind
from celery_accounting.identity import HEADER, belongs_to, carried_by, current
from celery_accounting.journal import Journal

LONGEST_TEXT = 200  # characters of an exception
_SCANNED = 4_096  # characters searched for credentials: a long token may reach past the recorded ones
_USERINFO = re.compile(r"://[^/\s]*@")
_DELAY = re.compile(r"^(?:[01]\.){28}")

_Columns = tuple[str, str, str, str, str]  # of an event, from `task` to `name`
_IDLE: tuple[_Columns, None] = (("", "", "", "", ""), None)
_running: ContextVar[tuple[_Columns, BaseException | None]] = ContextVar("running", default=_IDLE)
"""The run that goes on here, and what was being handled already when it began."""
_resent: ContextVar[bool] = ContextVar("resent", default=False)
"""Whether that run has published its own id again."""
_publishing: ContextVar[tuple[int, _Columns, str] | None] = ContextVar("publishing", default=None)
"""The publication in progress here: PID, message and queue. Celery has no signal for one that fails."""

_Said = dict[str, Any]  # by a signal: what Celery's documentation lists for it, and its `sender`


def _harmless(receive: Callable[[Receivers, _Said], None]) -> Callable[..., None]:
    """Keep what a receiver raises from Celery, which would log it each time."""

    def receiver(self: Receivers, **said: Any) -> None:
        try:
            receive(self, said)
        except Exception as exc:  # noqa: BLE001 - the application comes first
            self.journal.miss(exc)

    return receiver


class Receivers:
    """Listens to the signals of every Celery application in this process."""

    journal: Journal
    exception_texts: bool
    id_from: str
    listening = False
    _consumer: Any = None  # of the worker whose main process this is
    _peers: frozenset[tuple[str, Path]] = frozenset()  # node names that are in a segment already

    def listen(self, journal: Journal, *, exception_texts: bool, id_from: str = "") -> None:
        """Tell this journal from now on; Celery takes no receiver twice."""
        if not self.listening:
            atexit.register(self._leaving)
        self.journal, self.exception_texts, self.id_from, self.listening = journal, exception_texts, id_from, True
        for signal, receiver in (
            (signals.before_task_publish, self._mark),
            (signals.after_task_publish, self._published),
            (signals.task_received, self._received),
            (signals.task_prerun, self._started),
            (signals.task_postrun, self._ended),
            (signals.task_retry, self._retried),
            (signals.task_failure, self._failed),
            (signals.task_revoked, self._revoked),
            (signals.task_unknown, self._unknown),
            (signals.task_rejected, self._malformed),
            (signals.worker_ready, self._ready),
            (signals.heartbeat_sent, self._checkpoint),
            (signals.worker_shutdown, self._checkpoint),
        ):
            signal.connect(receiver, weak=False)

    @_harmless
    def _mark(self, said: _Said) -> None:
        self._record_unsent()
        headers = said["headers"]
        headers[HEADER] = belongs_to(headers, said["body"], self.id_from)
        message = headers if "id" in headers else said["body"]  # protocol 1
        _publishing.set((os.getpid(), _message_columns(headers, message["id"], message["task"]), _destination(said)))

    @_harmless
    def _published(self, said: _Said) -> None:
        headers = said["headers"]
        message = headers if "id" in headers else said["body"]  # protocol 1
        columns, publication = _message_columns(headers, message["id"], message["task"]), _publishing.get()
        _publishing.set(None)
        if columns[0] == _running.get()[0][0]:
            _resent.set(True)
            columns = (columns[0], columns[1], columns[0], columns[3], columns[4])
        self.journal.write(Kind.PUBLISHED, *columns, publication[2] if publication else _queue(said["routing_key"]))
        if limit := message.get("expires"):
            self.journal.write(Kind.EXPIRES, *columns, limit)
        if self.id_from and message is headers:  # each member of a chord may be a request of its own
            for successor in chord_bodies(said["body"][2]):
                self.journal.write(Kind.EXPECTS, *columns, str(successor))

    @_harmless
    def _received(self, said: _Said) -> None:
        request = said["request"]
        queue = _queue(request.delivery_info["routing_key"])
        self._tell_message(Kind.RECEIVED, request.message.headers, request.id, request.type, queue)

    @_harmless
    def _started(self, said: _Said) -> None:
        task, request = said["task"], said["task"].request
        if not request.is_eager:  # a call within this process, that no message asks for
            columns = _columns(task, request)
            current.set(columns[1])
            _running.set((columns, sys.exc_info()[1]))
            _resent.set(False)
            self.journal.write(Kind.STARTED, *columns, _attempt(task, request))
            for successor in successors(task.name, request):
                self.journal.write(Kind.EXPECTS, *columns, str(successor))

    @_harmless
    def _ended(self, said: _Said) -> None:
        """Tell of the ends that have no signal of their own, and of SUCCESS only if what follows could be published."""
        columns, handled_before = _running.get()
        if columns[0] != said["task_id"]:
            return  # an eager call within it
        current.set("")
        _running.set(_IDLE)
        self._record_unsent()
        state, passing = said["state"], sys.exc_info()[1]
        if passing is not handled_before:  # also SystemExit, and the time-out of a greenlet
            self.journal.write(Kind.FAILED, *columns, self._in_words(passing))
        elif state in {states.SUCCESS, states.IGNORED}:
            result = said["retval"]
            was_replaced = isinstance(result, Ignore) and str(result) == "Replaced by new task"  # Celery's own words
            if was_replaced:
                self.journal.write(Kind.FINISHED, *columns, REPLACED)
            elif _resent.get():  # `retry(throw=False)`, or a swallowed Retry
                self.journal.write(Kind.RETRIED, *columns, "")
            else:
                self.journal.write(Kind.FINISHED, *columns, IGNORED if state == states.IGNORED else "")
        elif state == states.REJECTED:
            self.journal.write(Kind.REJECTED, *columns, self._rejection(said["task"], said["retval"]))

    @_harmless
    def _retried(self, said: _Said) -> None:
        task, request, reason = said["sender"], said["request"], said.get("reason")
        if request.is_eager:
            return
        columns = _columns(task, request)
        if reason:
            self.journal.write(Kind.RETRIED, *columns, self._in_words(reason.exc or reason))
        else:  # the worker has lost its broker or is ending, and cancels what runs
            self.journal.write(Kind.REJECTED, *columns, REQUEUED if task.acks_late else "cancelled")

    @_harmless
    def _failed(self, said: _Said) -> None:
        task, task_id, exception = said["sender"], said["task_id"], said["exception"]
        if isinstance(exception, Reject) or task.request.is_eager:
            return  # of a rejection `_ended` has told, and knows whether it comes back
        known = task.request.id == task_id  # else the worker's main process tells of a child that is gone
        columns = _columns(task, task.request) if known else (task_id, "", "", "", task.name)
        self.journal.write(Kind.FAILED, *columns, self._in_words(exception))

    @_harmless
    def _revoked(self, said: _Said) -> None:
        detail = "expired" if said["expired"] else "terminated" if said["terminated"] else "revoked"
        self.journal.write(Kind.REVOKED, *_columns(said["sender"], said["request"]), detail)

    @_harmless
    def _unknown(self, said: _Said) -> None:
        self._tell_message(Kind.REJECTED, said["message"].headers, said["id"], said["name"], "not registered")

    @_harmless
    def _malformed(self, said: _Said) -> None:
        headers = said["message"].headers or {}
        if "id" in headers:  # else nobody could follow it
            detail = self._in_words(said["exc"])
            self._tell_message(Kind.REJECTED, headers, headers["id"], headers.get("task", ""), detail)

    @_harmless
    def _ready(self, said: _Said) -> None:
        self._consumer = said["sender"]
        self.journal.write(Kind.WORKER, "", "", "", "", self._consumer.hostname, "")

    @_harmless
    def _checkpoint(self, _said: _Said) -> None:
        """Record the journal's length and the workers heard by gossip, so that a reader notices what is missing."""
        if cluster := getattr(getattr(self._consumer, "gossip", None), "state", None):
            heard = frozenset((peer, self.journal.segment) for peer in cluster.workers)  # anew after each rotation
            for peer, _segment in heard - self._peers:
                self.journal.write(Kind.WORKER, "", "", "", "", self._consumer.hostname, peer)
            self._peers = heard
        self.journal.record_length()

    @_harmless
    def _leaving(self, _said: _Said) -> None:
        self._record_unsent()
        self.journal.record_length()

    def _record_unsent(self) -> None:
        """Record a publication that began here and never completed, unless it began before a fork."""
        if publication := _publishing.get():
            _publishing.set(None)
            pid, columns, queue = publication
            if pid == os.getpid():
                self.journal.write(Kind.UNSENT, *columns, queue)

    def _tell_message(self, kind: Kind, headers: Mapping[str, Any], task_id: str, name: str, detail: str) -> None:
        self.journal.write(kind, *_message_columns(headers, task_id, name), detail)

    def _rejection(self, task: Any, reject: Reject) -> str:
        if reject.requeue:
            return REQUEUED if task.acks_late else "not requeued: acknowledged before"
        return self._in_words(reject, reject.reason)

    def _in_words(self, exc: BaseException | None, reason: object = None) -> str:
        """Return an exception as the last line of a traceback has it, with its own text or another reason."""
        if exc is None:
            return "unknown"
        kind = type(exc).__name__
        if not self.exception_texts or isinstance(exc, MaxRetriesExceededError):  # its text quotes the arguments
            return kind
        try:
            text = str(exc if reason is None else reason)
        except Exception:  # noqa: BLE001 - somebody's own __str__
            text = ""
        return f"{kind}: {_USERINFO.sub('://***@', text[:_SCANNED])}"[:LONGEST_TEXT] if text else kind


RECEIVERS = Receivers()
"""Those of this process: one event is told once, however often somebody installs them."""


def _columns(task: Any, request: Any) -> _Columns:
    belongs = carried_by(request.headers)
    return request.id, belongs, request.parent_id or "", request.root_id or "", task.name


def _attempt(task: Any, request: Any) -> str:
    """Return the detail of a `started` line."""
    attempt, delivery = f"attempt {(request.retries or 0) + 1}", request.delivery_info or {}
    if name := delivery.get("exchange"):
        exchanges = (queue.exchange for queue in task.app.amqp.queues.values() if queue.exchange)
        if any(exchange.name == name and exchange.type == "fanout" for exchange in exchanges):
            return f"{attempt} {BROADCAST}"
    return f"{attempt} {REDELIVERED}" if delivery.get("redelivered") else attempt


def _message_columns(headers: Mapping[str, Any], task_id: str, name: str) -> _Columns:
    return task_id, carried_by(headers), headers.get("parent_id") or "", headers.get("root_id") or "", name


def _destination(said: _Said) -> str:
    """Return the queue of a message about to be published, which behind an exchange need not be its routing key."""
    exchange = getattr(said["exchange"], "name", said["exchange"])
    bound = (queue.name for queue in said["declare"] or () if exchange and queue.exchange.name == exchange)
    return next(bound, None) or _queue(said["routing_key"])


def _queue(routing_key: str) -> str:
    """Return it without what Celery puts before it for RabbitMQ to keep a message until its eta."""
    return _DELAY.sub("", routing_key) if routing_key[1:2] == "." else routing_key
