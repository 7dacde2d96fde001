"""Render a document as an HTML fragment. Templates call `render` as `blocks(...)`."""

from collections.abc import Iterable

from markupsafe import Markup, escape

from experimento.output.document import (
    Block,
    Bullets,
    Details,
    Document,
    Heading,
    Item,
    Paragraph,
    Styled,
    Table,
    Text,
    Untrusted,
    to_plain,
)


def render(document: Document) -> Markup:
    """Return the blocks as HTML. All text is escaped."""
    return Markup("\n").join(map(_render_block, document))


def _render_block(block: Block) -> Markup:
    match block:
        case Heading(text, level):
            return _wrap(f"h{level}", _render_text(text))
        case Paragraph(lines):
            return _wrap("p", Markup("<br>").join(map(_render_text, lines)))
        case Bullets(items):
            return _wrap("ul", *map(_render_item, items))
        case Table(titles, rows):
            head = _wrap("thead", _wrap("tr", *(_wrap("th", _render_text(title), scope="col") for title in titles)))
            return _wrap("table", "\n", head, "\n", _wrap("tbody", "\n", *map(_render_row, rows)), "\n")
        case Details(title, blocks):
            return _wrap("details", _wrap("summary", title), render(blocks))


def _render_item(item: Text | Item) -> Markup:
    if isinstance(item, Item):
        return _wrap("li", _render_text(item.text), _render_block(Bullets(item.children)) if item.children else "")
    return _wrap("li", _render_text(item))


def _render_row(cells: Iterable[Text]) -> Markup:
    name, *values = map(_render_text, cells)
    return _wrap("tr", _wrap("th", name, scope="row"), *(_wrap("td", value) for value in values)) + "\n"


def _render_text(text: Text) -> Markup:
    if isinstance(text, str | Untrusted):
        return escape(to_plain(text))
    if not isinstance(text, Styled):
        return Markup().join(map(_render_text, text))
    markup = _render_text(text.text)
    markup = _wrap("code", markup) if text.code else markup
    markup = _wrap("b", markup) if text.bold else markup
    return _wrap("a", markup, href=text.link) if text.link else markup


def _wrap(tag: str, *children: str, **attributes: str) -> Markup:
    """Return an element. Children that are not `Markup` are escaped."""
    pairs = Markup().join(Markup(' {}="{}"').format(*attribute) for attribute in attributes.items())
    return Markup("<{0}{1}>{2}</{0}>").format(tag, pairs, Markup().join(children))
