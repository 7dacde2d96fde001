"""Deliver queued alerts to a channel, retrying with exponential backoff."""

import logging
import time
from collections.abc import Callable

from comun.alerts.channels import FAILURES, TIMEOUT, channels, describe, post, run
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.store.retry import Loop, start_periodic
from monitor.lease import Lease
from monitor.targets.alerts import Alert
from monitor.targets.journal import Journal

__all__ = ["ATTEMPTS", "FIRST_PAUSE", "TICK", "TIMEOUT", "Deliver", "Notifier", "channels", "post", "run"]

log = logging.getLogger(__name__)
TICK = 0.5  # seconds between polls of the alert queue
ATTEMPTS = 10
FIRST_PAUSE = 1.0  # seconds before the first retry; doubles each time, for 8.5 minutes in all

Deliver = Callable[[Alert], None]


def build_channels_or_exit(settings: Settings) -> dict[str, Deliver]:
    """Return the configured channels, or exit with a one-line message if one is invalid."""
    try:
        return dict(channels(settings))
    except ConfigurationError as exc:
        raise SystemExit(_("Configuración: {why}", why=exc)) from None


class Notifier:
    """Delivers one channel's alerts from a background thread, while this monitor worker is the leader."""

    def __init__(self, name: str, deliver: Deliver, journal: Journal, lease: Lease) -> None:
        self._name = name
        self._deliver = deliver
        self._journal = journal
        self._lease = lease

    def start(self) -> Loop:
        return start_periodic(TICK, self.look, name=f"notifier-{self._name}")

    def look(self) -> None:
        """Deliver the queued alerts while this worker holds the lease. Raises StoreUnavailable."""
        while self._lease.held and (alert := self._journal.next_alert(self._name)):
            if self.insist(alert) is not None:
                self._journal.drop_alert(self._name, alert)

    def insist(self, alert: Alert) -> bool | None:
        """Deliver one alert, retrying with backoff. Return True on success and False after the last attempt.

        Returns None if, between attempts, this worker lost the lease or another worker delivered the alert.
        """
        for attempt in range(1, ATTEMPTS + 1):
            try:
                self._deliver(alert)
            except FAILURES as exc:
                log.warning("alert channel=%s attempt=%d failed=%s", self._name, attempt, describe(exc))
            else:
                return True
            if attempt < ATTEMPTS:
                time.sleep(FIRST_PAUSE * 2 ** (attempt - 1))
                if not self._lease.held or self._journal.next_alert(self._name) != alert:
                    return None
        log.error("alert channel=%s given up: %s", self._name, alert["text"])
        return False
