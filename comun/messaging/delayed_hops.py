"""Report intermediate hops to the log manager after a short delay, skipping checks that have ended by then."""

from collections import deque
from collections.abc import Callable, Sequence

from comun.checks import Check
from comun.messages import Hop
from comun.store.retry import Loop, retry_with_backoff, sleep_safely

DELAY = 0.1  # seconds of delay; a hop can wait up to twice this


class DelayedHops:
    """Buffer of hops to report. Losing it at exit is harmless: a check's next report includes its earlier hops."""

    def __init__(
        self,
        tell: Callable[[Sequence[Check], Hop], object],
        in_flight: Callable[[Sequence[str]], Sequence[str]],
        wait: Callable[[float], object] = sleep_safely,
    ) -> None:
        """`tell` reports a hop. `in_flight` returns the ids that have not ended; it may raise StoreUnavailable."""
        self._report = tell
        self._in_flight = in_flight
        self._wait = wait
        self._buffer: deque[tuple[Sequence[Check], Hop]] = deque()
        self._loop = Loop("hops", self._report_unfinished, lambda: 0.0 if self._buffer else None)

    def made(self, checks: Sequence[Check], hop: Hop) -> None:
        """Buffer a completed hop of these checks. Never blocks."""
        self._buffer.append((checks, hop))
        self._loop.wake()

    def _report_unfinished(self) -> None:
        by_hop: dict[Hop, list[Check]] = {}
        for _ in range(len(self._buffer)):  # hops added meanwhile wait for the next iteration
            checks, hop = self._buffer.popleft()
            by_hop.setdefault(hop, []).extend(checks)
        self._wait(DELAY)
        ids = [check.id for checks in by_hop.values() for check in checks]
        unfinished = set(retry_with_backoff(lambda: self._in_flight(ids)))
        for hop, checks in by_hop.items():
            if slow := [check for check in checks if check.id in unfinished]:
                self._report(slow, hop)
