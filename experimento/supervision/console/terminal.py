"""Terminal output for `up`: scrolling messages above a table that is redrawn in place."""

import os
from collections import deque
from collections.abc import Callable
from contextlib import suppress

CHUNK = 65_536  # bytes written at once
REDRAW = 1.0  # seconds between redraws
RECENT_LINES = 12  # recent lines that are reprinted after a resize
DEFAULT_SIZE = os.terminal_size((80, 24))  # fallback when the terminal reports no size
CLEAR = b"\x1b[2J\x1b[H"  # clears the screen but not the scrollback

Draw = Callable[[int, int], list[bytes]]  # renders lines that fit the given columns and rows


class Terminal:
    """Write complete lines to a descriptor. Write errors are ignored; a stalled reader blocks only the writing thread.

    Only one thread may call `take`.
    """

    def __init__(self, descriptor: int, draw: Draw | None = None) -> None:
        """`draw` renders the table. Without it, only messages are written."""
        self._descriptor = descriptor
        # Unlike `os.write`, this writes UTF-8 to a Windows console, whatever its code page.
        self._stream = open(descriptor, "wb", buffering=0, closefd=False)  # noqa: SIM115 it owns no descriptor
        self._draw = draw
        self._last_draw: Draw | None = None
        self._drawn: list[bytes] = []  # the table currently on screen, above the cursor
        self._size = (0, 0)
        self._elsewhere = False  # the cursor is no longer below the table
        self._recent: deque[bytes] = deque(maxlen=RECENT_LINES)

    def pause(self) -> float | None:
        """Return the seconds until the next redraw is due, or None if there is no live table."""
        return REDRAW if self._draw else None

    def end_table(self, last: Draw) -> None:
        """Draw the table a final time with `last`. Later messages appear below it."""
        self._last_draw = last

    def forget(self) -> None:
        """Draw the next table at the cursor, because another program has written since (Ctrl-Z, then `fg`)."""
        self._elsewhere = True

    def take(self, lines: bytes) -> None:
        """Write complete lines, if any, and redraw the table."""
        if self._draw is None:
            self._write(lines)
            return
        if self._elsewhere:
            self._elsewhere = False
            self._drawn = []
        size = self._measure_screen()
        same = size == self._size or not self._drawn
        # After a resize, the terminal may have rewrapped the table unpredictably, so redraw the whole screen.
        start = _move_up(len(self._drawn)) if same else CLEAR + b"".join(self._recent)
        self._size = size
        self._recent.extend(lines.splitlines(keepends=True))
        if self._last_draw:
            table = self._last_draw(*size)
            self._draw = None
            self._write(start + b"".join(table) + lines)
        elif (table := self._draw(*size)) != self._drawn or lines or not same:
            self._drawn = table
            self._write(start + lines + b"".join(table))

    def _measure_screen(self) -> tuple[int, int]:
        """Return the space available for the table. The last row is reserved for the cursor."""
        size = DEFAULT_SIZE
        with suppress(OSError):
            size = os.get_terminal_size(self._descriptor)
        columns, rows = size if all(size) else DEFAULT_SIZE
        return columns, rows - 1

    def _write(self, data: bytes) -> None:
        with suppress(OSError):  # the terminal was closed, or the pipe's reader ended
            while data:
                written = self._stream.write(data[:CHUNK])
                if written is None:  # another program has made the terminal non-blocking
                    return
                data = data[written:]


def _move_up(lines: int) -> bytes:
    """Return the escape sequence that moves the cursor up `lines` rows and clears the screen from there down."""
    return f"\r\x1b[{lines}A\x1b[J".encode() if lines else b""
