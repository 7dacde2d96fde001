"""What only a user's edits of an earlier release need, and released names that the receptor no longer uses."""

import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from comun.causes import Cause, Code
from comun.config.receptor_model import WEB, Component, Model
from comun.config.targets import DEFAULT, Target
from comun.errors import WrongResult
from comun.messages import Status
from observatorio.probes import FunctionProbe, build_probe
from observatorio.probes.base import MAX_STUCK_THREADS
from observatorio.probes.cause_log import CauseLog
from observatorio.probes.probe_queue import ProbeQueue
from receptor_de_callcenter import draws
from receptor_de_callcenter.components import Ask, build_default_target
from receptor_de_callcenter.draws import Decide, _obeyed

if TYPE_CHECKING:  # an edited `availability.py` may import the released names, so this module must not load it
    from receptor_de_callcenter.availability import Behaviour

Bernoulli = Callable[[float, int, str], object]  # a `Decide` with the arguments of `availability.bernoulli`
Simulate = Callable[..., "Behaviour"]  # `availability.simulate_response`, of any release
SLACK = 0.5  # a released name; a batch needs no extra time, because each call has its own timeout
MOST_LOST = MAX_STUCK_THREADS  # maximum hung threads; at this limit, probing stops
_BELOW_ANY_AVAILABILITY = -(2**-53)
_BELOW_NO_AVAILABILITY = 1.0


class _Obeyed(NamedTuple):  # a kept `draws.py` of 1.10.0 unpacks it
    bernoulli: Bernoulli
    availability: float

    def adjust(self, number: float, seed: int, check_id: str) -> float:
        """Return a number that is below the availability exactly if `bernoulli` answers "available"."""
        answer = self.bernoulli(self.availability, seed, check_id)
        if not isinstance(answer, int):  # after an edit, the text "No disponible" would count as true
            raise WrongResult(self.bernoulli, answer, "bool | Status")
        if number < self.availability:  # the answer agrees with this, unless a user has edited `bernoulli`
            return number if answer else _BELOW_NO_AVAILABILITY
        return _BELOW_ANY_AVAILABILITY if answer else number


@contextmanager
def obey_bernoulli(bernoulli: Bernoulli, availability: float) -> Iterator[None]:
    """Let `bernoulli` decide each draw within the block, so that its edits combine with those of `is_available`.

    A student sets 50 % in `bernoulli`, and draws up to three times in `is_available`. That gives 87.5 %.
    """
    token = _obeyed.set(_Obeyed(bernoulli, availability))
    try:
        yield
    finally:
        _obeyed.reset(token)


def prefer_edited_bernoulli(bernoulli: Bernoulli, is_available: Decide, draw_number: object = None) -> Decide:
    """Return a `Decide` that takes the answer of `bernoulli` wherever an edit has changed it."""
    if draw_number is draws.draw_number:  # it asks `bernoulli` itself, unlike that of a kept `availability.py` of 1.8.0
        return is_available

    def decide(check_id: str, availability: float, seed: int) -> object:
        answer = bernoulli(availability, seed, check_id)
        shipped_answer = draws.scale_to_unit(draws.hash_id(seed, check_id)) < availability
        return is_available(check_id, availability, seed) if answer == shipped_answer else answer

    return decide


def is_before_1_8(simulate_response: Simulate) -> bool:
    return "is_available" not in inspect.signature(simulate_response).parameters


def simulate_before_1_8(
    simulate: Simulate, bernoulli: Bernoulli, is_available: Decide, model: Model, check_id: str, *times: float
) -> "Behaviour":
    """Apply `is_available` to the `Behaviour` from a kept `simulate_response`, which does not take it."""
    if model.kind != "bernoulli":
        return simulate(model, check_id, *times)

    # The earlier function calls `bernoulli` itself, so its answer is the first draw of `is_available`.
    attempt = replace(model, seed=draws.take_next_seed(model.seed, check_id, b"attempt"))
    response = simulate(attempt, check_id, *times)
    if response.status is None:
        return response
    unused_answers = [response.status]

    def draw_answer(availability: float, seed: int, drawn_id: str) -> object:
        return unused_answers.pop() if unused_answers else bernoulli(availability, seed, drawn_id)

    with obey_bernoulli(draw_answer, model.p):
        is_up = is_available(check_id, model.p, model.seed)
    return response._replace(status=Status.AVAILABLE if is_up else Status.UNAVAILABLE)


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


def connect(component: Component, timeout: float, headers: Mapping[str, str]) -> Ask:
    """Return a blocking function that takes a check's id and tells whether the component is available.

    It raises TimeoutError for a late answer, and the original error for a Python function's failure or a client limit.
    Raises ConfigurationError, as `build_probe` does.
    """
    target = build_default_target(component, timeout, headers)
    queue = ProbeQueue(
        target, build_probe(target, component), at_once=MAX_STUCK_THREADS, observe=CauseLog(target).observe
    )

    def ask(check_id: str) -> bool:
        (failure,) = queue.run_all([check_id])
        if failure is None:
            return True
        if failure.cause.code is Code.TIMEOUT:
            raise TimeoutError
        is_limit = failure.cause.code is Code.CLIENT or (component.kind in WEB and failure.cause.code is Code.STATUS)
        if failure.error and (component.kind == "python" or is_limit):
            raise failure.error
        return False

    return ask
