"""Deliver alerts to a webhook or a command, retrying with exponential backoff."""

import json
import logging
import shlex
import subprocess
import time
from collections.abc import Callable

from comun.config.settings import Settings, bare_environment
from comun.store.retry import Loop, every
from monitor.lease import Lease
from monitor.observability.alerts import Alert
from monitor.observability.journal import Journal

log = logging.getLogger(__name__)
TICK = 0.5  # seconds between polls of the alert queue
ATTEMPTS = 10
FIRST_PAUSE = 1.0  # seconds before the first retry; doubles each time, for 8.5 minutes in all
TIMEOUT = 10.0  # seconds for one attempt

Deliver = Callable[[Alert], None]


def channels(settings: Settings) -> dict[str, Deliver]:
    """Return the delivery function of each configured channel, by channel name."""
    configured: dict[str, Deliver] = {}
    if settings.alert_webhook:
        configured["webhook"] = lambda alert: post(settings.alert_webhook, alert)
    if settings.alert_command:
        configured["command"] = lambda alert: run(settings.alert_command, alert)
    return configured


def post(address: str, alert: Alert) -> None:
    """POST an alert as JSON. Raises OSError (the base of requests' errors) unless the response is 2xx.

    Redirects are not followed, because the POST would become a GET without a body. Proxies are bypassed for local
    addresses through the environment (see `shut_out_others`).
    """
    import requests  # noqa: PLC0415 takes 50 ms to import, and only webhooks need it

    response = requests.post(address, json=alert, timeout=TIMEOUT, allow_redirects=False)
    if not 200 <= response.status_code < 300:
        raise requests.HTTPError(f"status {response.status_code}")


def run(command: str, alert: Alert) -> None:
    """Run a command without a shell, with the alert as JSON on stdin. Raises if it fails or times out."""
    text = json.dumps(alert, ensure_ascii=False) + "\n"
    subprocess.run(
        shlex.split(command),
        input=text.encode(),
        env=bare_environment(),
        timeout=TIMEOUT,
        check=True,
        stdout=subprocess.DEVNULL,
    )


class Notifier:
    """Delivers one channel's alerts from a background thread, while this monitor worker is the leader."""

    def __init__(self, name: str, deliver: Deliver, journal: Journal, lease: Lease) -> None:
        self._name = name
        self._deliver = deliver
        self._journal = journal
        self._lease = lease

    def start(self) -> Loop:
        return every(TICK, self.look, name=f"notifier-{self._name}")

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
            except (OSError, ValueError, subprocess.SubprocessError) as exc:
                # Log only the exception's class: its message may contain the URL, which may contain a secret.
                log.warning("alert channel=%s attempt=%d failed=%s", self._name, attempt, type(exc).__name__)
            else:
                return True
            if attempt < ATTEMPTS:
                time.sleep(FIRST_PAUSE * 2 ** (attempt - 1))
                if not self._lease.held or self._journal.next_alert(self._name) != alert:
                    return None
        log.error("alert channel=%s given up: %s", self._name, alert["text"])
        return False
