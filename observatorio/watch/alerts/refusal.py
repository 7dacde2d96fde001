"""Decide when to alert that the targets file is invalid, and that it is mended. Durations are in seconds.

The checks go on meanwhile, so this alert is independent of a stoppage: it hides none, and does not stop the ping.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from comun import files
from comun.store import entries
from comun.text import clean
from observatorio.watch.alerts.stoppage import Stoppage, build_alert
from observatorio.watch.alerts.wording import INVALID_FILE

DELAY = 60.0  # an operator who is still editing needs no alert
SETTLING = 5.0  # without errors before a recovery: after a restart, another machine has to publish them again
LONGEST_DETAIL = 400  # characters


class RefusalJudge:
    """Turns polls into one alert and one recovery. `now` is monotonic; `epoch` is only shown."""

    def __init__(self, state_file: Path | None = None, get_own_errors: Callable[[], str] = str) -> None:
        """`state_file` carries an open alert to the next start. `get_own_errors` gives those of this process's file."""
        self._state_file = state_file
        self._get_own_errors = get_own_errors
        self._delay = 0.0 if get_own_errors() else DELAY  # nobody is editing a file that was invalid at startup
        self._invalid_since: float | None = None
        self._valid_since: float | None = None
        self.alerted = self._saved = self._read_state()

    def observe(self, published_errors: str | None, now: float, epoch: float) -> dict[str, Any] | None:
        """Take the errors in the store, or None if it cannot be read. Return the alert to send, if any."""
        errors = self._get_own_errors() or published_errors
        if errors == "":
            return self._judge_valid(now, epoch)
        self._valid_since = None
        if errors is None or self.alerted:
            return None
        if self._invalid_since is None:
            self._invalid_since = now
        lasted = now - self._invalid_since
        if lasted < self._delay:
            return None
        first_error = clean(errors.splitlines()[0], LONGEST_DETAIL)
        self.alerted = Stoppage(INVALID_FILE, first_error, epoch - lasted, epoch)
        return build_alert(self.alerted)

    def save(self) -> None:
        """Record the last alert as delivered. Until then, the next start would send it again."""
        if self._state_file is None or self.alerted == self._saved:
            return
        with suppress(OSError):
            files.replace(self._state_file, json.dumps(self.alerted))
            self._saved = self.alerted

    def _judge_valid(self, now: float, epoch: float) -> dict[str, Any] | None:
        self._invalid_since = None
        self._delay = DELAY
        if self._valid_since is None:
            self._valid_since = now
        lasted = now - self._valid_since
        if self.alerted is None or lasted < SETTLING:
            return None
        recovery = build_alert(self.alerted, resumed=epoch - lasted, detected=epoch)
        self.alerted = None
        return recovery

    def _read_state(self) -> Stoppage | None:
        if self._state_file:
            with suppress(OSError, *entries.DECODE_ERRORS):
                _code, detail, since, detected = files.read_state(self._state_file)
                return Stoppage(INVALID_FILE, str(detail), entries.parse_time(since), entries.parse_time(detected))
        return None
