"""Arrival schedules for the open load model: constant rate or Poisson process, with steps and ramps."""

import random
from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from functools import partial
from math import sqrt
from typing import NamedTuple

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import quantities
from experimento.limits import FASTEST

LONGEST = 86_400  # maximum seconds of a single-rate load
MOST_PER_USER = 10**6  # maximum requests of each user of a closed load
LONGEST_PART = 365 * LONGEST

Window = tuple[float, float]  # start and end, in seconds from the first request of a load


class Arrivals(StrEnum):
    """How the requests of an open load are spread over time."""

    CONSTANT = "constant"  # one every 1 / rate seconds
    POISSON = "poisson"  # independent users: exponential gaps with the same mean


class LoadSegment(NamedTuple):
    """A segment of a load whose rate changes linearly from `first` to `last` requests per second."""

    seconds: float
    first: float
    last: float

    @property
    def requests(self) -> float:
        return self.seconds * (self.first + self.last) / 2


def parse_shape(text: str) -> tuple[LoadSegment, ...]:
    """Parse a load shape such as `10/s..200/s 30s, 200/s 1min`. Raises ConfigurationError."""
    try:
        parts = quantities.listed(text, _parse_segment)
    except quantities.AmbiguousQuantity as exc:
        raise ConfigurationError(_("perfil «{shape}»: {why}", shape=text, why=exc)) from None
    except quantities.QuantityError:
        message = _("perfil «{shape}»: se espera un ritmo y lo que dura, como «50/s 30s»", shape=text)
        raise ConfigurationError(message) from None
    if any(max(part.first, part.last) > FASTEST or part.seconds > LONGEST_PART for part in parts):
        message = _("perfil «{shape}»: un tramo llega a {rate}/s y a un año como máximo", shape=text, rate=FASTEST)
        raise ConfigurationError(message)
    if not sum(part.requests for part in parts) >= 1:
        raise ConfigurationError(_("perfil «{shape}»: no llega a una petición", shape=text))
    return tuple(parts)


def _parse_segment(text: str) -> LoadSegment:
    """Parse one step or ramp and its duration. Raises QuantityError."""
    rates, seconds = quantities.pair(
        " ".join(text.split()), " ", _parse_rates, partial(quantities.duration, high=LONGEST)
    )
    if not seconds:
        raise quantities.QuantityError(_("un tiempo, como 500ms, 30s o 2min"))
    return LoadSegment(seconds, *rates)


def _parse_rates(text: str) -> tuple[float, float]:
    """Parse a single rate or the two ends of a ramp."""
    return quantities.rate_range(text) if ".." in text else (quantities.rate(text), quantities.rate(text))


def count_arrivals(arrivals: Arrivals, parts: Sequence[LoadSegment], rng: random.Random) -> int:
    """Return how many starts `iter_offsets` yields. An hour at 1,000/s has too many to work out just for that."""
    numbers = _make_unit_arrivals(arrivals, parts, rng)
    return len(numbers) if isinstance(numbers, range) else sum(1 for _number in numbers)


def iter_offsets(arrivals: Arrivals, parts: Sequence[LoadSegment], rng: random.Random) -> Iterator[int]:
    """Yield each request's scheduled start, in increasing microseconds from the start of the load.

    The expected number of requests is the integral of the rate. Constant arrivals yield exactly that number, rounded;
    for Poisson arrivals it is the mean.
    """
    # Map the arrivals at unit rate to times by inverting the cumulative rate.
    before = 0.0  # requests of the finished segments
    started = 0.0  # their microseconds
    remaining = iter(parts)
    part = next(remaining)
    for number in _make_unit_arrivals(arrivals, parts, rng):
        while number - before >= part.requests and (following := next(remaining, None)) is not None:
            before += part.requests
            started += part.seconds * 1e6
            part = following
        yield round(started + _solve_arrival_time(part, number - before))


def _make_unit_arrivals(arrivals: Arrivals, parts: Sequence[LoadSegment], rng: random.Random) -> Iterable[float]:
    """Return the arrivals of a load at unit rate: 0, 1, 2, … or with exponential gaps."""
    total = sum(part.requests for part in parts)
    return range(round(total)) if arrivals is Arrivals.CONSTANT else _iter_poisson_arrivals(total, rng)


def _iter_poisson_arrivals(total: float, rng: random.Random) -> Iterator[float]:
    at = 0.0
    while (at := at + rng.expovariate(1)) < total:
        yield at


def _solve_arrival_time(part: LoadSegment, requests: float) -> float:
    """Return the microseconds into a segment at which `requests` arrivals are due, by solving a quadratic."""
    slope = (part.last - part.first) / part.seconds
    root = sqrt(max(0.0, part.first**2 + 2 * slope * requests))
    return 2 * requests * 1e6 / (part.first + root) if requests else 0.0
