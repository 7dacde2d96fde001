"""Deterministic models of the receptor's availability, which map a check's id and the time to an answer.

Users edit this file, or keep the copy of an earlier release. `comun/aliases.txt` gives such a copy the names that it
lacks, and the imports from `draws` keep the names that their edits use.
"""

import math
import random
from bisect import bisect_right
from collections.abc import Callable
from functools import lru_cache
from statistics import NormalDist
from typing import NamedTuple, overload

from comun.config.receptor_model import Latency, Model
from comun.messages import Status
from receptor_de_callcenter.draws import Decide, count_draws, draw_number
from receptor_de_callcenter.draws import draw_bits as _draw_bits
from receptor_de_callcenter.draws import hash_id as _hash_id
from receptor_de_callcenter.draws import scale_to_unit as _scale_to_unit

__all__ = [
    "AnswerModel",
    "Behaviour",
    "bernoulli",
    "count_draws",
    "draw_number",
    "is_up",
    "latency_quantile",
    "simulate_response",
]

_DAY = 86_400.0  # seconds
_NORMAL = NormalDist()


AnswerModel = Callable[[str], Status]  # the answer for a check's id


@overload
def bernoulli(availability: float, seed: int) -> AnswerModel: ...
@overload
def bernoulli(availability: float, seed: int, check_id: str) -> Status: ...
def bernoulli(availability: float, seed: int, check_id: str | None = None) -> Status | AnswerModel:
    """Return AVAILABLE with probability `availability` (0 to 1) for an id, or without one, that function of the id.

    The same arguments always give the same answer. An edit here changes each draw of the call center, the simulated
    named targets and the examples. To change only the call center, edit `is_available` in `tasks.py`.
    """
    if check_id is None:
        return lambda later_id: bernoulli(availability, seed, later_id)
    first_number = _scale_to_unit(_hash_id(seed, check_id))
    return Status.AVAILABLE if first_number < availability else Status.UNAVAILABLE


def decide_by_bernoulli(check_id: str, availability: float, seed: int) -> Status:
    """Return the answer of `bernoulli`, as a `Decide`."""
    return bernoulli(availability, seed, check_id)


class Behaviour(NamedTuple):
    """A simulated receptor's response to one check."""

    status: Status | None  # None: a malformed answer
    seconds: float  # the delay before the answer; infinite if it hangs


def simulate_response(
    model: Model, check_id: str, now: float, since: float, is_available: Decide = decide_by_bernoulli
) -> Behaviour:
    """Return the simulated response to a check at `now`. `since` is when the model was set; both are epoch seconds.

    A task that asks again draws everything again, except an outage, which depends only on the time.
    """
    if model.kind == "bernoulli":
        up = bool(is_available(check_id, model.p, model.seed))
    elif model.kind == "outages":
        up = is_up(model, now)
    else:
        up = not any(start <= now - since < end for start, end in model.down)
    is_malformed = _draw_bits(model.seed, check_id, b"malformed") < int(model.malformed * 2**64)
    answer = Status.AVAILABLE if up else Status.UNAVAILABLE
    status = None if is_malformed else answer
    if _draw_bits(model.seed, check_id, b"hang") < int(model.hang * 2**64):
        return Behaviour(status, math.inf)
    chance = _draw_bits(model.seed, check_id, b"latency") / 2**64
    return Behaviour(status, latency_quantile(model.latency, chance))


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
