"""Random models of failures, latencies and run-to-run variation for the simulations.

In the arrays, a row is a run and a column is a request, ordered by intended start time. True marks a failure.
"""

import heapq
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from experimento.judgement.measures import Measures
from experimento.runs.latency import END_TO_END, GET, HOPS
from experimento.stats.intervals import Flags, Floats
from experimento.workload.load import TICK, ClosedModel

Rows = NDArray[np.bool_]
Times = NDArray[np.int64]  # microseconds
Model = Callable[[np.random.Generator, int, int, float], Rows]  # (rng, runs, requests, share of failures)

_SETTLING = 500  # burn-in samples of an autoregressive series: 0.99 to this power is 0.7 %
_MEDIANS = (7.0, 7.6, 6.9, 6.6, 6.8)  # of the hops, as logarithms of microseconds
_SPREAD = 0.4  # standard deviation of the logarithm of a time


def independent(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
    """Requests fail independently."""
    return rng.random((runs, requests)) < share


def groups_of(size: int) -> Model:
    """Requests fail in groups of `size` consecutive requests; an incomplete last group is dropped."""

    def groups(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
        return independent(rng, runs, requests // size, share).repeat(size, axis=1)

    return groups


def drifting(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
    """Twenty periods, each with its own failure rate, drawn from an exponential distribution with mean `share`."""
    shares = rng.exponential(share, (runs, 20)).repeat(requests // 20, axis=1)
    return rng.random((runs, requests)) < shares


def bursts_of(mean: float, failing: float = 1.0) -> Model:
    """Bursts of geometric length, `mean` requests on average, during which the fraction `failing` of requests fails.

    This is the model of Gilbert (1960) if `failing` is 1, and of Elliott (1963) otherwise.
    """

    def bursts(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
        leave = 1 / mean
        bad = share / failing
        enter = bad * leave / (1 - bad)
        states = np.empty((runs, requests), bool)
        now = rng.random(runs) < bad
        for request in range(requests):
            chance = rng.random(runs)
            now = np.where(now, chance >= leave, chance < enter)
            states[:, request] = now
        return states if failing == 1 else states & (rng.random(states.shape) < failing)

    return bursts


def outages_of(length: int, failing: int) -> Model:
    """Outages of `length` consecutive requests, of which a random `failing` fail. Outages may overlap."""

    def outages(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
        start = (1 - (1 - share) ** (1 / length)) * length / failing
        failed = np.zeros((runs, requests + length), bool)
        begun = np.argwhere(rng.random((runs, requests + length)) < start)
        chosen = rng.random((len(begun), length)).argsort(axis=1)[:, :failing]
        columns = begun[:, 1:] - length + 1 + chosen
        rows = np.broadcast_to(begun[:, :1], columns.shape)
        inside = (columns >= 0) & (columns < requests)
        failed[rows[inside], columns[inside]] = True
        return failed[:, :requests]

    return outages


def one_block(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
    """Every run has exactly the share of failures, in one block at a random place."""
    length = round(share * requests)
    since_start = np.arange(requests) - rng.integers(requests - length + 1, size=(runs, 1))
    return (since_start >= 0) & (since_start < length)


def scattering(scatter: float) -> Model:
    """Independent failures whose rate varies between runs by a log-normal factor with mean 1."""

    def scattered(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
        factors = np.exp(rng.normal(-(scatter**2) / 2, scatter, (runs, 1)))
        return rng.random((runs, requests)) < share * factors

    return scattered


Repairs = Callable[[np.random.Generator, int], Floats]  # (rng, outages) → durations with mean 1

REPAIRS: dict[str, Repairs] = {
    "exponential": lambda rng, outages: rng.exponential(1, outages),
    "constant": lambda rng, outages: np.ones(outages),
    "log-normal": lambda rng, outages: rng.lognormal(-0.5, 1, outages),
    "mixed: one in ten is eleven times as long": lambda rng, outages: (
        rng.exponential(0.5, outages) * np.where(rng.random(outages) < 0.1, 11, 1)
    ),
}


def repaired(repairs: Repairs, length: int) -> Model:
    """Continuous-time outages with a mean duration of `length` request intervals."""

    def outages(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
        many = round(2 * requests * share / length) + 20
        up = rng.exponential(length * (1 - share) / share, (runs, many))
        down = length * repairs(rng, runs * many).reshape(runs, many)
        changes = np.stack((up, down), axis=2).reshape(runs, -1).cumsum(axis=1)
        times = np.arange(requests) + rng.random((runs, 1))
        return np.array([np.searchsorted(*row) % 2 == 1 for row in zip(changes, times, strict=True)])

    return outages


gilbert_elliott = bursts_of(50, failing=0.5)
scattered_outages = outages_of(10, failing=5)


def waves(rng: np.random.Generator, series: int, length: int, memory: float) -> Floats:
    """Draw standard normal AR(1) series with coefficient `memory`, one per row."""
    from scipy.signal import lfilter  # noqa: PLC0415

    noise = rng.standard_normal((series, length + _SETTLING))
    found: Floats = lfilter([1], [1, -memory], noise)[:, _SETTLING:] * np.sqrt(1 - memory**2)
    return found


def late(memory: float) -> Model:
    """Autocorrelated latencies, of which the fraction `share` exceeds a limit; models `p99<500ms`."""

    def exceeding(rng: np.random.Generator, runs: int, requests: int, share: float) -> Rows:
        from scipy.stats import norm  # noqa: PLC0415

        return np.asarray(waves(rng, runs, requests, memory) > norm.isf(share))

    return exceeding


def system(
    rng: np.random.Generator,
    requests: int,
    memory: float,
    slower: float = 1.0,
    *,
    share: float = 0.005,
    fails: Model = independent,
) -> Measures:
    """Simulate a run with autocorrelated log-normal hop latencies, all multiplied by `slower`."""
    served = ~fails(rng, 1, requests, share)[0]
    hops = slower * np.exp(np.array(_MEDIANS)[:, None] + _SPREAD * waves(rng, len(HOPS), requests, memory))
    hops[:, ~served] = np.nan
    stages = {GET: hops[0] + 900, **dict(zip(HOPS, hops, strict=True)), END_TO_END: hops.sum(axis=0)}
    times = np.arange(requests, dtype=np.int64) * 5_000
    available = served & (rng.random(requests) < 0.9)
    return Measures(times, times, times, served, served, served, available, stages)


@dataclass(frozen=True, slots=True, eq=False)
class Durations:
    """One run with durations, in the order of the intended times (microseconds from its start)."""

    intended: Times
    ended: Times
    served: Flags

    def looks(self) -> Times:
        """Return the times at which the load's collector polls for finished requests."""
        return np.arange(1, int(self.ended.max() / 1e6 / TICK) + 2) * round(TICK * 1e6)

    def ended_before(self, moment: int) -> int:
        """Return the time before which all started requests have finished at `moment`, as the generator does."""
        under_way = (self.intended <= moment) & (self.ended > moment)
        return min(moment, int(self.intended[under_way].min(initial=moment)))

    def until(self, moment: int) -> Durations:
        """Return the run as if stopped at `moment`; requests already started still finish."""
        made = self.intended <= moment
        return Durations(self.intended[made], self.ended[made], self.served[made])


def with_durations(model: ClosedModel, failed: Flags, *, success: int = 20_000, timeout: int = 10_000_000) -> Durations:
    """Simulate a closed-loop load in which a success takes `success` µs and a failure hangs for `timeout` µs."""
    pauses = [model.pauses(user) for user in range(model.threads)]
    waiting = [(0, user) for user in range(model.threads)]
    left = [model.requests] * model.threads
    intended = np.empty(failed.size, np.int64)
    ended = np.empty(failed.size, np.int64)
    for number, hangs in enumerate(failed.tolist()):
        now, user = heapq.heappop(waiting)
        intended[number] = now
        ended[number] = now + (timeout if hangs else success)
        left[user] -= 1
        if left[user]:
            heapq.heappush(waiting, (int(ended[number]) + next(pauses[user]), user))
    return Durations(intended, ended, ~failed)
