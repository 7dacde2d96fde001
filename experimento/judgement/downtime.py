"""Time-based availability: find outages and bound the share of time that a service is up.

An outage lasts from the intended time of the first unserved request to that of the next served one.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from comun.stats.intervals import ALPHA, Interval
from experimento.judgement.measures import compute_time_weights
from experimento.judgement.models import OutageEntry, TimeAvailability
from experimento.runs.records import Record, RequestOutcome
from experimento.stats.intervals import Flags, Floats
from experimento.stats.time_claim import compute_gaps
from experimento.stats.verdict import Verdict, compare_with_target, is_plain_failure, is_wide_miss

REPAIRS = 5  # minimum number of recoveries for a mean outage
_LISTED = 100
_NEARLY = 0.999  # coverage above this share counts as full; the rest is rounding of a constant pace
_SIZES = 1_000  # candidate outage lengths that `find_tolerated_duration` searches


@dataclass(frozen=True, slots=True, eq=False)
class Outages:
    """All outages of a run in time order. Times are microseconds."""

    observed: float  # from the first intended request to the last
    repairs: int  # outages that ended
    begins: Floats
    lasted: Floats
    requests: NDArray[np.int64]  # per outage: the indices of its first request and of the next served one
    gaps: Floats | None = None  # from each request to the next

    def covered(self, size: float) -> float:
        """Return the time during which an outage of length `size` would have hit a request."""
        if self.gaps is None:
            return self.observed
        covered = float(np.minimum(self.gaps, size).sum())
        return self.observed if covered > _NEARLY * self.observed else covered

    @property
    def down(self) -> float:
        return float(self.lasted.sum())

    @property
    def longest(self) -> float:
        return float(self.lasted.max(initial=0))


def find_outages(intended: NDArray[np.int64], served: Flags) -> Outages:
    """Find the outages among requests sorted by intended time (microseconds)."""
    until = np.concatenate(([0.0], np.cumsum(compute_time_weights(intended))))
    requests = np.flatnonzero(np.diff(np.concatenate(([True], served, [True])))).reshape(-1, 2)
    begins, ends = until[requests].T
    return Outages(
        observed=float(until[-1]),
        repairs=int((requests[:, 1] < len(served)).sum()),
        begins=intended[:1] + begins,
        lasted=ends - begins,
        requests=requests,
        gaps=compute_gaps(intended),
    )


def list_outages(outages: Outages, records: Sequence[Record], stood: NDArray[np.int64]) -> list[OutageEntry]:
    """Return the longest outages in time order, each with its requests counted by outcome.

    `records` are the counted requests by intended time, and `stood` is the maintenance time before each one. The total
    also includes requests that were accepted but not answered in time.
    """
    entries: list[OutageEntry] = []
    for index in sorted(np.argsort(-outages.lasted, kind="stable")[:_LISTED]):
        first, after = outages.requests[index]
        counts = Counter(record.outcome for record in records[first:after])
        begin = round(outages.begins[index]) + int(stood[first])
        end = begin + round(outages.lasted[index])
        entries.append(
            {
                "from": begin,
                "to": end,
                "requests": counts.total(),
                "refused": counts[RequestOutcome.REFUSED],
                "failed": counts[RequestOutcome.FAILED],
                "unknown": counts[RequestOutcome.UNKNOWN],
            }
        )
    return entries


def judge_time(outages: Outages, worth: float, target: float | None, progress: float = 1.0) -> TimeAvailability:
    """Estimate time-based availability and the mean uptime and outage (microseconds) from open arrivals, and judge.

    Outages may begin at any time, so their count is Poisson. If none is longer than D, the downtime amounts to at least
    down / D outages. D is the longest outage seen or, if longer, the time per independent request; `worth` is the
    effective sample size. A plain failure or a wide miss is NOT_MET whatever the bounds; `progress` is that of
    `is_plain_failure`.
    """
    size = max(outages.observed / worth, outages.longest)
    up = outages.observed - outages.down
    count = len(outages.lasted)
    interval = bound_availability(outages, size)
    verdict = None if target is None else compare_with_target(interval, target)
    down_share = outages.down / outages.observed
    requests = round(worth) if outages.gaps is None else len(outages.gaps)
    is_plain = target is not None and is_plain_failure(down_share, target, progress)
    is_wide = target is not None and not is_plain and is_wide_miss(down_share, requests, target, progress)
    low_count, high_count = bound_poisson_mean(count)
    availability: TimeAvailability = {
        "low": interval.low,
        "high": interval.high,
        "target": target,
        "verdict": Verdict.NOT_MET if is_plain or is_wide else verdict,
        "holds": find_tolerated_duration(outages, size, target)
        if target is not None and verdict is Verdict.MET
        else None,
        "mtbf": up / count if count else None,
        "mtbf_low": up / high_count,
        "mtbf_high": up / low_count if count else None,
        "mttr": outages.down / outages.repairs if outages.repairs >= REPAIRS else None,
    }
    if is_wide:
        availability["wide"] = True
    return availability


def bound_availability(outages: Outages, size: float) -> Interval:
    """Return exact confidence bounds for the share of uptime, if no outage is longer than `size`."""
    low_count, high_count = bound_poisson_mean(outages.down / size)
    return Interval(
        max(0.0, 1 - high_count * (size / outages.covered(size))), 1 - low_count * (size / outages.observed)
    )


def find_tolerated_duration(outages: Outages, size: float, target: float) -> float:
    """Return the longest outage length, at least `size`, against which the target is still met."""
    from scipy.special import gammaincc  # noqa: PLC0415

    allowed = (1 - target) * outages.observed
    sizes = np.geomspace(size, max(size, allowed), _SIZES)

    def misses_target(size: float) -> bool:
        return bool(gammaincc(outages.down / size + 1, (1 - target) * outages.covered(size) / size) > ALPHA)

    return float(sizes[max(0, bisect_left(sizes.tolist(), True, key=misses_target) - 1)])


def bound_poisson_mean(count: float) -> tuple[float, float]:
    """Return exact confidence bounds for a Poisson mean, given the observed count (Garwood 1936)."""
    from scipy.special import gammainccinv, gammaincinv  # noqa: PLC0415

    return float(gammaincinv(count, ALPHA)) if count else 0.0, float(gammainccinv(count + 1, ALPHA))
