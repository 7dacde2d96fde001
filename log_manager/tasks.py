"""The log manager's Celery task: write new lines, remove ended checks from the outbox, and prune the ledger."""

import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from celery import signals

from comun import logs_claim
from comun.errors import MalformedMessage, SuiteError
from comun.i18n.language import _
from comun.messages import Hop, Route, decode
from comun.messaging.bus import Bus
from comun.store.outbox import Outbox
from comun.store.retry import retry_with_backoff
from log_manager.ledger import LOOKED_AT, Ledger
from log_manager.lines import format_plain_line

log = logging.getLogger(__name__)
TRAIL_LENGTH = {**{hop: int(hop) for hop in Hop}, Hop.ABANDONED: 2}  # requested and abandoned
PAUSE = 1.0  # seconds between retention steps, unless there is a backlog


class Retention:
    """Deletes old checks from the ledger in small steps between batches, to avoid long pauses."""

    def __init__(self, ledger: Ledger, kept: float, clock: Callable[[], int], pause: float = PAUSE) -> None:
        """`kept` is in seconds from a check's request (0: for ever). `clock` returns epoch microseconds."""
        self.next = 0.0 if kept else math.inf  # monotonic seconds: when a step is due
        self._ledger = ledger
        self._retention = kept
        self._clock = clock
        self._pause = pause

    def step(self) -> None:
        """Delete some expired checks. A failed step is retried after a later batch."""
        self.next = time.monotonic() + self._pause
        with suppress(SuiteError):
            expired_before = self._clock() - int(self._retention * 1e6)
            examined = self._ledger.cut(expired_before)
            if examined == LOOKED_AT:  # more may be waiting
                self.next = 0.0


def claim_at_start(bus: Bus, directory: Path, store_url: str) -> None:
    """Make the worker exit at startup if another suite writes to `directory`. Importing the app claims nothing."""

    def claim(sender: Any, **_named: Any) -> None:
        if sender.app is bus.celery:
            try:
                logs_claim.claim_directory(directory, [store_url])
            except logs_claim.LogsInUse as exc:  # Celery would log any Exception and go on
                raise SystemExit(str(exc)) from None

    signals.worker_init.connect(claim, weak=False)


def register(bus: Bus, ledger: Ledger, outbox: Outbox, retention: Retention | None = None) -> None:
    @bus.celery.task(name=Route.WRITE_LOG.task, bind=True, ignore_result=True)  # type: ignore[untyped-decorator]
    @bus.code_watch.watch_task
    def write_log(task: Any, *args: object, **named: object) -> None:
        """Handle `(hop, batch)` from the suite's roles, or `(component, message, date)` from a user's component."""
        if len(args) != 2 or named:
            line = format_plain_line(*args, **named)
            retry_with_backoff(lambda: ledger.record_plain(task.request.id, line))
            return
        number, batch = args
        if type(number) is not int or number not in TRAIL_LENGTH:
            raise MalformedMessage(_("salto desconocido: {found}", found=repr(str(number)[:64])))
        hop = Hop(number)
        checks = decode(batch, TRAIL_LENGTH[hop])
        written = retry_with_backoff(lambda: ledger.record(hop, checks))
        log.info("Líneas escritas: %d (salto %d, %d consultas)", written, hop, len(checks))
        if hop < Hop.RECEIVED:
            return
        retry_with_backoff(lambda: outbox.finish([check.id for check in checks]))
        if retention and time.monotonic() >= retention.next:
            retention.step()
