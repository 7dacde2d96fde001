"""Where a command's tables and verdicts go: a terminal in colour, or something else as wide as need be."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from rich.console import Console

WIDE = 1_000  # columns of what is no terminal: nothing is cut for a program that reads it

Paint = Callable[[str, str], str]  # a text, and the name of its colour


def literal_console(**options: Any) -> Console:
    """Return a console that prints every string as it is, in tables too: no markup, emoji codes or highlighting.

    Every console is made here. Style comes from `rich.text.Text`.
    """
    return Console(markup=False, emoji=False, highlight=False, **options)


def make_screen() -> Console:
    """Return what prints tables on the standard output."""
    screen = literal_console()
    return screen if screen.is_terminal else literal_console(width=WIDE)


def shown_path(path: Path) -> Path:
    """Return a path as one types it from here."""
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


def plain(text: str, _colour: str) -> str:
    """Leave a text without colour."""
    return text


def painter() -> Paint:
    """Return what colours a text for the standard output: nothing, unless that is a terminal that wants colours."""
    screen = literal_console()
    if not screen.is_terminal or screen.is_dumb_terminal or screen.no_color:
        return plain
    return lambda text, colour: click.style(text, fg=colour, bold=True)
