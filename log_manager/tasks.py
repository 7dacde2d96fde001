"""The log manager, the only process that writes the two text files. Its task arrives on the queue `logs`.

The files are in the folder where the suite was started, unless LOGS_DIR names another.
"""

import logging
from typing import Any

from comun.checks import Check
from comun.ledger_format import format_answers, format_events
from comun.messages import Hop, Route
from comun.messaging.bus import Bus
from comun.store.outbox import Outbox
from comun.store.retry import retry_with_backoff
from log_manager.ledger import Ledger
from log_manager.lines import decode_hop_report, format_plain_line
from log_manager.upkeep import Retention

log = logging.getLogger(__name__)


def write_lines(ledger: Ledger, hop: Hop, checks: list[Check]) -> int:
    """Write the lines of some checks, from their first hop up to `hop`. Return how many `logs.txt` got.

    The ledger is a small database that remembers what is written, so a message that arrives twice adds no line twice.
    """
    with ledger.open_batch(hop, checks) as new:
        new.append("logs.txt", format_events(new.events))  # "[time] - component - message", one line for each hop
        new.append("call_center_status.txt", format_answers(new.answers))  # "Disponible :)" or "No disponible :("
    return len(new.events)


def register(bus: Bus, ledger: Ledger, outbox: Outbox, retention: Retention | None = None) -> None:
    """Define the log manager's task. `app.py` calls this when the worker starts."""

    # This is Celery's own decorator. `bus.task` is for the hops of a check, and other programs may send this task too.
    @bus.celery.task(name=Route.WRITE_LOG.task, bind=True, ignore_result=True)  # type: ignore[untyped-decorator]
    @bus.code_watch.watch_task  # if this function fails, `python -m experimento status` shows the line
    def write_log(task: Any, *args: object, **named: object) -> None:
        """Write the lines of a message. It has one of two forms:

        - `(hop, checks)` comes from a role. `bus.send_task` adds the number of the hop that the checks have reached.
        - `(component, message, date)` comes from a service of yours, and is one line.
        """
        is_from_a_role = len(args) == 2 and not named
        if not is_from_a_role:
            line = format_plain_line(*args, **named)
            retry_with_backoff(lambda: ledger.record_plain(task.request.id, line))  # appends it to `logs.txt`
            return

        hop, checks = decode_hop_report(*args)
        written = retry_with_backoff(lambda: write_lines(ledger, hop, checks))  # waits while the disk is full
        log.info("Líneas escritas: %d (salto %d, %d consultas)", written, hop, len(checks))

        if hop in (Hop.RECEIVED, Hop.ABANDONED):
            # These checks are complete. The monitor would send them again if they stayed in its outbox.
            retry_with_backoff(lambda: outbox.finish([check.id for check in checks]))
            if retention:
                retention.step_if_due()  # deletes the ledger's oldest rows
