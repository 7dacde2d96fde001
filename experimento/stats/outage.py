"""The declared outage: the longest one that a verdict must allow for, such as `20` (requests) or `5s`."""

from collections.abc import Mapping
from dataclasses import dataclass
from math import ceil
from typing import Any

import numpy as np
from numpy.typing import NDArray

from comun.errors import ConfigurationError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.inputs import quantities

_MOST = 1_000_000
_SHORTEST, _LONGEST = 0.001, 86_400  # seconds; no load lasts longer than a day


@dataclass(frozen=True, slots=True)
class Outage:
    """An outage size, given either as consecutive requests or as a duration."""

    text: str  # the user's spelling, stored in `run.json`
    requests: int | None = None
    seconds: float | None = None


def parse(text: str, *, strict: bool = True) -> Outage:
    """Parse a number of requests, or a duration with its unit. Raises ConfigurationError.

    Use `strict=False` for stored text, where `1.500s` is read as a decimal.
    """
    text = text.strip()
    try:
        if quantities.has_unit(text):
            seconds = quantities.or_none(quantities.duration, text, high=_LONGEST, strict=strict)
            if seconds and _SHORTEST <= seconds <= _LONGEST:
                return Outage(text, seconds=seconds)
        elif (requests := quantities.or_none(quantities.count, text)) and 1 <= requests <= _MOST:
            return Outage(text, requests=requests)
    except quantities.AmbiguousQuantity as exc:
        raise ConfigurationError(_("corte: {why}", why=exc)) from None
    raise ConfigurationError(
        _(
            "corte «{outage}»: se espera un número de peticiones de 1 a {most}, como 20, o un tiempo de 1ms a 24h, "
            "como 5s",
            outage=text,
            most=count(_MOST),
        )
    )


def declared(plan: Mapping[str, Any]) -> Outage | None:
    """Return the outage declared in a run's `run.json`, or None. Raises ConfigurationError."""
    text = plan.get("outage")
    return None if text is None else parse(text, strict=False)


def requests_of(outage: Outage | None, intended: NDArray[np.int64]) -> int:
    """Return the maximum number of requests that the outage can hit in a run; 1 if none is declared.

    `intended` holds the sorted intended send times, in microseconds. For a duration, this is the request count of the
    busiest window of that length. A window longer than the run is extrapolated from the run's mean rate.
    """
    if outage is None or not len(intended):
        return 1
    if outage.seconds is None:
        return outage.requests or 1
    ends = np.searchsorted(intended, intended + round(outage.seconds * 1e6))
    most, span = int((ends - np.arange(len(intended))).max()), int(intended[-1] - intended[0])
    if most < len(intended) or not span:
        return most
    return max(most, ceil(outage.seconds * 1e6 * (len(intended) - 1) / span))
