"""Availability (pure): from counters to shares with intervals, and to a verdict on the requirement."""

from collections.abc import Iterator, Mapping, Sequence
from math import ceil
from typing import Any, NamedTuple

from comun.messages import DEADLINE
from comun.stats.intervals import ALPHA, exact
from comun.stats.sequential import Evidence
from monitor.observability.time_buckets import Chunk, Count, Span, cover, series, total

WINDOWS = {"1m": 60, "5m": 300, "1h": 3_600, "24h": 86_400}
DECIDING = ("5m", "1h", "24h")  # the windows that a requirement may be judged over, the shortest first
_LOOKS = 86_400  # the windows that pass before somebody who watches for a day: a new one begins each second


class Share(NamedTuple):
    """So many good ones among all, with its interval; nothing is known of a share of nothing."""

    good: int
    total: int

    @property
    def ratio(self) -> float | None:
        return self.good / self.total if self.total else None

    @property
    def interval(self) -> tuple[float, float] | None:
        """The exact interval, each bound wrong with a chance of 2.5 %, for who looks once."""
        return exact(self.good, self.total) if self.total else None

    def as_json(self) -> dict[str, float | int | None]:
        low, high = self.interval or (None, None)
        return {"good": self.good, "total": self.total, "ratio": self.ratio, "low": low, "high": high}


class Window(NamedTuple):
    """The buckets of a stretch of time: those of requests that have passed their deadline, and the later ones."""

    settled: list[Span]
    fresh: list[Span]

    @property
    def spans(self) -> list[Span]:
        return [*self.settled, *self.fresh]


class Measured(NamedTuple):
    """What the buckets of a window say."""

    service: Share
    reported: Share
    unknown_seconds: int
    counters: list[int]

    def as_json(self) -> dict[str, Any]:
        return {
            "service": self.service.as_json(),
            "reported": self.reported.as_json(),
            "unknown_seconds": self.unknown_seconds,
        }


def window(start: int, end: int, now: int, deadline: float = DEADLINE) -> Window:
    """Return the buckets of [start, end), epoch seconds; `deadline` is seconds from a request to its end.

    A second is settled when the last request in it has passed its deadline: what counts as bad stays bad.
    """
    cut = min(end, max(start, now - ceil(deadline)))
    return Window(cover(start, cut, now), cover(cut, end, now))


def measure(window: Window, chunks: Mapping[Chunk, Sequence[int]], watched_since: int | None) -> Measured:
    """Add up a window; from `watched_since` on, a settled second in which nobody watched is unknown."""
    settled, fresh = total(window.settled, chunks), total(window.fresh, chunks)
    counters = [one + other for one, other in zip(settled, fresh, strict=True)]
    unknown = 0
    if watched_since is not None and window.settled:
        start = min(span.first * span.level.seconds for span in window.settled)
        end = max(span.last * span.level.seconds for span in window.settled)
        unknown = max(0, end - max(start, watched_since) - settled[Count.WATCHED])
    return Measured(service(settled, fresh), reported(counters), unknown, counters)


def service(settled: Sequence[int], fresh: Sequence[int]) -> Share:
    """Return the share of requests that were accepted and answered.

    `settled` are the counters of requests that have passed their deadline: there an accepted check without an
    answer is a bad one, and one whose answer was late stays bad. `fresh` are the later ones: there it is still on its
    way and does not count yet.
    """
    answered = Count.AVAILABLE, Count.UNAVAILABLE
    good = sum(counters[each] for counters in (settled, fresh) for each in answered)
    good -= settled[Count.LATE] + fresh[Count.LATE]
    ended = [sum(counters[: Count.UNANSWERED + 1]) for counters in (settled, fresh)]
    refused = settled[Count.REFUSED] + fresh[Count.REFUSED]
    # An API process that was killed may not have counted all that it accepted: what ended was accepted.
    return Share(good, max(ended[0], settled[Count.ACCEPTED]) + ended[1] + refused)


def reported(counters: Sequence[int]) -> Share:
    good = counters[Count.AVAILABLE]
    return Share(good, good + counters[Count.UNAVAILABLE])


class Sample(NamedTuple):
    """What a verdict rests on: the requests of a window that have passed their deadline, and its busiest second."""

    share: Share
    busiest: int  # requests; where the buckets are minutes or hours, of an average second of the busiest one


def sample(window: Window, chunks: Mapping[Chunk, Sequence[int]]) -> Sample:
    """Return what the settled buckets of a window say; a fresh one knows its successes before its failures."""
    nothing = [0] * len(Count)
    return Sample(
        service(total(window.settled, chunks), nothing),
        max((ceil(_most(span, chunks) / span.level.seconds) for span in window.settled), default=0),
    )


def _most(span: Span, chunks: Mapping[Chunk, Sequence[int]]) -> int:
    wanted = (Count.UNAVAILABLE, Count.AVAILABLE, Count.UNANSWERED, Count.ACCEPTED, Count.REFUSED)
    counted = (series(span, chunks, counter) for counter in wanted)
    buckets: Iterator[tuple[int, ...]] = zip(*counted, strict=True)
    return max(max(sum(ended), accepted) + refused for *ended, accepted, refused in buckets)


def verdict(sample: Sample, target: float) -> str:
    """Judge a window against the availability required (0 to 1), for somebody who watches all day.

    An outage may hit as many requests as the busiest second has. In which order they failed is not asked: whatever
    it was, the bets gain at least what they would if all failures had come in outages as large as that.
    """
    (good, requests), busiest = sample
    if not requests:
        return "inconclusive"
    evidence = Evidence(1 - target, busiest, ALPHA / _LOOKS)
    evidence.add(busiest, (requests - good) / busiest)
    if evidence.is_met(requests):
        return "met"
    return "not_met" if evidence.is_not_met(requests) else "inconclusive"


def least(target: float) -> int:
    """Return how many seconds in a row without a failure show that the target is met."""
    return Evidence(1 - target, alpha=ALPHA / _LOOKS).met_from()


def deciding(samples: Mapping[str, Sample], target: float) -> str:
    """Choose the window to judge over: the shortest that would meet the target if nothing in it had failed.

    Only how many requests there are decides, never how they ended, so choosing biases no verdict. Five minutes can
    never prove 99 % (28 are needed) and an hour never 99.9 % (five hours are).
    """
    for name in DECIDING:
        (_good, requests), busiest = samples[name]
        if verdict(Sample(Share(requests, requests), busiest), target) == "met":
            return name
    return DECIDING[-1]
