"""Render a document for a terminal, as a string or through a `rich` console."""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Literal

import click
import rich.table
import rich.text
from rich import box
from rich.console import Console

from experimento.output import document as blocks
from experimento.output.document import Block, Document, Item, Styled, Table, Text, Untrusted, to_plain

WIDE = 1_000  # columns when output is not a terminal, so that scripts get untruncated lines
Paint = Callable[[str, str], str]  # (text, colour name) -> styled text
_JUSTIFY: dict[str, Literal["left", "right", "center"]] = {"<": "left", ">": "right", "^": "center"}


def plain(text: str, _colour: str) -> str:
    """Return the text without colour."""
    return text


def make_painter() -> Paint:
    """Return a function that colours text for stdout, or `plain` if stdout does not support colour."""
    screen = make_literal_console()
    if not screen.is_terminal or screen.is_dumb_terminal or screen.no_color:
        return plain
    return lambda text, colour: click.style(text, fg=colour, bold=True)


def make_literal_console(**options: Any) -> Console:
    """Return a console that prints strings literally, even in tables: no markup, emoji codes or highlighting.

    Create every console here, and style text with `rich.text.Text`.
    """
    return Console(markup=False, emoji=False, highlight=False, **options)


def make_screen() -> Console:
    """Return the console for printing tables to stdout."""
    screen = make_literal_console()
    return screen if screen.is_terminal else make_literal_console(width=WIDE)


def shorten_path(path: Path) -> Path:
    """Return the path relative to the working directory if it is inside it, otherwise unchanged."""
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


def render(document: Document, paint: Paint = plain) -> str:
    """Return the blocks with a blank line between them, except after a heading. Empty blocks are left out."""
    lines: list[str] = []
    is_attached = True
    for block in document:
        if block_lines := list(_render_block(block, paint)):
            lines += block_lines if is_attached else ["", *block_lines]
            is_attached = isinstance(block, blocks.Heading)
    return "".join(f"{line}\n" for line in lines)


def render_text(text: Text, paint: Paint = plain) -> str:
    """Return the text with its colours."""
    if isinstance(text, str | Untrusted):
        return to_plain(text)
    if isinstance(text, Styled):
        return paint(to_plain(text), text.colour) if text.colour else render_text(text.text, paint)
    return "".join(render_text(part, paint) for part in text)


def render_items(items: Iterable[Text | Item], paint: Paint = plain, indent: str = "") -> Iterator[str]:
    """Yield a line for each list item. Nested items are indented."""
    for item in items:
        yield indent + render_text(item.text if isinstance(item, Item) else item, paint)
        if isinstance(item, Item):
            yield from render_items(item.children, paint, indent + "  ")


def to_rich_table(table: Table, *, boxed: bool = True, title: str | None = None) -> rich.table.Table:
    """Return a table that a console fits to its width. Without `boxed` it has only a rule under the titles."""
    frame: dict[str, Any] = {} if boxed else {"box": box.SIMPLE_HEAD, "pad_edge": False, "show_edge": False}
    rich_table = rich.table.Table(title=title, title_justify="left", **frame)
    for column, alignment in zip(table.titles, table.alignments, strict=True):
        rich_table.add_column(to_plain(column), justify=_JUSTIFY[alignment])
    for row in table.rows:
        rich_table.add_row(*map(to_rich_text, row))
    return rich_table


def to_rich_text(text: Text) -> rich.text.Text:
    """Return the text with its colours and weight, for a console."""
    if isinstance(text, str | Untrusted):
        return rich.text.Text(to_plain(text))
    if isinstance(text, Styled):
        return rich.text.Text.assemble(to_rich_text(text.text), style=f"{'bold ' * text.bold}{text.colour}".strip())
    return rich.text.Text.assemble(*map(to_rich_text, text))


def _render_block(block: Block, paint: Paint) -> Iterable[str]:
    match block:
        case blocks.Heading(text):
            return [render_text(text, paint)]
        case blocks.Paragraph(lines):
            return render_items(lines, paint)
        case blocks.Bullets(items):
            return render_items(items, paint, "  ")
        case Table():
            return _align_columns(block)
        case blocks.Details(title, content):
            return render([blocks.Heading(title), *content], paint).splitlines()


def _align_columns(table: Table) -> Iterator[str]:
    rows = [[to_plain(cell) for cell in row] for row in (table.titles, *table.rows)]
    widths = table.widths or [max(map(len, column)) for column in zip(*rows, strict=True)]
    specs = [f"{alignment}{width or ''}" for alignment, width in zip(table.alignments, widths, strict=True)]
    gap = "" if table.widths else "  "
    return (gap.join(map(format, row, specs)).rstrip() for row in rows)
