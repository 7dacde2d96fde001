"""The availability by time: outages, and what they prove about the share of time in which a service is up.

An outage lasts from the intended time of the first request that is not served to that of the next one that is. Pure;
called by the summary.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from experimento.judgement.measures import held
from experimento.judgement.models import OutageEntry, TimeAvailability
from experimento.runs.records import Outcome, Record
from experimento.stats.intervals import ALPHA, Flags, Floats, Interval
from experimento.stats.time_claim import gaps_of
from experimento.stats.verdict import Verdict, compare_with_target

REPAIRS = 5  # of fewer no mean time is told
_LISTED = 100
_NEARLY = 0.999  # of the observed time: the rest is the rounding of a constant pace
_SIZES = 1_000  # lengths that are tried for the longest outages that a verdict holds against


@dataclass(frozen=True, slots=True, eq=False)
class Outages:
    """All outages of a run in the order of time; times in microseconds."""

    observed: float  # from the first intended request to the last
    repairs: int  # outages that ended
    begins: Floats
    lasted: Floats
    requests: NDArray[np.int64]  # two columns: the places of its first request and of the next one that was served
    gaps: Floats | None = None  # from each request to the next

    def covered(self, size: float) -> float:
        """Return the time in which an outage of this length would have met a request."""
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
    """Find the outages among requests in the order of their intended times (microseconds)."""
    until = np.concatenate(([0.0], np.cumsum(held(intended))))
    requests = np.flatnonzero(np.diff(np.concatenate(([True], served, [True])))).reshape(-1, 2)
    begins, ends = until[requests].T
    return Outages(
        observed=float(until[-1]),
        repairs=int((requests[:, 1] < len(served)).sum()),
        begins=intended[:1] + begins,
        lasted=ends - begins,
        requests=requests,
        gaps=gaps_of(intended),
    )


def list_outages(outages: Outages, records: Sequence[Record], stood: NDArray[np.int64]) -> list[OutageEntry]:
    """Return the longest outages in the order of time, each with how its requests ended.

    `records` are those that count in the order of the intended times, and `stood` for how long the clock of the
    outages had stood at each. Some may have been accepted and not answered in time.
    """
    found: list[OutageEntry] = []
    for place in sorted(np.argsort(-outages.lasted, kind="stable")[:_LISTED]):
        first, after = outages.requests[place]
        counts = Counter(record.outcome for record in records[first:after])
        begin = round(outages.begins[place]) + int(stood[first])
        end = begin + round(outages.lasted[place])
        found.append(
            {
                "from": begin,
                "to": end,
                "requests": counts.total(),
                "refused": counts[Outcome.REFUSED],
                "failed": counts[Outcome.FAILED],
                "unknown": counts[Outcome.UNKNOWN],
            }
        )
    return found


def judge_time(outages: Outages, worth: float, target: float | None) -> TimeAvailability:
    """Say what open arrivals prove about the time: availability and verdict, MTBF and MTTR (microseconds).

    Outages begin at any time, so their number is Poisson's; and if none is longer than D, what was down is down / D of
    them at least. D is the longest that was seen, or the time of one independent request if that is longer: the run is
    `worth` so many.
    """
    size = max(outages.observed / worth, outages.longest)
    up, count = outages.observed - outages.down, len(outages.lasted)
    interval = availability(outages, size)
    verdict = None if target is None else compare_with_target(interval, target)
    few, many = expected(count)
    return {
        "low": interval.low,
        "high": interval.high,
        "target": target,
        "verdict": verdict,
        "holds": tolerated(outages, size, target) if target is not None and verdict is Verdict.MET else None,
        "mtbf": up / count if count else None,
        "mtbf_low": up / many,
        "mtbf_high": up / few if count else None,
        "mttr": outages.down / outages.repairs if outages.repairs >= REPAIRS else None,
    }


def availability(outages: Outages, size: float) -> Interval:
    """Return the exact bounds of the share of time in which a service is up whose outages last `size` at the most."""
    few, many = expected(outages.down / size)
    return Interval(max(0.0, 1 - many * (size / outages.covered(size))), 1 - few * (size / outages.observed))


def tolerated(outages: Outages, size: float, target: float) -> float:
    """Return the length of the longest outages against which the target is still met, `size` or more."""
    from scipy.special import gammaincc  # noqa: PLC0415

    allowed = (1 - target) * outages.observed
    sizes = np.geomspace(size, max(size, allowed), _SIZES)

    def fails(size: float) -> bool:
        return bool(gammaincc(outages.down / size + 1, (1 - target) * outages.covered(size) / size) > ALPHA)

    return float(sizes[max(0, bisect_left(sizes.tolist(), True, key=fails) - 1)])


def expected(count: float) -> tuple[float, float]:
    """Return the exact bounds of what is expected where so many events were seen (Poisson; Garwood 1936)."""
    from scipy.special import gammainccinv, gammaincinv  # noqa: PLC0415

    return float(gammaincinv(count, ALPHA)) if count else 0.0, float(gammainccinv(count + 1, ALPHA))
