"""Deliver queued alerts to a channel, retrying with exponential backoff."""

from collections.abc import Callable

from comun.config import discovery
from comun.config.settings import Settings
from comun.errors import exit_if_misconfigured
from comun.messages import Role
from comun.store.lease import Lease
from comun.store.retry import Loop, start_periodic
from observatorio.watch.alerts.channels import ATTEMPTS, FIRST_PAUSE, LONGEST_PAUSE, channels
from observatorio.watch.alerts.courier import Courier
from observatorio.watch.alerts.delivery import is_pager
from observatorio.watch.targets.alerts import Alert
from observatorio.watch.targets.journal import Journal, StoredBacklog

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
        self._lease = lease
        self._is_ready = is_ready
        backlog = StoredBacklog(journal, name, per_incident=is_pager(deliver))
        self._courier = Courier(
            name,
            deliver,
            backlog,
            journal.client,
            attempts=ATTEMPTS,
            first_pause=FIRST_PAUSE,
            longest_pause=LONGEST_PAUSE,
        )

    def start(self) -> Loop:
        return start_periodic(TICK, self.look, name=f"notifier-{self._name}")

    def look(self) -> None:
        """Make the attempts that are due, as long as this worker holds the lease.

        Raises StoreUnavailable.
        """
        while self._lease.held and self._is_ready():
            if not self._courier.deliver_next():
                return
