"""The table of the steps at which a task is crashed.

A new step is a row here, a pause in `celery_accounting`, and its code in the `steps` of some `Trial`.
"""

from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import NamedTuple

from celery_accounting import pause
from celery_accounting.event import Event, Kind, Role
from comun.i18n.language import N_
from experimento.journal.deliveries import Deliveries, Delivery


class RunShape(NamedTuple):
    """What one run of a task did in the request without a crash."""

    has_returned: bool  # it was not retried, replaced or ignored
    has_published: bool
    continues_canvas: bool  # after its body, it publishes the next step of a chain or the body of a chord

    @classmethod
    def of(cls, run: Delivery, events: Sequence[Event]) -> RunShape:
        """Return the shape of a started delivery. `events` are all its request's events."""
        run_events = _select_run_events(run, events)
        has_returned = run.end is not None and run.end.kind == Kind.FINISHED and not run.end.detail
        has_published = any(event.kind == Kind.PUBLISHED and event.parent == run.task for event in run_events)

        successors = [event for event in run_events if event.kind == Kind.EXPECTS and event.task == run.task]
        roles = {event.detail.split()[0] for event in successors}
        # The member of a chord that ends last publishes its body, unless a polling task does.
        if any(delivery.is_poll for delivery in Deliveries(events)):
            roles.discard(Role.CHORD)
        return cls(has_returned, has_published, continues_canvas=has_returned and bool(roles))


def _select_run_events(run: Delivery, events: Sequence[Event]) -> list[Event]:
    """Return the events that a run's process recorded from the run's start to its end."""
    if run.start is None:
        return []
    began = int(run.start.time)
    ended = int(run.end.time) if run.end else began
    return [event for event in events if event.process == run.start.process and began <= int(event.time) <= ended]


class StepSpec(NamedTuple):
    """One row of the table."""

    code: str  # stored in diagnoses
    title: str
    pause: str  # the `celery_accounting.pause` step at which the task waits for its crash
    position: Callable[[RunShape], int | None]  # its sort key among a run's steps; None if the run skips it
    loss_remark: str = ""  # explains a loss there, if it would surprise


def _place_publication(run: RunShape) -> int | None:
    if run.continues_canvas:
        return 50  # after the body has finished
    if run.has_published:
        return 30  # inside the body
    return None


class CrashStep(StrEnum):
    """Where a task is when it is crashed. `celery_accounting.pause` explains the pauses."""

    _spec: StepSpec

    NONE = StepSpec("none", N_("sin caída"), "", lambda _run: None)  # the request that is followed without a crash
    QUEUED = StepSpec("queued", N_("en la cola"), pause.RESERVED, lambda _run: 0)
    RESERVED = StepSpec("reserved", N_("reservada"), pause.RESERVED, lambda _run: 10)
    STARTED = StepSpec("started", N_("empezada"), pause.STARTED, lambda _run: 20)
    # Before each effect of its body but the first. `proof.gaps` finds those places.
    EFFECT = StepSpec("effect", N_("entre dos efectos"), pause.EFFECT, lambda _run: 25)
    FINISHED = StepSpec(
        "finished",
        N_("cuerpo terminado"),
        pause.FINISHED,
        lambda run: 40 if run.has_returned else None,
        N_("Con el cuerpo terminado se pierde el resultado o el paso siguiente, no lo que ya hizo."),
    )
    PUBLISHED = StepSpec("published", N_("sucesora publicada"), pause.PUBLISHED, _place_publication)
    STORED = StepSpec("stored", N_("resultado guardado"), pause.STORED, lambda _run: 60)
    # The task resumes from its start, and runs until it ends or a deploy kills it.
    RUNNING = StepSpec("running", N_("en ejecución"), pause.STARTED, lambda _run: 70)

    def __new__(cls, *columns: object) -> CrashStep:
        spec = StepSpec._make(columns)
        member = str.__new__(cls, spec.code)
        member._value_ = spec.code
        member._spec = spec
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
    positions = {}
    for step in CrashStep:
        position = step.spec.position(run)
        if position is not None:
            positions[step] = position
    return sorted(positions, key=lambda step: positions[step])
