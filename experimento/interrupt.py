"""Two-step Ctrl-C: the first requests a graceful stop, the second aborts."""

import signal
from types import FrameType, TracebackType
from typing import Self

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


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
