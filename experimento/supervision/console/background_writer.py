"""Write lines from a background thread, so that a slow terminal or disk never blocks the caller."""

import threading
from collections.abc import Callable

from comun.store.retry import Loop

BUFFER_SIZE = 1_000_000  # buffer size in bytes; further lines are dropped


class BackgroundWriter:
    """A bounded buffer with a writer thread. Lines that do not fit are dropped and counted.

    A write can block indefinitely: on a terminal after Ctrl-S, a pipe whose reader has paused, or a hung disk.
    Non-blocking mode is no option, because the terminal is shared with other programs.
    """

    def __init__(
        self,
        name: str,
        take: Callable[[bytes, int], None],
        pause: Callable[[], float | None] = lambda: None,
        *,
        linger: float = 0.0,
    ) -> None:
        """`take` is called with the buffered lines (possibly none) and the number of lines dropped after them.

        `pause` returns the seconds until `take` is called again on an empty buffer, or None for never. After the first
        line, the thread waits `linger` seconds to batch further lines.
        """
        self._take = take
        self._linger = linger
        self._changed = threading.Condition()
        self._lines: list[bytes] = []
        self._buffered_bytes = 0  # bytes that are buffered or being written
        self._dropped = 0  # lines
        self._flushing = 0  # threads waiting in `flush`; they cut the linger time short
        self._loop = Loop(name, self._write_buffer, pause)

    def put(self, lines: bytes) -> None:
        """Buffer complete lines, or drop them if the buffer would exceed BUFFER_SIZE bytes."""
        with self._changed:
            if self._buffered_bytes + len(lines) > BUFFER_SIZE:
                self._dropped += lines.count(b"\n")
                return
            self._lines.append(lines)
            self._buffered_bytes += len(lines)
        self._loop.wake()

    def wake(self) -> None:
        """Schedule a call to `take`, even if the buffer is empty."""
        self._loop.wake()

    def flush(self, seconds: float) -> None:
        """Wait up to `seconds` for the buffer to be written."""
        with self._changed:
            self._flushing += 1
            self._changed.notify_all()
            self._changed.wait_for(lambda: not (self._buffered_bytes or self._dropped), seconds)
            self._flushing -= 1

    def _write_buffer(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._flushing, self._linger)
                lines = b"".join(self._lines)
                self._lines.clear()
                dropped = self._dropped
                self._dropped = 0
            try:
                self._take(lines, dropped)
            finally:
                with self._changed:
                    self._buffered_bytes = sum(map(len, self._lines))
                    is_empty = not (self._buffered_bytes or self._dropped)
                    self._changed.notify_all()
            if is_empty:
                return
