"""The receptor's Celery task, which answers each check from its target's model, probe or last heartbeat."""

import logging
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from celery import signals

from comun.causes import SIMULATED, Cause
from comun.config.receptor_model import Component, Model
from comun.config.settings import Settings
from comun.errors import exit_if_misconfigured
from comun.ids import get_key
from comun.messages import Check, Route, Status
from comun.messaging.bus import Bus
from comun.store.probe_leases import ProbeLeases
from comun.store.receptor_choice import ActiveReceptor
from receptor_de_callcenter.asking import Answer, answer_for
from receptor_de_callcenter.availability import AnswerModel, bernoulli, simulate_response
from receptor_de_callcenter.background import Background, with_answer
from receptor_de_callcenter.cause_log import CauseLog
from receptor_de_callcenter.components import build_default_target
from receptor_de_callcenter.named_targets import NamedTargets
from receptor_de_callcenter.probe_queue import ProbeQueue
from receptor_de_callcenter.probes import SimulatedProbe, build_probe, simulated_cause

log = logging.getLogger(__name__)


class Receptor:
    """Answers the call center's checks. `answered` is called after each probe, to report progress."""

    def __init__(self, settings: Settings, chosen: ActiveReceptor, answered: Callable[[], object]) -> None:
        """Raises ConfigurationError if the configured component cannot be set up."""
        self.settings = settings
        self._chosen = chosen
        self._answered = answered
        self._queues: dict[tuple[Model | Component, float], ProbeQueue] = {}  # only the latest slow model's
        configured = settings.receptor
        self._component = self._build_queue(configured, 0.0) if isinstance(configured, Component) else None

    @classmethod
    def make_or_exit(cls, settings: Settings, chosen: ActiveReceptor, answered: Callable[[], object]) -> "Receptor":
        """Create a receptor, or exit with a one-line message if its component cannot be set up."""
        with exit_if_misconfigured():
            return cls(settings, chosen, answered)

    def answer(self, ids: Sequence[str]) -> list[Answer]:
        """Return each check's status, with the reason if the probe gave no valid answer."""
        return [answer_for(cause) for cause in self.causes(ids)]

    def causes(self, ids: Sequence[str]) -> list[Cause | None]:
        """Wait for the answers, and return the cause of each "unavailable" and None for each "available"."""
        model, since = self._chosen.now()
        if isinstance(model, Component) or model.takes_time:
            failures = self._get_queue(model, since).run_all(ids, self._answered)
            return [failure.cause if failure else None for failure in failures]
        if model.kind == "bernoulli" and not model.malformed:
            return [None if bernoulli(model.p, model.seed, check_id) else SIMULATED for check_id in ids]
        now = time.time()
        return [simulated_cause(simulate_response(model, check_id, now, since).status) for check_id in ids]

    def queue(self) -> ProbeQueue | None:
        """Return the queue of the call center's probes, or None if it answers at once."""
        model, since = self._chosen.now()
        return self._get_queue(model, since) if model.takes_time else None

    def _get_queue(self, model: Model | Component, since: float) -> ProbeQueue:
        if isinstance(model, Component) and self._component:
            return self._component
        queue = self._queues.get((model, since)) or self._build_queue(model, since)
        self._queues = {(model, since): queue}
        return queue

    def _build_queue(self, model: Model | Component, since: float) -> ProbeQueue:
        target = build_default_target(model, self.settings.receptor_timeout, self.settings.receptor_headers)
        at_once = self.settings.receptor_concurrency
        if isinstance(model, Model):
            return ProbeQueue(target, SimulatedProbe(model, since), at_once=at_once)
        return ProbeQueue(target, build_probe(target, model), at_once=at_once, observe=CauseLog(target).observe)


def register(bus: Bus, receptor: Receptor | AnswerModel, named: NamedTargets | None = None) -> None:
    """Register the receptor's task. Without `named`, a check of a named target is answered as unknown."""
    if not isinstance(receptor, Receptor):
        _register_model(bus, receptor)
        return
    targets = NamedTargets((), bus.store, receptor.settings) if named is None else named

    def forward(answers: list[Check]) -> None:
        bus.forward(answers, Route.CALLCENTER_REQUEST)
        log.info(_summarize_answers(answers))

    background = Background(ProbeLeases(bus.store), forward, receptor.settings.resend_grace, bus.answered)

    def shut_down(**_signal: Any) -> None:
        background.shut_down()
        targets.close()

    signals.worker_shutdown.connect(shut_down, weak=False)
    signals.worker_process_shutdown.connect(shut_down, weak=False)  # a prefork child runs its own probes

    @bus.task(Route.CALLCENTER_REQUEST, stamp_last=True)
    def callcenter_request(checks: list[Check]) -> tuple[list[Check], str]:
        """Return the answers that are known at once, and a message for the log. Probe the rest in the background.

        Without named targets there is nobody to delay, so the task waits for the call center's probes too.
        """
        answers: list[Check] = []
        if others := [check for check in checks if get_key(check[0])]:
            checks = [check for check in checks if not get_key(check[0])]
            answers, probes = targets.split(others)
            background.start(probes)
        if checks and targets and (queue := receptor.queue()):
            background.wait_for_room()
            background.start([(check, queue) for check in checks])
        elif checks:
            answers += map(with_answer, checks, receptor.causes([check[0] for check in checks]))
        return answers, _summarize_answers(answers) if answers else ""


def _register_model(bus: Bus, model: AnswerModel) -> None:
    @bus.task(Route.CALLCENTER_REQUEST)
    def callcenter_request(checks: list[Check]) -> tuple[list[Check], str]:
        answers = [with_answer(check, None if model(check.id) is Status.AVAILABLE else SIMULATED) for check in checks]
        return answers, _summarize_answers(answers)


def _summarize_answers(answers: Sequence[Check]) -> str:
    causes = Counter(cause.code for check in answers if not check[1] and (cause := check.cause))
    text = f"Consultas respondidas: {len(answers) - causes.total()} disponible, {causes.total()} no disponible"
    return f"{text} ({', '.join(f'{code}: {count}' for code, count in causes.items())})" if causes else text
