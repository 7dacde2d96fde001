"""The table of the steps at which a task is crashed. A new step is a row here, and a pause in `celery_accounting`."""

from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import NamedTuple

from celery_accounting import pause
from celery_accounting.event import Event, Kind, Role
from comun.i18n.language import N_
from experimento.causes.model import Trial
from experimento.journal.deliveries import Deliveries, Delivery

_KILLS = (Trial.CHILD_KILL, Trial.WORKER_KILL)


class RunShape(NamedTuple):
    """What one run of a task did in the request without a crash."""

    has_returned: bool  # it was not retried, replaced or ignored
    has_published: bool
    continues_canvas: bool  # after its body, it publishes the next step of a chain or the body of a chord

    @classmethod
    def of(cls, run: Delivery, events: Sequence[Event]) -> "RunShape":
        """Return the shape of a started delivery. `events` are those of its request."""
        start = run.start
        end = run.end or start
        own = [
            event
            for event in events
            if start and end and event.process == start.process and int(start.time) <= int(event.time) <= int(end.time)
        ]
        roles = {event.detail.split()[0] for event in own if event.kind == Kind.EXPECTS and event.task == run.task}
        has_returned = run.end is not None and run.end.kind == Kind.FINISHED and not run.end.detail
        # The member of a chord that ends last publishes its body, unless a polling task does.
        joins_chord = Role.CHORD in roles and not any(delivery.is_poll for delivery in Deliveries(events))
        return cls(
            has_returned,
            any(event.kind == Kind.PUBLISHED and event.parent == run.task for event in own),
            has_returned and (joins_chord or bool(roles - {Role.CHORD})),
        )


class StepSpec(NamedTuple):
    """One row of the table."""

    code: str  # stored in diagnoses
    title: str
    pause: str  # of `celery_accounting.pause`, at which the task waits for its crash
    trials: tuple[Trial, ...]  # who dies there, one crash each
    position: Callable[[RunShape], int | None]  # among the steps of a run; None if that run does not take it
    loss_remark: str = ""  # explains a loss there, if it would surprise


def _place_publication(run: RunShape) -> int | None:
    return 50 if run.continues_canvas else 30 if run.has_published else None


class CrashStep(StrEnum):
    """Where a task is when it is crashed. `celery_accounting.pause` explains the pauses."""

    _spec: StepSpec

    NONE = StepSpec("none", N_("sin caída"), "", (), lambda _run: None)  # the request that is followed without a crash
    QUEUED = StepSpec("queued", N_("en la cola"), pause.RESERVED, (Trial.BROKER_KILL,), lambda _run: 0)
    RESERVED = StepSpec("reserved", N_("reservada"), pause.RESERVED, (Trial.WORKER_KILL,), lambda _run: 10)
    STARTED = StepSpec("started", N_("empezada"), pause.STARTED, _KILLS, lambda _run: 20)
    # Before each effect of its body but the first. `proof.effects` plans these crashes.
    EFFECT = StepSpec("effect", N_("entre dos efectos"), pause.EFFECT, (), lambda _run: None)
    FINISHED = StepSpec(
        "finished",
        N_("cuerpo terminado"),
        pause.FINISHED,
        _KILLS,
        lambda run: 40 if run.has_returned else None,
        N_("Con el cuerpo terminado se pierde el resultado o el paso siguiente, no lo que ya hizo."),
    )
    PUBLISHED = StepSpec("published", N_("sucesora publicada"), pause.PUBLISHED, _KILLS, _place_publication)
    STORED = StepSpec("stored", N_("resultado guardado"), pause.STORED, _KILLS, lambda _run: 60)
    # From its start on, for as long as a deploy lets it.
    RUNNING = StepSpec("running", N_("en ejecución"), pause.STARTED, (Trial.DEPLOY,), lambda _run: 70)

    def __new__(cls, *columns: object) -> "CrashStep":
        spec = StepSpec._make(columns)
        member = str.__new__(cls, spec.code)
        member._value_, member._spec = spec.code, spec
        return member

    @property
    def spec(self) -> StepSpec:
        return self._spec

    @property
    def is_in_pool(self) -> bool:
        """Whether the worker's pool has the task, so that the journal has its start."""
        return self.spec.pause not in ("", pause.RESERVED)

    @property
    def has_begun(self) -> bool:
        """Whether the task's body has begun when it pauses."""
        return self.is_in_pool and self.spec.pause != pause.STARTED

    @property
    def follows_publication(self) -> bool:
        """Whether the task pauses right after it has published another."""
        return self.spec.pause == pause.PUBLISHED


def list_steps(run: RunShape) -> list[CrashStep]:
    """Return the steps of a run, in the order in which Celery takes them."""
    positions = {step: position for step in CrashStep if (position := step.spec.position(run)) is not None}
    return sorted(positions, key=positions.__getitem__)
