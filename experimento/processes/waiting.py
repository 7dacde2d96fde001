"""Wait for processes to start or to stop."""

import time
from collections.abc import Callable

READY = 60.0  # seconds allowed for a process or a whole suite to start, and to stop


def wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    """Poll `condition` for up to `seconds`, and return whether it became true."""
    until = time.monotonic() + seconds
    while not (is_met := condition()) and time.monotonic() < until:
        time.sleep(0.05)
    return is_met
