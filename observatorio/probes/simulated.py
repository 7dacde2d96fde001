"""The probe of a simulated model that takes time to answer."""

import asyncio
import time

from comun.config.receptor_model import Model
from comun.simulation import Decide, simulate_response, toss_coin
from observatorio.probes.base import Probe
from observatorio.probes.failures import Failure


class SimulatedProbe(Probe):
    """`since` is the start of the model's schedule, in epoch seconds."""

    def __init__(self, model: Model, since: float, is_available: Decide = toss_coin) -> None:
        self._model = model
        self._since = since
        self._is_available = is_available

    async def run(self, check_id: str) -> Failure | None:
        cause, seconds = simulate_response(self._model, check_id, time.time(), self._since, self._is_available)
        await asyncio.sleep(min(seconds, 3_600))  # a hang is infinite
        return Failure(cause) if cause else None
