"""Rate-limited notices about new dead letters, for the console of `up`."""

import math
from typing import NamedTuple

from comun.i18n.language import _
from comun.text import clean
from experimento.runs.legacy_messages import translate_stored_reason

INTERVAL = 10.0  # minimum seconds between two notices
_MAX_FIELD_LENGTH = 200  # maximum characters shown per field


class NewestLetter(NamedTuple):
    """The newest dead letter, and how many there are."""

    at: float  # epoch seconds, by the clock of the worker that stored it
    queue: str
    task: str
    reason: str
    total: int


class Notices:
    """Turns polls of the dead letter list into rate-limited notices. A letter that is held back is announced later."""

    def __init__(self, started: float, interval: float = INTERVAL) -> None:
        """Letters from before `started` (epoch seconds) are not announced."""
        self._started = started
        self._interval = interval
        self._has_polled = False
        self._previous: NewestLetter | None = None
        self._pending = False
        self._announced_at = -math.inf

    def poll(self, newest: NewestLetter | None, now: float) -> str:
        """Return the notice due at `now` (monotonic seconds), or "". `newest` is None if the list is empty."""
        self._pending = newest is not None and (self._pending or self._is_new(newest))
        self._has_polled = True
        self._previous = newest
        if newest is None or not self._pending or now - self._announced_at < self._interval:
            return ""
        self._pending = False
        self._announced_at = now
        return _(
            "Mensaje inválido o tarea fallida (cola {queue}, tarea {task}): {reason}\n"
            "En total hay {total}. Para verlos: python -m experimento dead-letters",
            queue=clean(newest.queue, _MAX_FIELD_LENGTH) or "—",
            task=clean(newest.task, _MAX_FIELD_LENGTH) or "—",
            reason=clean(translate_stored_reason(newest.reason), _MAX_FIELD_LENGTH),
            total=newest.total,
        )

    def _is_new(self, newest: NewestLetter) -> bool:
        if self._previous is None:
            return self._has_polled or newest.at >= self._started
        # The count alone is not enough, since the list is capped; nor is the time, since workers' clocks may differ.
        is_other = newest.at != self._previous.at
        return newest.at > self._previous.at or (is_other and newest.total >= self._previous.total)
