"""The simulated models of RECEPTOR_MODEL and of named targets, which map a check's id and the time to a response."""

import math
import random
from bisect import bisect_right
from collections.abc import Callable
from functools import lru_cache
from statistics import NormalDist
from typing import NamedTuple

from comun.causes import SIMULATED, Cause, Code
from comun.config.receptor_model import Latency, Model
from comun.draws import draw_number

Decide = Callable[[str, float, int], object]  # a check's id, the availability and the seed → a bool or a Status
MALFORMED = Cause(Code.PROTOCOL, "malformed")  # the simulated option of that name
_DAY = 86_400.0  # seconds
_NORMAL = NormalDist()


class SimulatedResponse(NamedTuple):
    """A model's response to one check."""

    cause: Cause | None  # why it is unavailable; None if it is available
    seconds: float  # the delay before the answer; infinite if it hangs


def toss_coin(check_id: str, availability: float, seed: int) -> bool:
    """Decide a named target's answer. The call center has its own copy for users to edit: `is_available`."""
    return draw_number(check_id, seed) < availability


def simulate_response(
    model: Model, check_id: str, now: float, since: float, is_available: Decide = toss_coin
) -> SimulatedResponse:
    """Return the simulated response to a check at `now`. `since` is when the model was set; both are epoch seconds.

    A task that asks again draws everything again, except an outage, which depends only on the time.
    """
    if model.kind == "bernoulli":
        up = bool(is_available(check_id, model.p, model.seed))
    elif model.kind == "outages":
        up = is_up(model, now)
    else:
        up = not any(start <= now - since < end for start, end in model.down)

    cause = None if up else SIMULATED
    if draw_number(check_id, model.seed, b"malformed") < model.malformed:
        cause = MALFORMED
    if draw_number(check_id, model.seed, b"hang") < model.hang:
        return SimulatedResponse(cause, math.inf)
    chance = draw_number(check_id, model.seed, b"latency")
    return SimulatedResponse(cause, latency_quantile(model.latency, chance))


def is_up(model: Model, now: float) -> bool:
    """Return whether a receptor with random outages is up at `now` (epoch seconds).

    The model is an alternating renewal process with exponential uptimes (mean MTBF) and downtimes (mean MTTR), so its
    long-run availability is MTBF / (MTBF + MTTR) (R. E. Barlow and F. Proschan, Statistical Theory of Reliability and
    Life Testing, 1975, chapter 7). The process restarts from its stationary distribution at each UTC midnight, so all
    workers agree regardless of when they started.
    """
    day, second = divmod(now, _DAY)
    changes, is_up_at_midnight = _simulate_day(model, int(day))
    changes_so_far = bisect_right(changes, second)
    if changes_so_far % 2:
        return not is_up_at_midnight
    return is_up_at_midnight


def latency_quantile(latency: Latency | None, chance: float) -> float:
    """Return the `chance` quantile (0 to 1) of the latency distribution, in seconds."""
    if latency is None:
        return 0.0
    chance = min(max(chance, 1e-12), 1 - 1e-12)
    if latency.kind == "lognormal":
        return latency.first * math.exp(latency.second * _NORMAL.inv_cdf(chance))
    if latency.kind == "uniform":
        return latency.first + (latency.second - latency.first) * chance
    if latency.kind == "exponential":
        return -latency.first * math.log1p(-chance)
    return latency.first


@lru_cache(maxsize=4)
def _simulate_day(model: Model, day: int) -> tuple[list[float], bool]:
    """Return the seconds of a day at which the receptor changes state, and whether it is up at midnight."""
    rng = random.Random(f"{model.seed} {model.mtbf} {model.mttr} {day}")
    up = is_up_at_midnight = rng.random() < model.mtbf / (model.mtbf + model.mttr)
    changes: list[float] = []
    second = 0.0
    while True:
        mean_duration = model.mtbf if up else model.mttr
        second += rng.expovariate(1 / mean_duration)
        if second >= _DAY:
            return changes, is_up_at_midnight
        changes.append(second)
        up = not up
