"""Render a document for a terminal, as a string or through a `rich` console."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Any, Literal

import click
import rich.table
import rich.text
from rich import box
from rich.cells import cell_len
from rich.console import Console

from experimento.output import document as blocks
from experimento.output.document import (
    Block,
    Document,
    Item,
    Listing,
    Marked,
    Styled,
    Table,
    Text,
    Untrusted,
    mark,
    to_item,
    to_plain,
)

WIDE = 1_000  # columns when output is not a terminal, so that scripts get untruncated lines
Paint = Callable[[str, str], str]  # (text, colour name) -> styled text
_JUSTIFY: dict[str, Literal["left", "right", "center"]] = {"<": "left", ">": "right", "^": "center"}
_GAP = "  "  # between the columns of a table
# A short quotation stays on one line. So do a command and a TOML line that end a sentence, so that they can be copied.
_COMMAND = r"(?:\S*python\S* (?:-m|\S+\.py)|experimento|\S*celery -A|\S*flask --app) .*"
_TOML_LINE = r'\w+ = "[^" ]*"$'
_WORD = re.compile(rf"( *)((?<=: )(?:{_COMMAND}|{_TOML_LINE})|(?:(?<![^ (])`[^`]{{1,40}}`|«[^»]{{1,40}}»|[^ ])+)")
_RESET = "\x1b[0m"
_OPEN_COLOUR = re.compile(r"((?:\x1b\[[1-9]\d*m)+)[^\x1b]*$")
_LINE_START = re.compile(r" *(?:[-✓✕≈!·│] |(?:> +)?\d+ \| )?")  # continuation lines are indented past it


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


def measure_width() -> int:
    """Return the number of columns of stdout, or `WIDE` if it is not a terminal."""
    return make_screen().width


def print_document(document: Document) -> None:
    """Print a document to stdout, with colours and wrapped lines if it is a terminal."""
    click.echo(render(document, make_painter(), measure_width()), nl=False)


def echo(text: str = "", *, err: bool = False) -> None:
    """Print sentences. A terminal gets them wrapped between words, and a pipe gets them unchanged."""
    screen = make_literal_console(stderr=err)
    width = screen.width if screen.is_terminal else WIDE
    click.echo("\n".join(part for line in text.split("\n") for part in wrap(line, width)), err=err)


class GrowingLine:
    """A line that is printed piece by piece, such as a step and later its result. It wraps between words."""

    def __init__(self) -> None:
        self._text = ""

    @property
    def is_open(self) -> bool:
        return bool(self._text)

    def add(self, piece: str) -> None:
        """Print the next words of the line, after a space."""
        text = f"{self._text} {piece}" if self._text else piece
        printed, whole = ("\n".join(wrap(line, measure_width())) for line in (self._text, text))
        click.echo(whole[len(printed) :], nl=False)
        self._text = text

    def end(self, piece: str) -> None:
        """Print the last words of the line, and start a new one."""
        self.add(piece)
        click.echo()
        self._text = ""


def wrap(line: str, width: int) -> list[str]:
    """Break a line between words, and indent its continuation. A word that is longer than `width` is left whole."""
    if width >= WIDE or _measure(line) <= width or re.fullmatch(_COMMAND, line.strip()):
        return [line]
    start = _LINE_START.match(click.unstyle(line))
    indent = " " * (len(start[0]) if start and start[0].strip() else len(line) - len(line.lstrip(" ")) + 2)
    return _fill(line, width, indent)


def render(document: Document, paint: Paint = plain, width: int = WIDE) -> str:
    """Return the blocks with a blank line between them, except after a heading. The answer comes last."""
    ordered = sorted(blocks.flatten(document), key=lambda block: isinstance(block, blocks.Answer))
    return "".join(f"{line}\n" for line in _render_blocks(ordered, paint, width))


def render_text(text: Text, paint: Paint = plain) -> str:
    """Return the text with its colours."""
    if isinstance(text, str | Untrusted | blocks.Moment):
        return to_plain(text)
    if isinstance(text, Marked):
        return render_text(Styled(to_plain(text), colour=text.tone.colour), paint)
    if isinstance(text, Styled):
        return paint(to_plain(text), text.colour) if text.colour else render_text(text.text, paint)
    return "".join(render_text(part, paint) for part in text)


def render_items(entries: Iterable[Text | Item | Listing], paint: Paint = plain, indent: str = "") -> Iterator[str]:
    """Yield a line for each list item. Nested items are indented."""
    for entry in entries:
        if isinstance(entry, Listing):
            yield from (indent + line for line in entry.format_lines())
            continue
        item = to_item(entry)
        yield indent + render_text(mark(item.tone, item.text), paint)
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
    if isinstance(text, str | Untrusted | blocks.Moment):
        return rich.text.Text(to_plain(text))
    if isinstance(text, Marked):
        return rich.text.Text(to_plain(text), style=text.tone.colour)
    if isinstance(text, Styled):
        return rich.text.Text.assemble(to_rich_text(text.text), style=f"{'bold ' * text.bold}{text.colour}".strip())
    return rich.text.Text.assemble(*map(to_rich_text, text))


def _render_blocks(document: Document, paint: Paint, width: int) -> list[str]:
    lines: list[str] = []
    is_attached = True
    for block in blocks.flatten(document):
        if block_lines := _render_block(block, paint, width):
            lines += block_lines if is_attached else ["", *block_lines]
            is_attached = isinstance(block, blocks.Heading)
    return lines


def _render_block(block: Block, paint: Paint, width: int) -> list[str]:
    lines: Iterable[str] = ()
    match block:
        case blocks.Heading(text):
            lines = [render_text(text, paint)]
        case blocks.Paragraph(texts):
            lines = render_items(texts, paint)
        case blocks.Bullets(items) | blocks.Steps(items):
            lines = render_items(items, paint, "  ")
        case blocks.Facts(rows):
            lines = render_items(([title, ": ", value] for title, value in rows), paint)
        case blocks.Code(code):
            return code.splitlines()
        case Listing():
            lines = block.format_lines()
        case Table():
            return _render_table(block, paint, width)
        case _:
            return _render_container(block, paint, width)
    return [part for line in lines for part in wrap(line, width)]


def _render_container(block: Block, paint: Paint, width: int) -> list[str]:
    match block:
        case blocks.Answer(tone, headline, content, label):
            title: Text = [label, Styled(headline, colour=tone.colour)]
            return _render_blocks([blocks.Heading(title), *content], paint, width)
        case blocks.Section(title, content, tone) if body := _render_blocks(content, paint, width):
            introduces_list = isinstance(blocks.flatten(content)[0], blocks.Bullets) and to_plain(title)[-1:].isalnum()
            return [*wrap(render_text([mark(tone, title), ":" * introduces_list], paint), width), *body]
        case blocks.Details(title, content) if body := _render_blocks(content, paint, width):
            return [*wrap(title, width), *body]
    return []


def _render_table(table: Table, paint: Paint, width: int) -> list[str]:
    """Align the columns, wrapping the widest cells if needed. If that is not enough, list each row's cells."""
    rows = [[render_text(cell, paint) for cell in row] for row in (table.titles, *table.rows)]
    if table.widths and sum(table.widths) <= width:
        return [_join_cells(row, table.widths, table.alignments, "") for row in rows]
    columns = list(zip(*rows, strict=True))
    widths = [max(map(_measure, column)) for column in columns]
    longest_words = [
        max((_measure(word) for cell in set(column) for _gap, word in _WORD.findall(cell)), default=0)
        for column in columns
    ]
    while width < WIDE and sum(widths) + len(_GAP) * (len(widths) - 1) > width:
        if not (shrinkable := [index for index, least in enumerate(longest_words) if widths[index] > least]):
            if table.minor:
                return _render_table(_drop_minor_columns(table), paint, width)
            return [part for line in _list_cells(*rows) for part in wrap(line, width)]
        widths[max(shrinkable, key=widths.__getitem__)] -= 1
    return [
        _join_cells(line, widths, table.alignments, _GAP)
        for row in rows
        for line in zip_longest(*map(_fill, row, widths, strict=False), fillvalue="")
    ]


