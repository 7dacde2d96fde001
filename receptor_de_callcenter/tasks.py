"""The receptor's Celery task, which answers each check from its target's model, probe or last heartbeat."""

import logging
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any

from celery import signals

from comun.causes import SIMULATED
from comun.ids import get_key
from comun.messages import Check, Route, Status
from comun.messaging.bus import Bus
from comun.store.probe_leases import ProbeLeases
from receptor_de_callcenter.availability import AnswerModel
from receptor_de_callcenter.background import Background, with_answer
from receptor_de_callcenter.named_targets import NamedTargets
from receptor_de_callcenter.receptor import Receptor

__all__ = ["Receptor", "register"]

log = logging.getLogger(__name__)


def register(bus: Bus, receptor: Receptor | AnswerModel, named: NamedTargets | None = None) -> None:
    """Register the receptor's task. `receptor` may also be a plain function from a check's id to its status.

    Without `named`, a `Receptor` answers a check of a named target as unknown.
    """
    if isinstance(receptor, Receptor):
        answer_checks = _Dispatcher(bus, receptor, named).answer_checks
    else:
        answer_checks = partial(_answer_from_model, receptor)

    # A probe takes time, so its answer gets the timestamp of its end.
    @bus.task(Route.CALLCENTER_REQUEST, stamp_last=isinstance(receptor, Receptor))
    def callcenter_request(checks: list[Check]) -> tuple[list[Check], str]:
        """Return the answers to forward to the platform, and a message for the worker's log."""
        answers = answer_checks(checks)
        return answers, _summarize_answers(answers)


class _Dispatcher:
    """Sends each check to its target: the call center, or a named target of the targets file."""

    def __init__(self, bus: Bus, receptor: Receptor, named: NamedTargets | None) -> None:
        if named is None:
            named = NamedTargets((), bus.store, receptor.settings)
        self._bus = bus
        self._receptor = receptor
        self._targets = named
        leases = ProbeLeases(bus.store)
        self._background = Background(leases, self._forward_answers, receptor.settings.resend_grace, bus.answered)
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
        return list(map(with_answer, checks, causes))

    def _forward_answers(self, answers: list[Check]) -> None:
        self._bus.forward(answers, Route.CALLCENTER_REQUEST)
        log.info(_summarize_answers(answers))

    def _shut_down(self, **_signal: Any) -> None:
        self._background.shut_down()
        self._targets.close()


def _answer_from_model(model: AnswerModel, checks: list[Check]) -> list[Check]:
    answers = []
    for check in checks:
        cause = None if model(check.id) is Status.AVAILABLE else SIMULATED
        answers.append(with_answer(check, cause))
    return answers


def _summarize_answers(answers: Sequence[Check]) -> str:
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
