"""Background loops that survive errors (`Loop`), and retry with backoff (`retry_with_backoff`)."""

import logging
import math
import select
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from comun.errors import SuiteError
from comun.store import translate_errors

log = logging.getLogger(__name__)
LONGEST_PAUSE = 2.0  # maximum seconds between two attempts of `retry_with_backoff`
FAILURE_THRESHOLD = 3  # consecutive failures after which `list_failing_loops` reports a loop

retries: Counter[str] = Counter()  # error class → number of retries in this process
_failing_loops: dict[str, str] = {}  # loop name → class of its recurring error
_endless_errors: dict[int, SuiteError] = {}  # thread → the last error of its retry without a deadline
_logged: set[str] = set()  # errors that `retry_with_backoff` has logged and is still retrying


class Loop:
    """Call `action` repeatedly in a daemon thread, whatever it raises.

    `pause` is called before each iteration and returns the seconds to wait, or None to wait for `wake`. Consecutive
    failures add a backoff of at most `longest_rest` seconds.
    """

    def __init__(
        self,
        name: str,
        action: Callable[[], object],
        pause: Callable[[], float | None],
        *,
        longest_rest: float = 2.0,
    ) -> None:
        self._name = name
        self._action = action
        self._pause = pause
        self._longest_rest = longest_rest
        self._wake = threading.Event()
        self._start_lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stopped = False
        self._failures = 0  # consecutive

    def start(self) -> Loop:
        """Start the thread unless it runs already."""
        with self._start_lock:
            if self._thread is None:
                thread = threading.Thread(target=self._run, name=self._name, daemon=True)
                thread.start()
                self._thread = thread  # set last: `wake` reads it without the lock
        return self

    def wake(self) -> None:
        """Run the next iteration now. The first call starts the thread."""
        if not self._wake.is_set():
            self._wake.set()
        if self._thread is None:
            self.start()

    def stop(self) -> None:
        """Stop after the current iteration."""
        self._stopped = True
        self._wake.set()

    def _run(self) -> None:
        while not self._stopped:
            try:
                self._wake.wait(self._pause())
                self._wake.clear()  # clear first, so that a wake during the action is not lost
                if self._stopped:
                    return
                self._action()
            except BaseException as exc:  # noqa: BLE001 anything that escaped would end the thread
                with suppress(BaseException):
                    self._record_failure(exc)
                sleep_safely(min(self._longest_rest, 0.1 * self._failures))
            else:
                self._failures = 0
                _failing_loops.pop(self._name, None)

    def _record_failure(self, exc: BaseException) -> None:
        self._failures += 1
        if self._failures >= FAILURE_THRESHOLD:
            _failing_loops[self._name] = type(exc).__name__
        if self._failures & (self._failures - 1):  # log only the 1st, 2nd, 4th, 8th … consecutive failure
            return
        is_expected = isinstance(exc, SuiteError) and exc.retry_after is not None
        log.log(
            logging.WARNING if is_expected else logging.ERROR,
            "loop=%s failures=%d error=%s: %s",
            self._name,
            self._failures,
            type(exc).__name__,
            exc,
            exc_info=None if is_expected else exc,
        )


def start_periodic(seconds: float, action: Callable[[], object], *, name: str) -> Loop:
    """Start a loop that calls `action` immediately, and then after each pause of `seconds`."""
    loop = Loop(name, action, lambda: seconds)
    loop.wake()
    return loop


def list_failing_loops() -> dict[str, str]:
    """Return the loops of this process with at least FAILURE_THRESHOLD failures in a row, and the error's class."""
    return dict(_failing_loops)


def sleep_safely(seconds: float) -> None:
    """Sleep without ever raising, for use in a loop's thread."""
    try:
        time.sleep(seconds)
    except BaseException:  # noqa: BLE001 a sleep that fails (seen under a preloaded clock) must not make the loop spin
        with suppress(BaseException):
            select.select((), (), (), seconds)


def retry_with_backoff[T](action: Callable[[], T], *, until: float = math.inf, longest: float = LONGEST_PAUSE) -> T:
    """Call `action`, retrying with backoff while it raises a transient error (a SuiteError with `retry_after`).

    Pauses grow from 0.05 to `longest` seconds. At the deadline `until` (monotonic seconds), the last error is raised.
    Each distinct error is logged once across all threads, and so is the recovery.

    The current message stays unacknowledged meanwhile, so killing the worker loses nothing. Each attempt counts as
    progress in the heartbeat, because a restart would not help. `CodeWatch` reports the wait instead. A worker that is
    shutting down exits instead of retrying.
    """
    pause = 0.05
    logged_here = set[str]()
    try:
        while True:
            try:
                with translate_errors():
                    result = action()
                if logged_here:
                    log.warning("Se pudo, tras insistir: %s", "; ".join(sorted(logged_here)))
                return result
            except SuiteError as exc:
                if exc.retry_after is None or time.monotonic() + pause >= until:
                    raise
                if str(exc) not in _logged:
                    logged_here.add(str(exc))
                    _logged.add(str(exc))
                    log.warning("Se reintenta hasta que se pueda: %s", exc)
                retries[type(exc).__name__] += 1
                if until == math.inf:
                    _endless_errors[threading.get_ident()] = exc
            _exit_on_shutdown()
            time.sleep(pause)
            pause = min(pause * 2, longest)
    finally:
        _logged.difference_update(logged_here)
        if _endless_errors:
            _endless_errors.pop(threading.get_ident(), None)


def find_endless_error() -> SuiteError | None:
    """Return an error that some thread of this process is retrying without a deadline."""
    return next(iter(_endless_errors.copy().values()), None)


def _exit_on_shutdown() -> None:
    """Raise Celery's SystemExit if the worker is shutting down, in its main thread or in one that runs a task."""
    state = sys.modules.get("celery.worker.state")  # loaded in every worker; other processes avoid the import
    if state and (threading.current_thread() is threading.main_thread() or sys.modules["celery"].current_task):
        state.maybe_shutdown()
