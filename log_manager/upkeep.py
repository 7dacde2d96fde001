"""What the log manager does besides writing: claim its folder and store, prune the ledger, show its last lines."""

import logging
import math
import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import redis
from celery import signals
from celery.worker import state as worker_state

from comun import files, logs_claim, store
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.language import use_session_language
from comun.ledger_format import LOGS
from comun.messages import Role
from comun.messaging.bus import Bus
from comun.messaging.celery_app import BAD_CONFIGURATION
from comun.store import entries
from comun.store.ledger_lease import RENEWAL_PERIOD, LedgerLease
from comun.store.retry import Loop, start_periodic
from comun.text import clean
from log_manager.ledger import LOOKED_AT, Ledger

log = logging.getLogger(__name__)
PAUSE = 1.0  # seconds between retention steps, unless there is a backlog
TAIL_LINES = 20
_TAIL_BYTES = 64 * 1024
_TAIL_LINE_LENGTH = 300  # characters


class Retention:
    """Deletes old checks from the ledger in small steps between batches, to avoid long pauses."""

    def __init__(self, ledger: Ledger, kept: float, clock: Callable[[], int], pause: float = PAUSE) -> None:
        """`kept` is in seconds from a check's request (0: for ever). `clock` returns epoch microseconds."""
        self.next = 0.0 if kept else math.inf  # monotonic seconds: when a step is due
        self._ledger = ledger
        self._retention = kept
        self._clock = clock
        self._pause = pause

    def step_if_due(self) -> None:
        if time.monotonic() >= self.next:
            self.step()

    def step(self) -> None:
        """Delete some expired checks. A failed step is retried after a later batch."""
        self.next = time.monotonic() + self._pause
        with suppress(SuiteError):
            expired_before = self._clock() - int(self._retention * 1e6)
            examined = self._ledger.cut(expired_before)
            if examined == LOOKED_AT:  # more may be waiting
                self.next = 0.0


def show_tail(bus: Bus, directory: Path) -> None:
    """Keep the end of `logs.txt` in the store while the worker runs. The panel may be on another host."""
    bus.when_ready(lambda: start_periodic(1.0, partial(publish_tail, bus.store, directory / LOGS), name="log-tail"))


def publish_tail(client: redis.Redis, path: Path) -> None:
    """Store the last whole lines of a file, unless the store has them already. Raises StoreUnavailable."""
    lines: list[str] = []
    with suppress(OSError), files.open_bytes(path, "rb") as file:
        start = file.seek(max(0, file.seek(0, os.SEEK_END) - _TAIL_BYTES))
        *lines, _unfinished = file.read(_TAIL_BYTES).decode(errors="replace").split("\n")
        lines = lines[1:] if start else lines  # the first may have lost its beginning
    tail = "\n".join(clean(line.rstrip(), _TAIL_LINE_LENGTH) for line in lines[-TAIL_LINES:])
    if tail != entries.fetch_reply(client, "GET", store.LOG_TAIL):
        with store.translate_errors():
            client.set(store.LOG_TAIL, tail)


def claim_at_start(bus: Bus, directory: Path, store_url: str) -> None:
    """Make the worker exit at startup if another suite writes to `directory`, or another ledger has this store.

    Importing the app claims nothing.
    """

    def claim(sender: Any, **_named: Any) -> None:
        if sender.app is bus.celery:
            try:
                lock = logs_claim.claim_directory(directory, [store_url])
            except logs_claim.LogsInUse as exc:  # Celery would log any Exception and go on
                raise SystemExit(str(exc)) from None
            lease = LedgerLease(bus.store, logs_claim.identify_directory(directory, lock), directory)
            bus.celery.start_checks.append(partial(_hold_lease, bus, lease))

    signals.worker_init.connect(claim, weak=False)


def _hold_lease(bus: Bus, lease: LedgerLease) -> None:
    """Take the lease, and keep it until this worker stops. Raises ConfigurationError or StoreUnavailable."""
    if Role.LOGS.id not in bus.celery.amqp.queues.consume_from:  # it only runs a user's tasks
        return
    with use_session_language():
        lease.take()

    def renew() -> None:
        try:
            with use_session_language():
                lease.take()
        except ConfigurationError as exc:  # another took it while this one was cut off from the store
            log.critical("%s", exc)
            renewals.stop()
            worker_state.should_stop = BAD_CONFIGURATION

    def release(**_named: Any) -> None:
        renewals.stop()
        with suppress(StoreUnavailable):
            lease.release()

    renewals = Loop("ledger-lease", renew, lambda: RENEWAL_PERIOD)
    renewals.start()
    signals.worker_shutdown.connect(release, weak=False)