def _drop_minor_columns(table: Table) -> Table:
    kept = [index for index in range(len(table.titles)) if index not in table.minor]
    titles, *rows = ([row[index] for index in kept] for row in (table.titles, *table.rows))
    return Table(titles, rows, "".join(table.alignments[index] for index in kept))


def _list_cells(titles: Sequence[str], *rows: Sequence[str]) -> Iterator[str]:
    for name, *cells in rows:
        yield name
        yield from (f"  {title}: {cell}" for title, cell in zip(titles[1:], cells, strict=True) if cell)


def _join_cells(cells: Sequence[str], widths: Sequence[int], alignments: str, gap: str) -> str:
    return gap.join(
        format(cell, f"{alignment}{max(1, width + len(cell) - _measure(cell))}") if width else cell
        for cell, width, alignment in zip(cells, widths, alignments, strict=True)
    ).rstrip()


def _fill(text: str, width: int, indent: str = "") -> list[str]:
    """Fill lines of `width` columns with the words of the text. A colour is closed and reopened at each break."""
    if _measure(text) <= width:
        return [text.rstrip(" ")]
    lines = [""]
    for gap, word in _WORD.findall(text):
        if lines[-1] and _measure(lines[-1] + gap + word) > width:
            colour = _OPEN_COLOUR.search(lines[-1])
            lines[-1] += _RESET if colour else ""
            lines.append(indent + (colour[1] if colour else "") + word)
        else:
            lines[-1] += gap + word
    return lines


def _measure(text: str) -> int:
    """Return the number of columns that the text takes, without its colour codes."""
    return cell_len(click.unstyle(text) if "\x1b" in text else text)
