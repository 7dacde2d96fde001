"""Doing things again: for ever in a thread of its own (`Loop`), or until the outside lets it (`insist`)."""

import logging
import math
import select
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from comun.errors import SuiteError
from comun.store import translated

log = logging.getLogger(__name__)
T = TypeVar("T")
LONGEST_PAUSE = 2.0  # seconds between two tries of `insist`
REPEATED = 3  # failures in a row from which a loop is said to be in trouble

retries: Counter[str] = Counter()  # class of the error → how often this process tried again
_troubles: dict[str, str] = {}  # loop → class of the error that keeps coming back
_said: set[str] = set()  # why some thread of this process waits, in `insist`


class Loop:
    """Does `action`, pauses, and does it again for as long as the process lives, whatever `action` raises.

    `pause` is called before each turn and returns the seconds until it, None for not before `wake`. After failures
    in a row it rests on top of that, `longest_rest` seconds at the most.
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
        self._starting = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stopped = False
        self._failures = 0  # in a row

    def start(self) -> "Loop":
        """Start the thread unless it runs already."""
        with self._starting:
            if self._thread is None:
                thread = threading.Thread(target=self._run, name=self._name, daemon=True)
                thread.start()
                self._thread = thread  # only now: whoever sees it may rely on it
        return self

    def wake(self) -> None:
        """Have the next turn begin now. The first call starts the thread: nothing runs before there is work."""
        if not self._wake.is_set():
            self._wake.set()
        if self._thread is None:
            self.start()

    def stop(self) -> None:
        """Let no further turn begin."""
        self._stopped = True
        self._wake.set()

    def _run(self) -> None:
        while not self._stopped:
            try:
                self._wake.wait(self._pause())
                self._wake.clear()  # before the work: what comes meanwhile is for the next turn
                if self._stopped:
                    return
                self._action()
            except BaseException as exc:  # noqa: BLE001 this is the edge: what passes here ends the loop for ever
                with suppress(BaseException):
                    self._failed(exc)
                rest(min(self._longest_rest, 0.1 * self._failures))
            else:
                self._failures = 0
                _troubles.pop(self._name, None)

    def _failed(self, exc: BaseException) -> None:
        self._failures += 1
        if self._failures >= REPEATED:
            _troubles[self._name] = type(exc).__name__
        if self._failures & (self._failures - 1):  # said the 1st, 2nd, 4th, 8th … time in a row
            return
        expected = isinstance(exc, SuiteError) and exc.retry_after is not None
        log.log(
            logging.WARNING if expected else logging.ERROR,
            "loop=%s failures=%d error=%s: %s",
            self._name,
            self._failures,
            type(exc).__name__,
            exc,
            exc_info=None if expected else exc,
        )


def every(seconds: float, action: Callable[[], object], *, name: str) -> Loop:
    """Start a loop that does `action` at once and then with a pause of `seconds` in between."""
    loop = Loop(name, action, lambda: seconds)
    loop.wake()
    return loop


def troubles() -> dict[str, str]:
    """Return the loops of this process that have failed REPEATED times in a row or more, with the error's class."""
    return dict(_troubles)


def rest(seconds: float) -> None:
    """Sleep, in the thread of a loop; never raises."""
    try:
        time.sleep(seconds)
    except BaseException:  # noqa: BLE001 a sleep that fails (seen under a preloaded clock) must not make the loop spin
        with suppress(BaseException):
            select.select((), (), (), seconds)


def insist(action: Callable[[], T], *, until: float = math.inf, longest: float = LONGEST_PAUSE) -> T:
    """Do `action`, again and again while it raises an error that time can mend (one with `retry_after`).

    Tries until a moment (monotonic seconds), pausing for 0.05 to `longest` seconds; then the last error passes. Each
    reason is said once, however many threads wait, and that it is over: what stays wrong for a day does not fill the
    console.

    The message in hand stays unacknowledged meanwhile, so nothing is lost if the worker is killed. Each try counts as
    progress in the heartbeat: a worker that waits for a full disk is not a hung one. A worker that is told to end does
    so instead of waiting on.
    """
    pause, said = 0.05, set[str]()
    try:
        while True:
            try:
                with translated():
                    result = action()
                if said:
                    log.warning("Se pudo, tras insistir: %s", "; ".join(sorted(said)))
                return result
            except SuiteError as exc:
                if exc.retry_after is None or time.monotonic() + pause >= until:
                    raise
                if str(exc) not in _said:
                    said.add(str(exc))
                    _said.add(str(exc))
                    log.warning("Se reintenta hasta que se pueda: %s", exc)
                retries[type(exc).__name__] += 1
            _exit_on_shutdown()
            time.sleep(pause)
            pause = min(pause * 2, longest)
    finally:
        _said.difference_update(said)


def _exit_on_shutdown() -> None:
    """Raise Celery's SystemExit if the worker is shutting down, in its main thread or in one that runs a task."""
    state = sys.modules.get("celery.worker.state")  # loaded in every worker; nobody else should pay for the import
    if state and (threading.current_thread() is threading.main_thread() or sys.modules["celery"].current_task):
        state.maybe_shutdown()
