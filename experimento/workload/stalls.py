"""Measure how long the generator's event loop was stalled because its process was starved or suspended."""

import asyncio

_BEAT = 0.02  # seconds
_NOTICEABLE = 0.03  # seconds; shorter delays are timer jitter


class StallMeter:
    """Sum the delays of a periodic timer. Create it inside the running event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._total = 0.0
        self._timer = self._loop.call_later(_BEAT, self._beat)

    def total(self) -> float:
        """Return the seconds of all stalls so far, including one that the timer has yet to notice."""
        overdue = self._loop.time() - self._timer.when()
        return self._total + (overdue if overdue > _NOTICEABLE else 0.0)

    def close(self) -> None:
        self._timer.cancel()

    def _beat(self) -> None:
        self._total = self.total()
        self._timer = self._loop.call_later(_BEAT, self._beat)
