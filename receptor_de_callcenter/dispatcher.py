"""Send each check to whatever answers it: the simulated call center, a user's function, or a named target's probe."""

import logging
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from celery import signals

from comun.checks import Check, with_answer
from comun.draws import count_draws
from comun.i18n.language import _, use_session_language
from comun.ids import get_key
from comun.messages import Route, Status
from comun.messaging.bus import Bus
from comun.simulation import Decide
from comun.store.probe_leases import ProbeLeases
from observatorio.probes.background import Background
from observatorio.probes.named_targets import NamedTargets
from observatorio.watch import targets_file
from receptor_de_callcenter.receptor import Receptor

log = logging.getLogger(__name__)
Answerer = Receptor | Callable[[str], bool | Status]  # what a launcher may give to `register`


class Dispatcher:
    """Sends each check to its target: the call center, or a named target of the targets file."""

    def __init__(
        self, bus: Bus, receptor: Answerer, named: NamedTargets | None, concurrency: int, is_available: Decide
    ) -> None:
        """`receptor` answers the call center's checks, and draws with `is_available` if its model is `bernoulli`.

        It may be a function from a check's id to a bool or a Status, which takes the place of RECEPTOR_MODEL.
        `concurrency` calls of it run at a time. Above 1 it must be thread-safe, and RECEPTOR_TIMEOUT limits each call.
        `named` answers the checks of named targets, and defaults to the targets file.
        """
        if not isinstance(receptor, Receptor):
            receptor = Receptor.from_function(bus, receptor, concurrency)
        elif concurrency != 1:
            with use_session_language():
                raise TypeError(_("concurrency es para una función propia; para un modelo, use RECEPTOR_CONCURRENCY"))
        receptor.is_available = is_available
        if named is None:
            named = NamedTargets.make_or_exit(
                targets_file.load_or_exit(receptor.settings), bus.store, receptor.settings
            )
        self._bus = bus
        self._receptor = receptor
        self._targets = named
        leases = ProbeLeases(bus.store)
        self._background = Background(leases, self._forward_answers, receptor.settings.resend_grace, bus.answered)
        receptor.chosen.report_to(bus.beat_fields)
        bus.around_task = lambda checks: count_draws([check.id for check in checks])
        bus.when_ready(self._start)
        signals.worker_shutdown.connect(self._shut_down, weak=False)
        signals.worker_process_shutdown.connect(self._shut_down, weak=False)  # a prefork child runs its own probes

    def answer_checks(self, checks: list[Check]) -> list[Check]:
        """Return the answers that are known at once. The other checks are probed and forwarded in the background."""
        named_checks = [check for check in checks if get_key(check.id)]
        if not named_checks:
            return self._answer_call_center(checks)
        answers, probes = self._targets.split(named_checks)
        self._background.start(probes)
        if call_center_checks := [check for check in checks if not get_key(check.id)]:
            answers += self._answer_call_center(call_center_checks)
        return answers

    def _answer_call_center(self, checks: list[Check]) -> list[Check]:
        """Wait for the call center's answers, unless it is slow and the wait would delay named targets."""
        probe_queue = self._receptor.queue() if self._targets else None
        if probe_queue:
            self._background.wait_for_room()
            self._background.start([(check, probe_queue) for check in checks])
            return []
        causes = self._receptor.causes([check.id for check in checks])
        return [with_answer(check, cause) for check, cause in zip(checks, causes, strict=True)]

    def _forward_answers(self, answers: list[Check]) -> None:
        self._bus.forward(answers, Route.CALLCENTER_REQUEST)
        log.info(summarize_answers(answers))

    def _start(self) -> None:
        self._bus.takes_time = self._receptor.chosen.takes_time
        self._receptor.chosen.start()

    def _shut_down(self, **_signal: Any) -> None:
        self._background.shut_down()
        self._targets.close()


def summarize_answers(answers: Sequence[Check]) -> str:
    """Return the log message that counts the answers by status and by cause; empty if there are none."""
    if not answers:
        return ""
    causes = [check.cause for check in answers if not check.status]
    count_by_code = Counter(cause.code for cause in causes if cause)
    unavailable = count_by_code.total()
    summary = f"Consultas respondidas: {len(answers) - unavailable} disponible, {unavailable} no disponible"
    if not unavailable:
        return summary
    details = ", ".join(f"{code}: {count}" for code, count in count_by_code.items())
    return f"{summary} ({details})"
