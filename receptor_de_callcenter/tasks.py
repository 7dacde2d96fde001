"""The call center's receptor. It answers each check with "available" or "unavailable".

Its task arrives on the queue `callcenter`. There is no real call center: each answer is drawn at random.
"""

import logging

from comun.checks import Check
from comun.draws import draw_number
from comun.messages import Route
from comun.messaging.bus import Bus
from observatorio.probes.named_targets import NamedTargets
from receptor_de_callcenter.dispatcher import Answerer, Dispatcher, summarize_answers

log = logging.getLogger(__name__)


def is_available(check_id: str, availability: float, seed: int) -> bool:
    """Decide the answer to one check. `availability` is the 0.9 of `comun/messages.py`, unless a setting changes it."""
    # Like `random.random()`, with a new number at each call. But a message that arrives twice gets the same numbers.
    number = draw_number(check_id, seed)
    return number < availability


def register(bus: Bus, receptor: Answerer, named: NamedTargets | None = None, *, concurrency: int = 1) -> None:
    """Define the receptor's task. `app.py` calls this when the worker starts.

    The dispatcher chooses who answers each check. By default that is `is_available`. The other arguments let it ask a
    function of yours, or a real service, instead (docs/extending.md).
    """
    dispatcher = Dispatcher(bus, receptor, named, concurrency, is_available)

    # With `stamp_last`, this hop's time in `logs.txt` is when the answer leaves, and not when the check arrives.
    @bus.task(Route.CALLCENTER_REQUEST, stamp_last=True)
    def callcenter_request(checks: list[Check]) -> None:
        """Answer the checks, and send the answers back to the platform, on the queue `platform`."""
        # This calls `is_available` once for each check, and returns the same checks with their `status`.
        answers = dispatcher.answer_checks(checks)
        bus.send_task(Route.PLATFORM_CALLBACK, answers)
        if answers:  # those of a real service are sent later
            log.info(summarize_answers(answers))
