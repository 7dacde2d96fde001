"""The call center's answers, from a simulated model or from a probe of a real component."""

import time
from collections.abc import Callable, Sequence

from comun.causes import SIMULATED, Cause
from comun.config.receptor_model import Component, Model
from comun.config.settings import Settings
from comun.errors import WrongResult, exit_if_misconfigured
from comun.store.receptor_choice import ActiveReceptor
from receptor_de_callcenter.asking import Answer, answer_for
from receptor_de_callcenter.availability import bernoulli, simulate_response
from receptor_de_callcenter.cause_log import CauseLog
from receptor_de_callcenter.components import build_default_target
from receptor_de_callcenter.probe_queue import ProbeQueue
from receptor_de_callcenter.probes import SimulatedProbe, build_probe, simulated_cause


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
            answers: list[object] = [bernoulli(model.p, model.seed, check_id) for check_id in ids]
            for answer in answers:
                if not isinstance(answer, int):  # after an edit, the text "No disponible" would count as true
                    raise WrongResult(bernoulli, answer, "bool | Status")
            return [None if answer else SIMULATED for answer in answers]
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
