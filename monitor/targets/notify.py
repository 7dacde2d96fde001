"""Deliver queued alerts to a channel, retrying with exponential backoff."""

import logging
import time
from collections.abc import Callable
from functools import partial

from comun.alerts import health
from comun.alerts.channels import (
    ATTEMPTS,
    FAILURES,
    FIRST_PAUSE,
    LONGEST_PAUSE,
    TIMEOUT,
    channels,
    deliver_with_retries,
    describe,
    post,
    read_retry_after,
    run,
)
from comun.config import discovery
from comun.config.settings import Settings
from comun.errors import exit_if_misconfigured
from comun.messages import Role
from comun.store.retry import Loop, start_periodic
from monitor.lease import Lease
from monitor.targets.alerts import Alert
from monitor.targets.journal import Journal

__all__ = ["ATTEMPTS", "FIRST_PAUSE", "TICK", "TIMEOUT", "Deliver", "Notifier", "channels", "post", "run"]

log = logging.getLogger(__name__)
TICK = 0.5  # seconds between polls of the alert queue

Deliver = Callable[[Alert], None]


def build_channels_or_exit(settings: Settings) -> dict[str, Deliver]:
    """Return the configured channels, or exit with a one-line message if one is invalid."""
    with exit_if_misconfigured():
        return dict(channels(settings))


def is_supervised(settings: Settings) -> bool:
    """Return whether a supervisor on this machine runs a monitor worker for this broker, and so the watchdog."""
    running = discovery.read_running_addresses(settings.var_dir)
    return running is not None and running.broker_url == settings.broker_url and Role.MONITOR.id in running.processes


class Notifier:
    """Delivers one channel's alerts from a background thread, while this monitor worker is the leader."""

    def __init__(
        self, name: str, deliver: Deliver, journal: Journal, lease: Lease, is_ready: Callable[[], bool] = lambda: True
    ) -> None:
        """Nothing is delivered until `is_ready`: the watcher first looks at what a changed channel has queued."""
        self._name = name
        self._deliver = deliver
        self._journal = journal
        self._lease = lease
        self._is_ready = is_ready
        self._deliver_and_record = partial(health.deliver_and_record, journal.client, name, deliver)
        self._retry_at = 0.0  # monotonic seconds: the next attempt at a deferred alert
        self._failed_retries = 0

    def start(self) -> Loop:
        return start_periodic(TICK, self.look, name=f"notifier-{self._name}")

    def look(self) -> None:
        """Deliver the queued alerts, and then the deferred ones, as long as this worker holds the lease.

        Raises StoreUnavailable.
        """
        while self._lease.held and self._is_ready():
            if alert := self._journal.next_alert(self._name):
                is_delivered = self.insist(alert)
                if is_delivered is not None:
                    self._journal.settle_alert(self._name, alert, is_delivered=is_delivered)
                    self._retry_at = 0.0 if is_delivered else time.monotonic() + LONGEST_PAUSE
            elif time.monotonic() < self._retry_at or not self._retry_deferred():
                return

    def _retry_deferred(self) -> bool:
        """Try one deferred alert once, and return whether it arrived. They take turns, so none blocks the others."""
        deferred = self._journal.list_deferred(self._name)
        if not deferred:
            self._retry_at = time.monotonic() + LONGEST_PAUSE
            return False
        alert = deferred[self._failed_retries % len(deferred)]
        # A channel that has delivered since then works, even if it still rejects this alert.
        is_failing = self._name in health.read_failures(self._journal.client)
        deliver = self._deliver_and_record if is_failing else self._deliver
        try:
            deliver(alert)
        except FAILURES as exc:
            log.warning("alert channel=%s attempt=deferred failed=%s", self._name, describe(exc))
            self._failed_retries += 1
            self._retry_at = time.monotonic() + max(LONGEST_PAUSE, read_retry_after(exc, time.time()))
            return False
        self._journal.settle_alert(self._name, alert, is_delivered=True)
        return True

    def insist(self, alert: Alert) -> bool | None:
        """Deliver one alert, retrying with backoff. Return True on success and False after the last attempt.

        Returns None if, between attempts, this worker lost the lease or another worker delivered the alert.
        """
        return deliver_with_retries(
            self._name,
            self._deliver_and_record,
            alert,
            attempts=ATTEMPTS,
            first_pause=FIRST_PAUSE,
            is_wanted=lambda: self._lease.held and self._journal.next_alert(self._name) == alert,
        )
