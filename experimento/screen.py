"""Consoles and colours for command output."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from rich.console import Console

WIDE = 1_000  # columns when output is not a terminal, so that scripts get untruncated lines

Paint = Callable[[str, str], str]  # (text, colour name) -> styled text


def literal_console(**options: Any) -> Console:
    """Return a console that prints strings literally, even in tables: no markup, emoji codes or highlighting.

    Create every console here, and style text with `rich.text.Text`.
    """
    return Console(markup=False, emoji=False, highlight=False, **options)


def make_screen() -> Console:
    """Return the console for printing tables to stdout."""
    screen = literal_console()
    return screen if screen.is_terminal else literal_console(width=WIDE)


def shown_path(path: Path) -> Path:
    """Return the path relative to the working directory if it is inside it, otherwise unchanged."""
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


def plain(text: str, _colour: str) -> str:
    """Return the text without colour."""
    return text


def painter() -> Paint:
    """Return a function that colours text for stdout, or `plain` if stdout does not support colour."""
    screen = literal_console()
    if not screen.is_terminal or screen.is_dumb_terminal or screen.no_color:
        return plain
    return lambda text, colour: click.style(text, fg=colour, bold=True)
