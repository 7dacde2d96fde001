"""The platform's two Celery tasks, which relay requests to the receptor and answers to the monitor."""

from collections.abc import Callable

from comun.messages import Check, Route
from comun.messaging.bus import Bus


def register(bus: Bus, portion: Callable[[], int | None] = lambda: None) -> None:
    """Register the platform's tasks. Each returns the checks to forward and a message for the worker's log.

    `portion` returns the maximum number of checks per message to the receptor, or None for no limit.
    """

    @bus.task(Route.PLATFORM_REQUEST, portion=portion)
    def platform_request(checks: list[Check]) -> tuple[list[Check], str]:
        """Relay requests to the receptor."""
        return checks, f"Solicitudes reenviadas al receptor de call center: {len(checks)}"

    @bus.task(Route.PLATFORM_CALLBACK)
    def platform_callback(checks: list[Check]) -> tuple[list[Check], str]:
        """Relay answers to the monitor."""
        return checks, f"Respuestas enviadas al monitor: {len(checks)}"
