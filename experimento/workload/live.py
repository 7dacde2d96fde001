"""Live statistics of a running load: request count, accepted share, rate and p99 latency."""

from collections import deque
from collections.abc import Iterable

from comun.i18n.figures import count, percent, round_share
from comun.i18n.language import _
from experimento.runs.latency import pick_percentile
from experimento.runs.records import Record, RequestOutcome
from experimento.stats.formatting import format_duration

_RECENT = 2_000  # latencies that the live p99 is taken from
_WINDOW = 3_000_000  # microseconds that the live rate is taken over


class LiveStats:
    def __init__(self, started: int) -> None:
        """Start counting at `started` (microseconds)."""
        self.made = 0
        self.accepted = 0
        self._latencies: deque[int] = deque(maxlen=_RECENT)
        self._samples = deque([(started, 0)])  # (time, cumulative requests) over the last _WINDOW

    def add(self, records: Iterable[Record], now: int) -> None:
        """Count the records that came in up to `now` (microseconds)."""
        for record in records:
            self.made += 1
            self.accepted += record.outcome is RequestOutcome.ACCEPTED
            if (latency := record.latency) is not None:
                self._latencies.append(latency)
        self._samples.append((now, self.made))
        while len(self._samples) > 2 and self._samples[1][0] < now - _WINDOW:
            self._samples.popleft()

    @property
    def availability(self) -> float | None:
        """The share of requests accepted so far, or None before the first."""
        return self.accepted / self.made if self.made else None

    @property
    def rate(self) -> float:
        before, count_before = self._samples[0]
        after, count_after = self._samples[-1]
        return (count_after - count_before) * 1e6 / (after - before) if after > before else 0.0

    @property
    def p99(self) -> int | None:
        """The p99 latency of recent requests in microseconds, or None before the first."""
        return pick_percentile(sorted(self._latencies), 990) if self._latencies else None

    def text(self) -> str:
        if self.availability is None or self.p99 is None:
            return _("esperando respuestas")
        return _(
            "{share} aceptadas · {rate}/s · p99 {p99}",
            share=percent(round_share(self.accepted, self.made)),
            rate=count(self.rate),
            p99=format_duration(self.p99),
        )
