"""The declared outage: the longest one that a verdict must allow for, such as `20` (requests) or `5s`."""

from collections.abc import Mapping
from dataclasses import dataclass
from math import ceil
from typing import TYPE_CHECKING, Any

from comun.errors import ConfigurationError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.inputs import quantities

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

_MAX_REQUESTS = 1_000_000
_SHORTEST = 0.001  # seconds
_LONGEST = 86_400  # seconds; no load lasts longer than a day


@dataclass(frozen=True, slots=True)
class DeclaredOutage:
    """An outage size, given either as consecutive requests or as a duration."""

    text: str  # the user's spelling, stored in `run.json`
    requests: int | None = None
    seconds: float | None = None


def parse_outage(text: str, *, strict: bool = True) -> DeclaredOutage:
    """Parse a number of requests, or a duration with its unit. Raises ConfigurationError.

    Use `strict=False` for stored text, where `1.500s` is read as a decimal.
    """
    text = text.strip()
    try:
        if quantities.has_unit(text):
            seconds = quantities.or_none(quantities.duration, text, high=_LONGEST, strict=strict)
            if seconds and _SHORTEST <= seconds <= _LONGEST:
                return DeclaredOutage(text, seconds=seconds)
        elif (requests := quantities.or_none(quantities.count, text)) and 1 <= requests <= _MAX_REQUESTS:
            return DeclaredOutage(text, requests=requests)
    except quantities.AmbiguousQuantity as exc:
        raise ConfigurationError(_("corte: {why}", why=exc)) from None
    raise ConfigurationError(
        _(
            "corte «{outage}»: se espera un número de peticiones de 1 a {most}, como 20, o un tiempo de 1ms a 24h, "
            "como 5s",
            outage=text,
            most=count(_MAX_REQUESTS),
        )
    )


def read_declared_outage(plan: Mapping[str, Any]) -> DeclaredOutage | None:
    """Return the outage declared in a run's `run.json`, or None. Raises ConfigurationError."""
    text = plan.get("outage")
    return None if text is None else parse_outage(text, strict=False)


def count_affected_requests(outage: DeclaredOutage | None, intended: NDArray[np.int64]) -> int:
    """Return the maximum number of requests that the outage can hit in a run; 1 if none is declared.

    `intended` holds the sorted intended send times, in microseconds. For a duration, this is the request count of the
    busiest window of that length. A window longer than the run is extrapolated from the run's mean rate.
    """
    if outage is None or not len(intended):
        return 1
    if outage.seconds is None:
        return outage.requests or 1
    from numpy import arange  # noqa: PLC0415 `--outage` is parsed without numpy

    ends = intended.searchsorted(intended + round(outage.seconds * 1e6))
    busiest = int((ends - arange(len(intended))).max())
    span = int(intended[-1] - intended[0])
    if busiest < len(intended) or not span:
        return busiest
    return max(busiest, ceil(outage.seconds * 1e6 * (len(intended) - 1) / span))
