"""The monitor worker's Celery task, which stores the receptor's answers and forwards them to the log manager."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import compress

from comun.causes import Cause
from comun.config.targets import DEFAULT, NO_TARGETS, Targets
from comun.i18n.language import use_language
from comun.ids import get_key
from comun.log_lines import CleanMessage
from comun.messages import Check, Hop, Route, Status
from comun.messaging.bus import Bus
from comun.store.retry import retry_with_backoff
from comun.text import clean_lines
from monitor.results import Results

STATUS_MESSAGES: dict[Status | None, str] = {
    status: Hop.RECEIVED.message(status) for status in (Status.UNAVAILABLE, Status.AVAILABLE)
}


def register(
    bus: Bus, results: Results, trace: Callable[[Sequence[Check]], None], targets: Targets = NO_TARGETS
) -> None:
    """Register the task on the bus. `trace` is called with the checks that have just ended."""

    @bus.task(Route.MONITOR_CALLBACK)
    def monitor_callback(checks: list[Check]) -> tuple[list[Check], str]:
        """Store and trace the first result of each check; forward the answered checks for logging."""
        outcomes, is_new = retry_with_backoff(lambda: results.settle(checks))
        newly_ended = list(compress(outcomes, is_new))
        trace(newly_ended)
        answered = [check for check in outcomes if check.status in STATUS_MESSAGES]
        current_targets = targets.current()
        lines = [_format_line(check, current_targets) for check in answered]
        return answered, CleanMessage("\n".join(lines))


def _format_line(check: Check, targets: Targets) -> str:
    """Return an answer's text in the worker's log, with its named target and its cause if it has them.

    The call center's line ends with the status, which scripts match, so its cause gets a line of its own.
    Only names and causes are searched for secrets: searching every line took a quarter of this worker's CPU.
    """
    check_id, status, _trail = check
    line = f"{check_id} {STATUS_MESSAGES[status]}"
    if key := get_key(check_id):
        target_and_cause = clean_lines(targets.name_of(key) + _format_cause(check.cause))
        return f"{line} - destino: {target_and_cause}"
    if status is Status.AVAILABLE:
        return line
    cause = clean_lines(_format_cause(check.cause))
    return f"{line}\n{check_id} destino: {DEFAULT}{cause}"


@lru_cache(maxsize=256)
def _format_cause(cause: Cause | None) -> str:
    with use_language("es"):
        return f" - causa: {cause.describe()}" if cause else ""
