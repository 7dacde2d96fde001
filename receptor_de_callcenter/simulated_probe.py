"""The probe of a simulated model."""

import asyncio
import time

from comun.causes import SIMULATED, Cause, Code
from comun.config.receptor_model import Model
from comun.messages import Status
from observatorio.probes.base import Probe
from observatorio.probes.failures import Failure
from receptor_de_callcenter.availability import Decide, decide_by_bernoulli, simulate_response

MALFORMED = Cause(Code.PROTOCOL, "malformed")  # the simulated option of that name


class SimulatedProbe(Probe):
    """A simulated model with a latency. `since` is the start of its schedule, in epoch seconds."""

    def __init__(self, model: Model, since: float, is_available: Decide = decide_by_bernoulli) -> None:
        self._model = model
        self._since = since
        self._is_available = is_available

    async def run(self, check_id: str) -> Failure | None:
        status, seconds = simulate_response(self._model, check_id, time.time(), self._since, self._is_available)
        await asyncio.sleep(min(seconds, 3_600))  # a hang is infinite
        cause = simulated_cause(status)
        return Failure(cause) if cause else None


def simulated_cause(status: Status | None) -> Cause | None:
    """Return the cause for a model's answer, which is None if it is malformed."""
    return MALFORMED if status is None else None if status is Status.AVAILABLE else SIMULATED
