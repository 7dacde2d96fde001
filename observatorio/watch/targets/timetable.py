"""The times at which named targets are checked. Times are seconds of any monotonic clock."""

import heapq
import math
from collections.abc import Iterable, Sequence

from comun.config.targets import Target

RATE = 20  # checks per second at which a spread starts its targets, unless their interval demands more
PAUSE = 2.0  # seconds of lateness beyond which a target is spread again instead of checked at once
MAX_IN_FLIGHT = 10  # scheduled checks of one target


class Timetable:
    """Each target is due once per interval, at its own phase. Missed checks are not made up for."""

    def __init__(self, targets: Iterable[Target], now: float) -> None:
        self._heap: list[tuple[float, str, Target]] = []  # keys are unique, so targets are never compared
        self._spread(list(targets), now)

    @property
    def next(self) -> float:
        """The time at which the next target is due."""
        return self._heap[0][0] if self._heap else math.inf

    def take(self, now: float) -> list[Target]:
        """Return the targets that are due, each once, and move them to their next time."""
        due = []
        paused = []
        while self.next <= now:
            time, key, target = heapq.heappop(self._heap)
            if now - time > PAUSE:
                paused.append(target)
                continue
            due.append(target)
            next_time = time + ((now - time) // target.interval + 1) * target.interval
            heapq.heappush(self._heap, (max(next_time, math.nextafter(now, math.inf)), key, target))
        self._spread(paused, now)
        return due

    def update(self, targets: Iterable[Target], now: float) -> None:
        """Take a new version of the targets. Unchanged ones keep their times, and the others are checked soon."""
        changed = {target.key: target for target in targets}
        self._heap = [(time, key, changed.pop(key)) for time, key, old in self._heap if changed.get(key) == old]
        heapq.heapify(self._heap)
        self._spread(list(changed.values()), now)

    def _spread(self, targets: Sequence[Target], now: float) -> None:
        """Space the targets' next checks evenly, within one interval, so that they cause no burst.

        The order is that of the keys, which separates the neighbours in a file: they tend to share a host.
        """
        for number, target in enumerate(sorted(targets, key=lambda target: target.key)):
            window = min(target.interval, len(targets) / RATE)
            heapq.heappush(self._heap, (now + window * number / len(targets), target.key, target))


def compute_in_flight_limit(target: Target) -> int:
    """Return how many scheduled checks of a target may be unanswered at once.

    It is enough for a hanging target to keep its interval. Otherwise an outage would get fewer checks than an equally
    long healthy period, and availability would look higher than it is.
    """
    return min(MAX_IN_FLIGHT, math.ceil(target.timeout / target.interval) + 1)
