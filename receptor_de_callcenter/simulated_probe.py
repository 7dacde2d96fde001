"""Ask a simulated model about a check, at once or as a probe that takes its time."""

import asyncio
import inspect
import time
from dataclasses import replace

from comun.causes import SIMULATED, Cause, Code
from comun.config.receptor_model import Model
from comun.messages import Status
from observatorio.probes.base import Probe
from observatorio.probes.failures import Failure
from receptor_de_callcenter.availability import Behaviour, bernoulli, simulate_response
from receptor_de_callcenter.draws import Decide, decide_by_number, obey_bernoulli, take_next_seed

MALFORMED = Cause(Code.PROTOCOL, "malformed")  # the simulated option of that name
# False if the user has kept an `availability.py` from before 1.8.0.
_TAKES_IS_AVAILABLE = "is_available" in inspect.signature(simulate_response).parameters


class SimulatedProbe(Probe):
    """A simulated model with a latency. `since` is the start of its schedule, in epoch seconds."""

    def __init__(self, model: Model, since: float, is_available: Decide = decide_by_number) -> None:
        self._model = model
        self._since = since
        self._is_available = is_available

    async def run(self, check_id: str) -> Failure | None:
        status, seconds = simulate_attempt(self._model, check_id, time.time(), self._since, self._is_available)
        await asyncio.sleep(min(seconds, 3_600))  # a hang is infinite
        cause = simulated_cause(status)
        return Failure(cause) if cause else None


def simulate_attempt(model: Model, check_id: str, now: float, since: float, is_available: Decide) -> Behaviour:
    """Return the model's response, with a user's edits of both `bernoulli` and `is_available`."""
    if _TAKES_IS_AVAILABLE:
        with obey_bernoulli(bernoulli, model.p):
            return simulate_response(model, check_id, now, since, is_available)
    if model.kind != "bernoulli":
        return simulate_response(model, check_id, now, since)

    # The earlier function calls `bernoulli` itself, so its answer is the first draw of `is_available`.
    attempt = replace(model, seed=take_next_seed(model.seed, check_id, b"attempt"))
    response = simulate_response(attempt, check_id, now, since)
    if response.status is None:
        return response
    unused_answers = [response.status]

    def draw_answer(availability: float, seed: int, drawn_id: str) -> Status:
        return unused_answers.pop() if unused_answers else bernoulli(availability, seed, drawn_id)

    with obey_bernoulli(draw_answer, model.p):
        is_up = is_available(check_id, model.p, model.seed)
    return response._replace(status=Status.AVAILABLE if is_up else Status.UNAVAILABLE)


def simulated_cause(status: Status | None) -> Cause | None:
    """Return the cause for a model's answer, which is None if it is malformed."""
    return MALFORMED if status is None else None if status is Status.AVAILABLE else SIMULATED
