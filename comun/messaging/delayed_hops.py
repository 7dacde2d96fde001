"""Hops of checks under way: told to the log a moment later, unless the check's end has told of them by then."""

from collections import deque
from collections.abc import Callable, Sequence

from comun.messages import Check, Hop
from comun.store.retry import Loop, insist, rest

HELD = 0.1  # seconds that a hop waits for the check's end; twice as long at the most


class UnderWay:
    """What is held here as a process ends comes with the check's next hop: each tells of those before it."""

    def __init__(
        self,
        tell: Callable[[Sequence[Check], Hop], object],
        in_flight: Callable[[Sequence[str]], Sequence[str]],
        wait: Callable[[float], object] = rest,
    ) -> None:
        """`in_flight` returns which of some ids have not ended; it may raise StoreUnavailable."""
        self._tell, self._in_flight, self._wait = tell, in_flight, wait
        self._held: deque[tuple[Sequence[Check], Hop]] = deque()
        self._loop = Loop("hops", self._turn, lambda: 0.0 if self._held else None)

    def made(self, checks: Sequence[Check], hop: Hop) -> None:
        """Hold that these checks have made a hop; never waits."""
        self._held.append((checks, hop))
        self._loop.wake()

    def _turn(self) -> None:
        by_hop: dict[Hop, list[Check]] = {}
        for _ in range(len(self._held)):  # who comes meanwhile has the next turn
            checks, hop = self._held.popleft()
            by_hop.setdefault(hop, []).extend(checks)
        self._wait(HELD)
        ids = [check.id for checks in by_hop.values() for check in checks]
        open_ = set(insist(lambda: self._in_flight(ids)))
        for hop, checks in by_hop.items():
            if slow := [check for check in checks if check.id in open_]:
                self._tell(slow, hop)
