"""The message platform. It relays each check to the call center's receptor, and each answer back to the monitor.

Both tasks arrive on the queue `platform`. A task gets a list, because checks that start together share one message:
one check when the system is idle, and hundreds under load. A `Check` has an `id`, and a `status` once it is answered.
"""

import logging
from collections.abc import Callable

from comun.checks import Check
from comun.messages import Route
from comun.messaging.bus import Bus

log = logging.getLogger(__name__)


def register(bus: Bus, portion: Callable[[], int | None] = lambda: None) -> None:
    """Define the platform's tasks. `app.py` calls this when the worker starts.

    `bus` holds the Celery application. `bus.task` and `bus.send_task` are like `celery.task` and `celery.send_task`,
    but a `Route` gives them the task's name and its queue. They also have each hop written to `logs.txt`.
    """

    @bus.task(Route.PLATFORM_REQUEST)
    def platform_request(checks: list[Check]) -> None:
        """Relay the monitor's checks to the receptor, on the queue `callcenter`."""
        checks_per_message = portion()  # a slow receptor asks for small messages; otherwise there is no limit
        bus.send_task(Route.CALLCENTER_REQUEST, checks, portion=checks_per_message)
        log.info("Solicitudes reenviadas al receptor de call center: %d", len(checks))

    @bus.task(Route.PLATFORM_CALLBACK)
    def platform_callback(checks: list[Check]) -> None:
        """Relay the receptor's answers to the monitor, on the queue `monitor`."""
        bus.send_task(Route.MONITOR_CALLBACK, checks)
        log.info("Respuestas enviadas al monitor: %d", len(checks))
