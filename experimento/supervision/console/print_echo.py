"""Pass on what a role's code prints, at a rate that a person could read."""

import re

BURST = 200  # lines that may come at once, as from one `pprint`
RATE = 10  # lines a second, once the burst is spent
# Celery writes these to stdout when it gets a signal, after an empty line.
_CELERY_NOTICE = re.compile(rb"^(?:worker: (?:Warm shutdown|Cold shutdown|Hitting Ctrl\+C).*)?\n", re.MULTILINE)


class PrintEcho:
    """A token bucket for the lines of one process's standard output."""

    def __init__(self) -> None:
        self._allowance = float(BURST)  # lines
        self._updated_at = 0.0  # monotonic seconds
        self.is_limited = False  # it has left out a line since its allowance was last full

    def select(self, lines: bytes, now: float) -> bytes:
        """Return those of the complete lines to show, which arrive at `now` (monotonic seconds)."""
        self._allowance = min(BURST, self._allowance + (now - self._updated_at) * RATE)
        self._updated_at = now
        if self._allowance == BURST:
            self.is_limited = False

        *shown, left_out = _CELERY_NOTICE.sub(b"", lines).split(b"\n", int(self._allowance))
        self._allowance -= len(shown)
        if left_out:
            self.is_limited = True
        return b"".join(line + b"\n" for line in shown)
