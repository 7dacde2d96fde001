"""Report intermediate hops to the log manager after a short delay, skipping checks that have ended by then."""

from collections import deque
from collections.abc import Callable, Sequence

from comun.messages import Check, Hop
from comun.store.retry import Loop, insist, rest

HELD = 0.1  # seconds of delay; a hop can wait up to twice this


class UnderWay:
    """Buffer of hops to report. Losing it at exit is harmless: a check's next report includes its earlier hops."""

    def __init__(
        self,
        tell: Callable[[Sequence[Check], Hop], object],
        in_flight: Callable[[Sequence[str]], Sequence[str]],
        wait: Callable[[float], object] = rest,
    ) -> None:
        """`tell` reports a hop. `in_flight` returns the ids that have not ended; it may raise StoreUnavailable."""
        self._tell, self._in_flight, self._wait = tell, in_flight, wait
        self._held: deque[tuple[Sequence[Check], Hop]] = deque()
        self._loop = Loop("hops", self._turn, lambda: 0.0 if self._held else None)

    def made(self, checks: Sequence[Check], hop: Hop) -> None:
        """Buffer a completed hop of these checks. Never blocks."""
        self._held.append((checks, hop))
        self._loop.wake()

    def _turn(self) -> None:
        by_hop: dict[Hop, list[Check]] = {}
        for _ in range(len(self._held)):  # hops added meanwhile wait for the next iteration
            checks, hop = self._held.popleft()
            by_hop.setdefault(hop, []).extend(checks)
        self._wait(HELD)
        ids = [check.id for checks in by_hop.values() for check in checks]
        unfinished = set(insist(lambda: self._in_flight(ids)))
        for hop, checks in by_hop.items():
            if slow := [check for check in checks if check.id in unfinished]:
                self._tell(slow, hop)
