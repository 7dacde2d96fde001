"""Progress reporting: a bar on a terminal, otherwise at most one plain line per second."""

import sys
import time
from types import TracebackType
from typing import Self

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn
from rich.text import Text

from comun.text import clean
from experimento.output.terminal import make_literal_console

_PERIOD = 1.0  # seconds between two plain lines


def make_console() -> Console:
    """Return the console for progress: stdout if it is a terminal, otherwise stderr with plain lines.

    Piped output often ends up on the same terminal (`| tee`), where an animated bar would garble it.
    """
    is_terminal = sys.stdout.isatty()
    return make_literal_console(stderr=not is_terminal, force_terminal=None if is_terminal else False)


class ProgressBar:
    """A progress bar. Use it as a context manager."""

    def __init__(self, console: Console, title: str, total: int) -> None:
        self._console = console
        self._title = title
        self._total = total
        self._state = self._printed = (0, "")  # the latest state and the last one printed
        self._next_line = 0.0
        self._progress = Progress(
            TextColumn("{task.description}", markup=False),
            BarColumn(bar_width=24, complete_style="cyan", finished_style="cyan"),
            MofNCompleteColumn(),
            TextColumn("{task.fields[text]}", markup=False),
            console=console,
            auto_refresh=False,
            disable=not console.is_interactive,
        )
        self._task = self._progress.add_task(title, total=total, text="")

    def __enter__(self) -> Self:
        self._progress.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        if not self._console.is_interactive and self._state != self._printed:
            self._print_line()
        self._progress.stop()

    def update(self, done: int, text: str) -> None:
        text = clean(text)
        self._state = (done, text)
        self._total = max(self._total, done)  # the initial total may be an underestimate
        if self._console.is_interactive:
            self._progress.update(self._task, completed=done, total=self._total, text=text, refresh=True)
        elif self._state != self._printed and time.monotonic() >= self._next_line:
            self._print_line()

    def print(self, lines: Text) -> None:
        self._progress.console.print(lines, soft_wrap=True)

    def _print_line(self) -> None:
        self._next_line = time.monotonic() + _PERIOD
        done, text = self._printed = self._state
        self._console.print(f"{self._title}: {done}/{self._total} · {text}", markup=False, soft_wrap=True)
