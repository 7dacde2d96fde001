"""Store the answers that reach the monitor's worker, and word them for its console."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import compress

from comun.causes import Cause
from comun.checks import Check
from comun.config.targets import DEFAULT, Targets
from comun.i18n.language import use_language
from comun.ids import get_key
from comun.log_lines import CleanMessage
from comun.messages import Hop, Status
from comun.store.retry import retry_with_backoff
from comun.text import clean_lines
from monitor.results import Results

STATUS_MESSAGES: dict[Status | None, str] = {
    status: Hop.RECEIVED.message(status) for status in (Status.UNAVAILABLE, Status.AVAILABLE)
}
Trace = Callable[[Sequence[Check]], None]  # is called with the checks that have just ended


def store_answers(checks: Sequence[Check], results: Results, trace: Trace) -> list[Check]:
    """Store and trace the first answer of each check, and return those answers. Blocks while the store is down.

    A check that the monitor has already given up as unanswered is left out.
    """
    if not checks:  # a tactic has dropped them all
        return []
    outcomes, is_new = retry_with_backoff(lambda: results.settle(checks))
    newly_ended = list(compress(outcomes, is_new))
    trace(newly_ended)
    return [check for check in outcomes if check.status in STATUS_MESSAGES]


def format_answers(answers: Sequence[Check], targets: Targets) -> str:
    """Return a log message with a line for each answer."""
    current_targets = targets.current()
    return CleanMessage("\n".join([_format_line(check, current_targets) for check in answers]))


def _format_line(check: Check, targets: Targets) -> str:
    """Return an answer's text in the worker's log, with its named target and its cause if it has them.

    The call center's line ends with the status, which scripts match, so its cause gets a line of its own.
    Only names and causes are searched for secrets: searching every line took a quarter of this worker's CPU.
    """
    check_id, status = check.id, check.status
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
