"""Wait for processes to start or to stop."""

import time
from collections.abc import Callable

READY = 60.0  # seconds allowed for a process or a whole suite to start, and to stop
_POLL = 0.05  # seconds


def wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    """Poll `condition` for up to `seconds`, and return whether it became true."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(_POLL)
    return True
