"""Give a task the time that billiard allows after a hard limit, without counting the time spent on recording.

The pool sends SIGTERM, and SIGKILL 0.1 s later. So a `finally` block that needs 0.2 s never releases its lock. One that
needs 0.01 s does, however long the agent takes to read its rows.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import os
from typing import Any

_SECONDS = 0.1  # as in billiard's `TimeoutHandler._trywaitkill`


class Grace:
    """The timer with which a pool process kills itself after an injected hard limit."""

    def __init__(self) -> None:
        self.is_due = False  # this process has asked for its hard limit, so the next SIGTERM is that limit's
        self._is_running = False
        self._pool_handler: Any = None

    def watch_sigterm(self) -> None:
        """Run ahead of the pool's handler of SIGTERM. Only a pool process's main thread may call this."""
        if self._pool_handler is None and callable(_signal.getsignal(_signal.SIGTERM)):
            self._pool_handler = _signal.signal(_signal.SIGTERM, self._start)

    def suspend(self) -> float:
        """Stop the timer, and return the seconds that it had left; 0 if it was not running."""
        return float(_signal.setitimer(_signal.ITIMER_REAL, 0)[0]) if self._is_running else 0.0

    def resume(self, seconds: float) -> None:
        if seconds:
            _signal.setitimer(_signal.ITIMER_REAL, seconds)

    def _start(self, number: int, frame: object) -> None:
        if self.is_due:
            _signal.signal(_signal.SIGALRM, lambda *_args: os.kill(os.getpid(), _signal.SIGKILL))
            self._is_running = True
            self.resume(_SECONDS)
        self._pool_handler(number, frame)


GRACE = Grace()
