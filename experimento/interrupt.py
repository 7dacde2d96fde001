"""Let a command clean up after Ctrl-C, or after another signal that would end it."""

import _thread
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, TracebackType
from typing import Self

from comun.errors import SuiteError

_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_ENDING_SIGNALS = (*_SIGNALS, *(number for number in signal.Signals if number.name in ("SIGHUP", "SIGBREAK")))
_RETRY_DELAY = 0.05  # seconds after which an interrupt that Python discarded is raised again


class Interrupt:
    """Context manager in which the first SIGINT or SIGTERM only sets `asked`, which the caller must poll.

    A second signal raises KeyboardInterrupt. `asked` is a plain flag because a handler that took a lock could deadlock
    with the code it interrupted.
    """

    def __init__(self) -> None:
        self.asked = False
        self._previous = [signal.getsignal(number) for number in _SIGNALS]

    def __enter__(self) -> Self:
        for number in _SIGNALS:
            signal.signal(number, self._on_signal)
        return self

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        for number, handler in zip(_SIGNALS, self._previous, strict=True):
            signal.signal(number, handler)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if self.asked:
            raise KeyboardInterrupt
        self.asked = True


@contextmanager
def interrupt_on_signals() -> Iterator[None]:
    """Treat SIGTERM, SIGHUP and Ctrl-Break like Ctrl-C, so that an injected fault is undone before the program exits.

    The interrupt may land in a library that turns it into its own error, as pydantic does while it serializes. That
    error is raised as KeyboardInterrupt again. So is one that lands in a finalizer, where Python discards it.
    """
    is_interrupted = False

    def interrupt(_number: int, _frame: object) -> None:
        nonlocal is_interrupted
        is_interrupted = True
        raise KeyboardInterrupt

    handled = [number for number in _ENDING_SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]  # nohup
    previous = [(number, signal.signal(number, interrupt)) for number in handled]
    previous_hook = sys.unraisablehook

    def retry_interrupt(unraisable: sys.UnraisableHookArgs) -> None:
        if unraisable.exc_type is KeyboardInterrupt and handled:
            threading.Timer(_RETRY_DELAY, _thread.interrupt_main, handled[:1]).start()
        else:
            previous_hook(unraisable)

    sys.unraisablehook = retry_interrupt
    try:
        yield
    except Exception as exc:
        is_cleanup_error = isinstance(exc, SuiteError) or isinstance(exc.__context__, KeyboardInterrupt)
        if is_interrupted and not is_cleanup_error:
            raise KeyboardInterrupt from exc
        raise
    finally:
        sys.unraisablehook = previous_hook
        for number, handler in previous:
            signal.signal(number, handler)
