"""Notice that a fault has ended before its undo, as when a restart policy replaces a killed process.

The sign is a new or resumed process, or a component that works again. The fault's real duration runs up to the last
check before that sign. Checks are at least 50 ms apart.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress

import psutil

from comun.errors import SuiteError
from experimento.faults.catalogue import Fault
from experimento.faults.inject.confirmation import Confirmation
from experimento.faults.inject.injector import Injector

EndCheck = Callable[[], bool]  # returns whether the fault is over

_CHECK_ERRORS = (SuiteError, OSError, psutil.Error)
_POLL = 0.05  # least seconds between two checks
_IDLE_FACTOR = 3  # a costly check, such as one through `docker exec`, is followed by a pause this many times as long
_STOP_DELAY = 1.0  # seconds that a busy machine may take to act on SIGSTOP


def make_end_check(injector: Injector, fault: Fault, confirmation: Confirmation | None = None) -> EndCheck | None:
    """Return the check for a fault that is about to be injected; None if its end cannot be seen. Raises SuiteError."""
    if confirmation:
        return lambda: not confirmation.find_failure()
    if not fault.process:
        return None
    earlier_pids = frozenset(psutil.pids())
    pause = _Pause(injector.pids(fault.process)[0]) if fault.action == "pause" else None

    def is_over() -> bool:
        if pause and pause.is_lifted():
            return True
        return injector.is_replaced(fault.process, earlier_pids)

    return is_over


class _Pause:
    """A process that has been sent SIGSTOP."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._stopped_by: float | None = None  # monotonic seconds

    def is_lifted(self) -> bool:
        """Return whether the process runs again. One that has died is still out of service."""
        try:
            status = psutil.Process(self._pid).status()
        except psutil.Error:
            return False
        now = time.monotonic()
        if status == psutil.STATUS_STOPPED:
            self._stopped_by = now
        elif self._stopped_by is None:
            self._stopped_by = now + _STOP_DELAY
        return status in (psutil.STATUS_RUNNING, psutil.STATUS_SLEEPING) and now > self._stopped_by


class EndWatch:
    """Runs the check of each injection in a thread, so that a slow one delays no reading of the monitor."""

    def __init__(self) -> None:
        self._is_over: EndCheck | None = None
        self._span: tuple[int, int] | None = None
        self._stopped = threading.Event()

    def start(self, is_over: EndCheck | None, now: Callable[[], int], injected: int) -> None:
        """Watch a fault whose injection ended at `injected` (microseconds)."""
        self._is_over = is_over
        self._span = None
        self._stopped = threading.Event()
        if is_over:
            threading.Thread(target=self._poll, args=(is_over, now, injected, self._stopped), daemon=True).start()

    def stop(self) -> None:
        """Stop watching. Call it before the undo, which would look like an early end."""
        self._stopped.set()

    def get_span(self) -> tuple[int, int] | None:
        """Return when the latest fault was last seen active, and first seen over; None unless it ended by itself."""
        return self._span

    def is_still_over(self) -> bool:
        """Return whether the fault ended by itself, and a new check agrees: a replacement may have died since."""
        with suppress(*_CHECK_ERRORS):
            return bool(self._span and self._is_over and self._is_over())
        return False

    def _poll(self, is_over: EndCheck, now: Callable[[], int], active_at: int, stopped: threading.Event) -> None:
        pause = _POLL
        while not stopped.wait(pause):
            started = now()
            with suppress(*_CHECK_ERRORS):  # the next check may tell
                if is_over() and not stopped.is_set():
                    self._span = (active_at, now())
                    return
                active_at = started
            pause = max(_POLL, _IDLE_FACTOR * (now() - started) / 1e6)
