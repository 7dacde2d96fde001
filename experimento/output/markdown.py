"""Render a document as GitHub-flavoured Markdown."""

from collections.abc import Iterable, Iterator

from comun.text import markdown as escape
from experimento.output import document as blocks
from experimento.output.document import Block, Document, Item, Styled, Table, Text, Untrusted

_RULES = {"<": "---", ">": "---:", "^": ":---:"}


def render(document: Document) -> str:
    """Return the blocks with a blank line between them. Empty paragraphs and lists are left out."""
    return "\n\n".join(filter(None, map(_render_block, document))) + "\n"


def _render_block(block: Block) -> str:
    match block:
        case blocks.Heading(text, level):
            return f"{'#' * level} {_render_text(text)}"
        case blocks.Paragraph(lines):
            return "  \n".join(map(_render_text, lines))
        case blocks.Bullets(items):
            return "\n".join(_render_items(items))
        case Table(titles, rows):
            rule = [_RULES[alignment] for alignment in block.alignments]
            return "\n".join(map(_render_row, (titles, rule, *rows)))
        case blocks.Details(title, content):
            return f"<details><summary>{title}</summary>\n\n{render(content)}\n</details>"


def _render_items(items: Iterable[Text | Item], indent: str = "") -> Iterator[str]:
    for item in items:
        yield f"{indent}- {_render_text(item.text if isinstance(item, Item) else item)}"
        if isinstance(item, Item):
            yield from _render_items(item.children, indent + "  ")


def _render_row(cells: Iterable[Text]) -> str:
    return "|" + "".join(" |" if cell == "" else f" {_render_text(cell)} |" for cell in cells)


def _render_text(text: Text) -> str:
    if isinstance(text, str):
        return text
    if isinstance(text, Untrusted):
        return escape(text.text, text.limit)
    if not isinstance(text, Styled):
        return "".join(map(_render_text, text))
    marks = "**" * text.bold + "`" * text.code
    markup = marks + _render_text(text.text) + marks[::-1]
    return f"[{markup}]({text.link})" if text.link else markup
