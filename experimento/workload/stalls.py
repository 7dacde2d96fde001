"""Time during which the load generator's event loop could not run: a starved, suspended or overloaded process."""

import asyncio

_BEAT = 0.02  # seconds
_NOTICEABLE = 0.03  # seconds that a beat is late; less is the resolution of timers


class Stalls:
    """Adds up the delays of a periodic timer. Use it inside the running loop."""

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
