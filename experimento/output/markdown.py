"""Render a document as GitHub-flavoured Markdown."""

import re
from collections.abc import Iterable, Iterator

from comun.text import markdown as escape
from experimento.output import document as blocks
from experimento.output.document import Block, Document, Item, Marked, Styled, Table, Text, Untrusted, mark, to_item

_RULES = {"<": "---", ">": "---:", "^": ":---:"}
_CODE = re.compile(r"(`[^`|]+`)")  # nothing else in a code span is markup, but a bar would end a table's cell


def render(document: Document) -> str:
    """Return the blocks with a blank line between them. Empty paragraphs, lists and sections are left out."""
    return _render_blocks(document, 3) + "\n"


def _render_blocks(document: Document, level: int) -> str:
    """Render blocks among which a section's title has the heading level `level`."""
    return "\n\n".join(filter(None, (_render_block(block, level) for block in blocks.flatten(document))))


def _render_block(block: Block, level: int) -> str:
    match block:
        case blocks.Heading(text, own_level):
            return f"{'#' * own_level} {_render_text(text)}"
        case blocks.Paragraph(lines):
            return "  \n".join(map(_render_text, lines))
        case blocks.Bullets(items) | blocks.Steps(items):
            return "\n".join(_render_items(items))
        case blocks.Facts(rows):
            return "\n".join(_render_items([title, ": ", value] for title, value in rows))
        case blocks.Code(code, language):
            return _fence(code, language)
        case blocks.Listing():
            return _render_listing(block)
        case Table(titles, rows):
            rule = [_RULES[alignment] for alignment in block.alignments]
            return "\n".join(map(_render_row, (titles, rule, *rows)))
    return _render_container(block, level)


def _render_container(block: Block, level: int) -> str:
    match block:
        case blocks.Answer(_tone, headline, content, _label, subject):
            return _render_blocks(
                [blocks.Heading([headline, " · ", subject] if subject else headline), *content], level
            )
        case blocks.Section(title, content, tone) if body := _render_blocks(content, level + 1):
            return f"{'#' * level} {_render_text(mark(tone, title))}\n\n{body}"
        case blocks.Details(title, content) if body := _render_blocks(content, level + 1):
            return f"<details><summary>{title}</summary>\n\n{body}\n\n</details>"
    return ""


def _fence(code: str, language: str) -> str:
    fence = "`" + max(["``", *re.findall("`+", code)], key=len)
    return f"{fence}{language}\n{code.rstrip()}\n{fence}"


def _render_listing(listing: blocks.Listing) -> str:
    return _fence("\n".join(listing.format_lines()), "text")


def _render_items(entries: Iterable[Text | Item | blocks.Listing], indent: str = "") -> Iterator[str]:
    for entry in entries:
        if isinstance(entry, blocks.Listing):
            yield from (indent + line for line in _render_listing(entry).split("\n"))
            continue
        item = to_item(entry)
        is_plain_bullet = bool(indent) and item.tone is blocks.Tone.NEUTRAL
        text = item.text if is_plain_bullet else mark(item.tone, item.text)
        yield f"{indent}- {_render_text(text)}"
        yield from _render_items(item.children, indent + "  ")


def _render_row(cells: Iterable[Text]) -> str:
    return "|" + "".join(" |" if cell == "" else f" {_render_text(cell)} |" for cell in cells)


def _escape_around_code(sentence: str) -> str:
    return "".join(part if index % 2 else escape(part, len(part)) for index, part in enumerate(_CODE.split(sentence)))


def _render_text(text: Text) -> str:
    if isinstance(text, str | blocks.Moment):
        return blocks.to_plain(text)
    if isinstance(text, Untrusted):
        return _escape_around_code(blocks.to_plain(text)) if text.has_code else escape(text.text, text.limit)
    if isinstance(text, Marked):
        return f"{text.tone.sign} {_render_text(text.text)}"
    if not isinstance(text, Styled):
        return "".join(map(_render_text, text))
    marks = "**" * text.bold + "`" * text.code
    markup = marks + _render_text(text.text) + marks[::-1]
    return f"[{markup}]({text.link})" if text.link else markup
