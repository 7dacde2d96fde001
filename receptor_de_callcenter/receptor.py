"""The call center's answers, from a simulated model or from a probe of a real component."""

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from comun.causes import SIMULATED, Cause
from comun.config.receptor_model import Component, Model
from comun.config.settings import Settings
from comun.config.targets import DEFAULT, Conditions, Target
from comun.errors import WrongResult, exit_if_misconfigured
from comun.i18n.language import _, use_session_language
from comun.messaging.bus import Bus
from comun.simulation import Decide, simulate_response, toss_coin
from comun.store.receptor_choice import ActiveReceptor
from observatorio.probes import build_probe
from observatorio.probes.cause_log import CauseLog
from observatorio.probes.failures import Unanswered
from observatorio.probes.probe_queue import ProbeQueue
from observatorio.probes.simulated import SimulatedProbe
from receptor_de_callcenter.registered import RegisteredFunction

log = logging.getLogger(__name__)


class Receptor:
    """Answers the call center's checks. `answered` is called after each probe, to report progress."""

    def __init__(
        self,
        settings: Settings,
        chosen: ActiveReceptor,
        answered: Callable[[], object],
        function: RegisteredFunction | None = None,
    ) -> None:
        """Raises ConfigurationError if the configured component cannot be set up."""
        self.settings = settings
        self.chosen = chosen
        self.is_available: Decide = toss_coin  # the dispatcher sets the draw of `tasks.py`
        self._answered = answered
        self._queues: dict[tuple[Model | Component, float], ProbeQueue] = {}  # only the latest slow model's
        self._function = function
        configured = function.component if function else settings.receptor
        self._component = self._build_queue(configured, 0.0) if isinstance(configured, Component) else None

    @classmethod
    def make_or_exit(cls, settings: Settings, chosen: ActiveReceptor, answered: Callable[[], object]) -> Receptor:
        """Create a receptor, or exit with a one-line message if its component cannot be set up."""
        with exit_if_misconfigured():
            return cls(settings, chosen, answered)

    @classmethod
    def from_function(cls, bus: Bus, function: Callable[[str], object], concurrency: int) -> Receptor:
        """Create a receptor whose component is a function. Raises as `RegisteredFunction` does."""
        registered = RegisteredFunction(function, concurrency, bus.code_watch)
        settings = bus.celery.settings
        if settings.receptor != Settings().receptor:
            with use_session_language():
                log.warning(_("Responde la función de register(), y no {model}", model=settings.receptor.shown))
        if not registered.is_serial:
            settings = replace(settings, receptor_concurrency=concurrency)
        chosen = ActiveReceptor(bus.store, settings, registered.component, limits_batches=not registered.is_serial)
        return cls(settings, chosen, bus.answered, registered)

    def causes(self, ids: Sequence[str]) -> list[Cause | None]:
        """Wait for the answers, and return the cause of each "unavailable" and None for each "available"."""
        model, since = self.chosen.now()
        if isinstance(model, Component) or model.takes_time:
            return self._probe_all(model, since, ids)
        if model.kind == "bernoulli" and not model.malformed:
            return [self._toss_coin(check_id, model) for check_id in ids]
        now = time.time()
        return [simulate_response(model, check_id, now, since, self.is_available).cause for check_id in ids]

    def _toss_coin(self, check_id: str, model: Model) -> Cause | None:
        answer = self.is_available(check_id, model.p, model.seed)
        if not isinstance(answer, int):  # after an edit, the text "No disponible" would count as true
            raise WrongResult(self.is_available, answer, "bool | Status")
        return None if answer else SIMULATED

    def queue(self) -> ProbeQueue | None:
        """Return the queue of the call center's probes, or None if it answers in the task's own thread."""
        model, since = self.chosen.now()
        is_queued = model.takes_time and not self._get_serial_function(model)
        return self._get_queue(model, since) if is_queued else None

    def _probe_all(self, model: Model | Component, since: float, ids: Sequence[str]) -> list[Cause | None]:
        causes = []
        if function := self._get_serial_function(model):
            for check_id in ids:
                causes.append(function.call_inline(check_id))
                self._answered()
            return causes
        for failure in self._get_queue(model, since).run_all(ids, self._answered):
            if isinstance(failure, Unanswered) and failure.error:
                raise failure.error
            causes.append(failure.cause if failure else None)
        return causes

    def _get_serial_function(self, model: Model | Component) -> RegisteredFunction | None:
        """Return the active function if it must stay in the task's thread, as one with a SQLite connection must."""
        function = self._function
        return function if function and function.is_serial and model is function.component else None

    def _get_queue(self, model: Model | Component, since: float) -> ProbeQueue:
        if isinstance(model, Component) and self._component:
            return self._component
        queue = self._queues.get((model, since)) or self._build_queue(model, since)
        self._queues = {(model, since): queue}
        return queue

    def _build_queue(self, model: Model | Component, since: float) -> ProbeQueue:
        timeout = self.settings.receptor_timeout
        at_once = self.settings.receptor_concurrency
        if isinstance(model, Model):
            target = Target(DEFAULT, model, timeout=timeout)
            return ProbeQueue(target, SimulatedProbe(model, since, self.is_available), at_once=at_once)
        target = Target(
            DEFAULT,
            model,
            timeout=model.timeout or timeout,
            headers=tuple(self.settings.receptor_headers.items()),
            conditions=Conditions(statuses=frozenset([model.expect])),
        )
        probe = self._function or build_probe(target, model)
        return ProbeQueue(target, probe, at_once=at_once, observe=CauseLog(target).observe)
