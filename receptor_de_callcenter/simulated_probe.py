"""Ask a simulated model about a check, at once or as a probe that takes its time."""

import asyncio
import time

from comun.causes import SIMULATED, Cause, Code
from comun.config.receptor_model import Model
from comun.messages import Status
from observatorio.probes.base import Probe
from observatorio.probes.failures import Failure
from receptor_de_callcenter.availability import Behaviour, bernoulli, simulate_response
from receptor_de_callcenter.compat import is_before_1_8, obey_bernoulli, simulate_before_1_8
from receptor_de_callcenter.draws import Decide, decide_by_number

MALFORMED = Cause(Code.PROTOCOL, "malformed")  # the simulated option of that name
_IS_BEFORE_1_8 = is_before_1_8(simulate_response)  # if the user has kept such an `availability.py`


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
    if _IS_BEFORE_1_8:
        return simulate_before_1_8(simulate_response, bernoulli, is_available, model, check_id, now, since)
    with obey_bernoulli(bernoulli, model.p):
        return simulate_response(model, check_id, now, since, is_available)


def simulated_cause(status: Status | None) -> Cause | None:
    """Return the cause for a model's answer, which is None if it is malformed."""
    return MALFORMED if status is None else None if status is Status.AVAILABLE else SIMULATED
