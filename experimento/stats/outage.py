"""The longest outage that a verdict has to hold against, as a person declares it: `20` requests or `5s`. Pure."""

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
    """So many requests in a row, or so much time in which any request may fail: one of the two."""

    text: str  # as it was written, and as `run.json` keeps it
    requests: int | None = None
    seconds: float | None = None


def parse(text: str, *, strict: bool = True) -> Outage:
    """Read an outage: a whole number of requests, or a time with its unit. Raises ConfigurationError.

    `strict=False` is for stored text, in which `1.500s` is a decimal.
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
    """Return the outage that a run's `run.json` declares, if it does. Raises ConfigurationError."""
    text = plan.get("outage")
    return None if text is None else parse(text, strict=False)


def requests_of(outage: Outage | None, intended: NDArray[np.int64]) -> int:
    """Return how many requests of a run such an outage can hit at the most; 1 if none is declared.

    `intended`: microseconds, in order. For a time, the most requests in any window of that length; of one that
    is longer than the run, as many as come at the run's own pace.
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
