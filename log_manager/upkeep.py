"""What the log manager does besides writing: claim its folder at startup, and prune the ledger."""

import math
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from celery import signals

from comun import logs_claim
from comun.errors import SuiteError
from comun.messaging.bus import Bus
from log_manager.ledger import LOOKED_AT, Ledger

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


def claim_at_start(bus: Bus, directory: Path, store_url: str) -> None:
    """Make the worker exit at startup if another suite writes to `directory`. Importing the app claims nothing."""

    def claim(sender: Any, **_named: Any) -> None:
        if sender.app is bus.celery:
            try:
                logs_claim.claim_directory(directory, [store_url])
            except logs_claim.LogsInUse as exc:  # Celery would log any Exception and go on
                raise SystemExit(str(exc)) from None

    signals.worker_init.connect(claim, weak=False)
