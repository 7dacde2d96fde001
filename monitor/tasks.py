"""The monitor worker's Celery task, which stores the receptor's answers and forwards them to the log manager."""

from collections.abc import Callable, Sequence
from itertools import compress

from comun.messages import Check, Hop, Route, Status
from comun.messaging.bus import Bus
from comun.store.retry import insist
from monitor.results import Results

SAID: dict[Status | None, str] = {
    status: Hop.RECEIVED.message(status) for status in (Status.UNAVAILABLE, Status.AVAILABLE)
}


def register(bus: Bus, results: Results, trace: Callable[[Sequence[Check]], None]) -> None:
    """Register the task on the bus. `trace` is called with the checks that have just ended."""

    @bus.task(Route.MONITOR_CALLBACK)
    def monitor_callback(checks: list[Check]) -> tuple[list[Check], str]:
        """Store and trace the first result of each check; forward the answered checks for logging."""
        ends, new = insist(lambda: results.settle(checks))
        trace(list(compress(ends, new)))
        answered = [check for check in ends if check.status in SAID]
        return answered, "\n".join(f"{check.id} {SAID[check.status]}" for check in answered)
