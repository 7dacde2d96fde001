"""The receptor's Celery task, which answers each check from the current model or component."""

import time
from collections import Counter
from collections.abc import Callable, Sequence

from comun.config.receptor_model import Component, Model
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.messages import Check, Route, Status
from comun.messaging.bus import Bus
from comun.store.receptor_choice import Chosen
from receptor_de_callcenter.asking import Answer, Asker
from receptor_de_callcenter.availability import behave, bernoulli
from receptor_de_callcenter.components import Ask, connect


class Receptor:
    """Answers batches of checks. `answered` is called after each threaded probe, to report progress."""

    def __init__(self, settings: Settings, chosen: Chosen, answered: Callable[[], object]) -> None:
        """Raises ConfigurationError if the configured component cannot be set up."""
        self._settings = settings
        self._chosen = chosen
        self._answered = answered
        self._component = self._connected(settings.receptor)

    @classmethod
    def make_or_exit(cls, settings: Settings, chosen: Chosen, answered: Callable[[], object]) -> "Receptor":
        """Create a receptor, or exit with a one-line message if its component cannot be set up."""
        try:
            return cls(settings, chosen, answered)
        except ConfigurationError as exc:
            raise SystemExit(_("Configuración: {why}", why=exc)) from None

    def answer(self, ids: Sequence[str]) -> list[Answer]:
        """Return each check's status, with the reason if the probe gave no valid answer."""
        model, since = self._chosen.now()
        if isinstance(model, Component):
            return self._component.all(ids) if self._component else []
        if model.takes_time or model.malformed:
            return self._asker(_simulated(model, since, self._settings.receptor_timeout)).all(ids)
        if model.kind == "bernoulli":
            return [(bernoulli(model.p, model.seed, check_id), None) for check_id in ids]
        now = time.time()
        return [(behave(model, check_id, now, since).status or Status.UNAVAILABLE, None) for check_id in ids]

    def _connected(self, model: Model | Component) -> Asker | None:
        if isinstance(model, Model):
            return None
        timeout = model.timeout or self._settings.receptor_timeout
        return self._asker(connect(model, timeout, self._settings.receptor_headers), timeout)

    def _asker(self, ask: Ask, timeout: float | None = None) -> Asker:
        return Asker(
            ask,
            timeout=timeout or self._settings.receptor_timeout,
            at_once=self._settings.receptor_concurrency,
            answered=self._answered,
        )


def _simulated(model: Model, since: float, timeout: float) -> Ask:
    def ask(check_id: str) -> bool:
        status, seconds = behave(model, check_id, time.time(), since)
        time.sleep(min(seconds, timeout))
        if seconds >= timeout:
            raise TimeoutError
        if status is None:
            raise ValueError("unreadable")
        return status is Status.AVAILABLE

    return ask


def register(bus: Bus, receptor: Receptor) -> None:
    """Register the receptor's task, which returns the answered checks and a message for the worker's log."""

    @bus.task(Route.CALLCENTER_REQUEST, stamp_last=True)
    def callcenter_request(checks: list[Check]) -> tuple[list[Check], str]:
        """Answer each check with the receptor's state."""
        answers = receptor.answer([check.id for check in checks])
        answered = [Check(id_, status, trail) for (id_, _, trail), (status, _) in zip(checks, answers, strict=True)]
        said = Counter(status for status, _ in answers)
        text = f"Consultas respondidas: {said[Status.AVAILABLE]} disponible, {said[Status.UNAVAILABLE]} no disponible"
        why = Counter(trouble.value for _, trouble in answers if trouble)
        return answered, text + "".join(f", {count} {trouble}" for trouble, count in why.items())
