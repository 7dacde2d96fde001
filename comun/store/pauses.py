"""Notice that this process was paused, as by SIGSTOP or Ctrl-Z, and record it on the timeline."""

import threading
import time
from collections import deque
from typing import NamedTuple

import redis

from comun.store import timeline

TICK = 0.5  # seconds between two calls of `tick`
SHORTEST_PAUSE = 2.0  # seconds between two ticks; a busy machine causes shorter delays


class Pause(NamedTuple):
    start: float  # epoch seconds
    lasted: float  # seconds


class PauseDetector:
    """Finds the gaps between the ticks of a thread that does nothing else.

    A thread that also talks to the store cannot tell its own pause from a slow store.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._ticked_at: float | None = None  # monotonic seconds
        self._unrecorded = deque[Pause](maxlen=timeline.MAX_EVENTS)

    def tick(self) -> None:
        with self._lock:
            now = time.monotonic()
            gap = 0.0 if self._ticked_at is None else now - self._ticked_at
            self._ticked_at = now
            if gap > SHORTEST_PAUSE:
                lasted = gap - TICK / 2  # it began at any time before the next tick was due
                self._unrecorded.append(Pause(time.time() - lasted, lasted))

    def record(self, client: redis.Redis, role: str) -> None:
        """Record the pauses so far. Raises StoreUnavailable, and then keeps them for the next call."""
        self.tick()  # after a pause, the caller may wake before the ticking thread
        for pause in self._unrecorded.copy():
            timeline.record_fault(client, pause.start, role=role, lasted=pause.lasted)
            with self._lock:
                if pause in self._unrecorded:  # an exit handler may record it too
                    self._unrecorded.remove(pause)
