"""The released form of an answer, a status and a `Trouble`, and its `Asker`. The suite itself uses causes instead."""

from collections.abc import Callable, Sequence
from enum import Enum

from comun.causes import Cause, Code
from comun.config.receptor_model import Component
from comun.config.targets import DEFAULT, Target
from comun.messages import Status
from observatorio.probes import FunctionProbe
from observatorio.probes.base import MAX_STUCK_THREADS
from observatorio.probes.probe_queue import ProbeQueue

SLACK = 0.5  # a released name; a batch needs no extra time, because each call has its own timeout
MOST_LOST = MAX_STUCK_THREADS  # maximum hung threads; at this limit, probing stops


class Trouble(Enum):
    """The reason why a probe gave no valid answer. It counts as unavailable."""

    LATE = "sin respuesta a tiempo"
    UNREADABLE = "con una respuesta que no se entiende"


Answer = tuple[Status, Trouble | None]
LATE: Answer = (Status.UNAVAILABLE, Trouble.LATE)
TROUBLES = {Code.TIMEOUT: Trouble.LATE} | dict.fromkeys(
    (Code.PROTOCOL, Code.EXCEPTION, Code.CLIENT), Trouble.UNREADABLE
)


def answer_for(cause: Cause | None) -> Answer:
    return (Status.AVAILABLE, None) if cause is None else (Status.UNAVAILABLE, TROUBLES.get(cause.code))


class Asker:
    """Calls a function for each check, `at_once` at a time, with a `timeout` in seconds per call."""

    def __init__(
        self, ask: Callable[[str], bool], *, timeout: float, at_once: int, answered: Callable[[], object] = bool
    ) -> None:
        """`ask` takes a check's id. `answered` is called after each answer, to report progress."""
        target = Target(DEFAULT, Component("", "python", ""), timeout=timeout)
        probe = FunctionProbe(lambda check_id: bool(ask(check_id)), MOST_LOST)
        self._queue = ProbeQueue(target, probe, at_once=at_once)
        self._answered = answered

    def all(self, ids: Sequence[str]) -> list[Answer]:
        """Return the answer for each check, in order."""
        return [answer_for(failure.cause if failure else None) for failure in self._queue.run_all(ids, self._answered)]
