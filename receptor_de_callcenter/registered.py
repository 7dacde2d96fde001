"""The function that a launcher gives to `register`, as the call center's component."""

import time
from collections.abc import Callable
from contextlib import suppress
from inspect import signature

from comun.causes import SIMULATED, Cause, Code
from comun.config.receptor_model import Component
from comun.errors import WrongResult
from comun.i18n.language import _, use_session_language
from comun.messages import Status
from comun.messaging.code_watch import CodeWatch, locate_function
from comun.store.role_errors import ErrorKind
from observatorio.probes.base import MAX_STUCK_THREADS, BlockingProbe
from observatorio.probes.failures import Failure, Unanswered

WINDOW = 5.0  # seconds over which a serial function's load is measured
SATURATED = 0.9  # share of that time from which checks must be waiting for it
ADVICE_LIFETIME = 60  # seconds


class RegisteredFunction(BlockingProbe):
    """Calls a function from a check's id to a bool or a Status, and reports its mistakes as the role's own."""

    def __init__(
        self,
        function: Callable[[str], object],
        concurrency: int,
        code_watch: CodeWatch,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Raises TypeError if the function cannot take an id, and ValueError for an invalid `concurrency`."""
        super().__init__(MAX_STUCK_THREADS)
        with use_session_language():
            if not _takes_id(function):  # as after `register(bus, answer())`
                raise TypeError(_("register() necesita una función con un parámetro, el id de la consulta"))
            if type(concurrency) is not int or not 1 <= concurrency <= MAX_STUCK_THREADS:
                raise ValueError(_("concurrency debe ser un número entero entre 1 y {most}", most=MAX_STUCK_THREADS))
        name = f"python:{getattr(function, '__name__', type(function).__name__)}"
        self.component = Component(name, "python", name)
        self.is_serial = concurrency == 1
        self._function = function
        self._code_watch = code_watch
        self._clock = clock
        self._watched_ask = code_watch.watch_task(self._ask)
        self._start_window()

    def call(self, check_id: str) -> Failure | None:
        try:
            cause = self._watched_ask(check_id)
        except BaseException as exc:  # noqa: BLE001 the task raises it again; `sys.exit()` would end the event loop
            return Unanswered(Cause(Code.EXCEPTION), exc)
        return Failure(cause) if cause else None

    def call_inline(self, check_id: str) -> Cause | None:
        """Call the function in this thread, without a timeout. Suggest `concurrency` if it is hardly ever idle."""
        started = self._clock()
        cause = self._watched_ask(check_id)
        ended = self._clock()
        self._busy += ended - started
        self._calls += 1
        elapsed = ended - self._window_start
        if elapsed >= WINDOW:
            if self._calls > 1 and self._busy >= SATURATED * elapsed:
                mean = f"{1_000 * self._busy / self._calls:.0f} ms"
                self._code_watch.report_at(ErrorKind.SERIAL, locate_function(self._function), mean, ADVICE_LIFETIME)
            self._start_window()
        return cause

    def _start_window(self) -> None:
        self._window_start = self._clock()
        self._busy = 0.0
        self._calls = 0

    def _ask(self, check_id: str) -> Cause | None:
        answer = self._function(check_id)
        if isinstance(answer, Status):
            return None if answer is Status.AVAILABLE else SIMULATED
        if isinstance(answer, bool):
            return None if answer else Cause(Code.REPORTED)
        error = WrongResult(self._function, answer, "bool | Status")
        self._code_watch.report(error, ErrorKind.WRONG_ANSWER)
        self._start_window()  # the advice must not replace this error
        return Cause(Code.PROTOCOL, str(error))  # the check still gets an answer, as from a `python:` probe


def _takes_id(function: Callable[[str], object]) -> bool:
    try:
        with suppress(ValueError):  # a built-in function may have no signature
            signature(function, follow_wrapped=False).bind("id")
    except TypeError:
        return False
    return True
