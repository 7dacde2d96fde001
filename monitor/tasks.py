"""The monitor's worker, where the answer to each check ends up. Its task arrives on the queue `monitor`."""

import logging

from comun.checks import Check
from comun.config.targets import NO_TARGETS, Targets
from comun.messages import Route
from comun.messaging.bus import Bus
from monitor.answers import Trace, format_answers, store_answers
from monitor.results import Results

log = logging.getLogger(__name__)


def register(bus: Bus, results: Results, trace: Trace, targets: Targets = NO_TARGETS) -> None:
    """Define the monitor's task. `worker.py` calls this when the worker starts.

    `results` is the monitor's storage in Redis. `trace` and `targets` are for optional features: exporting traces, and
    watching other services.
    """

    @bus.task(Route.MONITOR_CALLBACK)
    def monitor_callback(checks: list[Check]) -> None:
        """Store the answers, send them to the log manager on the queue `logs`, and show them on the console."""
        # The panel and `GET /status/<id>` read what is stored. If a check is answered twice, its first answer counts.
        answers = store_answers(checks, results, trace)
        bus.send_task(Route.WRITE_LOG, answers)
        if answers:
            # Each line is "<id> Respuesta recibida …, Status - Disponible :)". Under `make run`, the terminal repeats
            # only lines of that form. Whatever else a worker logs or prints is in `var/logs/`.
            log.info(format_answers(answers, targets))
