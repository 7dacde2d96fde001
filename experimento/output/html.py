"""Render a document as the body of an HTML page. `experimento/reports/templates/report.css` styles it."""

import re
from collections.abc import Sequence

from markupsafe import Markup

from experimento.output import document as blocks
from experimento.output.document import (
    Block,
    Document,
    Item,
    Marked,
    Styled,
    Table,
    Text,
    Untrusted,
    mark,
    to_item,
    to_plain,
)

_SIGN = Markup('<span class="sign" aria-hidden="true"></span>')  # the style sheet fills it from `data-state`
_CODE = re.compile(r"`([^`]+)`")
_DIFF_TONES = {"+": blocks.Tone.GOOD, "-": blocks.Tone.BAD}
_ALIGNMENTS = {"<": "left", ">": "", "^": "center"}  # CSS classes


def render(document: Document, level: int = 2) -> Markup:
    """Return the blocks as HTML. `level` is the heading level of their sections; those of level 2 are cards."""
    return Markup().join(element + "\n" for block in document if (element := _render_block(block, level)))


def render_text(text: Text) -> Markup:
    """Return the text, escaped and with its styles."""
    if isinstance(text, str):
        parts = _CODE.split(text)
        return Markup().join(_wrap("code", part) if index % 2 else part for index, part in enumerate(parts))
    if isinstance(text, Untrusted):
        return render_text(to_plain(text)) if text.has_code else Markup.escape(to_plain(text))
    if isinstance(text, blocks.Moment):
        return _wrap("time", text.text, data_us=str(text.microseconds), data_clock="" if text.has_date else "true")
    if isinstance(text, Marked):
        return _wrap("span", _SIGN, render_text(text.text), class_="marked", data_state=text.tone)
    if not isinstance(text, Styled):
        return Markup().join(map(render_text, text))
    markup = _wrap("code", to_plain(text)) if text.code else render_text(text.text)
    markup = _wrap("strong", markup) if text.bold else markup
    return _wrap("a", markup, href=text.link, rel="noreferrer") if text.link else markup


def _render_table(table: Table) -> Markup:
    """Return a table whose first column names the rows."""
    classes = [
        f"{_ALIGNMENTS[alignment]} {'minor' * (index in table.minor)}".strip()
        for index, alignment in enumerate(table.alignments)
    ]
    titles = (
        _wrap("th", render_text(title), scope="col", class_=name)
        for title, name in zip(table.titles, classes, strict=True)
    )
    rows = (_render_row(row, table, classes) for row in table.rows)
    head = _wrap("thead", _wrap("tr", *titles)) if any(table.titles) else ""
    body = _wrap("tbody", "\n", *rows)
    return _wrap("table", "\n", head, "\n", body, "\n", class_="prose" if table.is_prose else "")


def _render_block(block: Block, level: int) -> Markup:
    match block:
        case blocks.Heading(text, own_level):
            return _wrap(f"h{max(level, own_level)}", render_text(text))
        case blocks.Paragraph(lines, emphasis):
            return Markup("\n").join(_wrap("p", render_text(line), class_=emphasis.value) for line in lines)
        case blocks.Bullets(items):
            return _render_list(items)
        case blocks.Steps(items):
            return _wrap("ol", *map(_render_item, items), class_="steps")
        case blocks.Facts(rows) if rows:
            pairs = (
                _wrap("div", _wrap("dt", render_text(title)), _wrap("dd", render_text(value))) for title, value in rows
            )
            return _wrap("dl", *pairs, class_="figures")
        case blocks.Code(code, language):
            content = _colour_diff(code) if language == "diff" else code
            return _wrap("pre", _wrap("code", content), class_="scroll", tabindex="0")
        case blocks.Listing():
            return _render_listing(block)
        case Table(titles):
            label = ", ".join(filter(None, map(to_plain, titles)))
            if not label:  # pairs of a name and a value need no scrolling
                return _render_table(block)
            return _wrap("div", _render_table(block), class_="scroll", tabindex="0", role="group", aria_label=label)
    return _render_container(block, level)


def _render_container(block: Block, level: int) -> Markup:
    card = "card" if level == 2 else ""
    match block:
        case blocks.Answer(tone, headline, content):
            title = _wrap("h1", _SIGN, _wrap("span", render_text(headline)))
            return _wrap("section", title, "\n", render(content, 1), class_="verdict", data_state=tone)
        case blocks.Section(title, content, tone, anchor) if body := render(content, max(level, 2) + 1):
            heading = _wrap(f"h{max(level, 2)}", render_text(mark(tone, title)))
            return _wrap("section", heading, "\n", body, class_=card, id=anchor, data_state=tone or "")
        case blocks.Details(title, content) if body := render(content, 3 if card else level):
            return _wrap("details", _wrap("summary", render_text(title)), "\n", body, class_=f"{card} method".strip())
        case blocks.Columns(sections):
            return _wrap("div", "\n", render(sections, level), class_="pair")
        case blocks.OnPage(content):
            return render(content, level)
        case blocks.Drawing(draw):
            return Markup.escape(draw())
    return Markup()


def _colour_diff(diff: str) -> Markup:
    lines = []
    for line in diff.split("\n"):
        tone = _DIFF_TONES.get(line[:1])
        lines.append(_wrap("span", line, class_="marked", data_state=tone) if tone else Markup.escape(line))
    return Markup("\n").join(lines)


def _render_listing(listing: blocks.Listing) -> Markup:
    numbered = zip(listing.lines, listing.format_lines(), strict=True)
    lines = [_wrap("mark", line) if number == listing.marked else line for number, line in numbered]
    code = _wrap("pre", _wrap("code", Markup("\n").join(lines)), class_="scroll", tabindex="0")
    caption = _wrap("figcaption", render_text(Untrusted(listing.caption, 300)))
    return _wrap("figure", caption, code, class_="listing")


def _render_list(entries: Sequence[Text | Item | blocks.Listing]) -> Markup:
    kind = "requirements" if any(isinstance(entry, Item) and entry.tone for entry in entries) else "samples"
    return _wrap("ul", "\n", *map(_render_item, entries), class_=kind) if entries else Markup()


def _render_item(entry: Text | Item | blocks.Listing) -> Markup:
    if isinstance(entry, blocks.Listing):
        return _wrap("li", _render_listing(entry))
    item = to_item(entry)
    content = _wrap("div", _wrap("p", render_text(item.text)), _render_list(item.children))
    return _wrap("li", _SIGN if item.tone else "", content, data_state=item.tone or "") + "\n"


def _render_row(cells: Sequence[Text], table: Table, classes: Sequence[str]) -> Markup:
    name, *values = cells
    titles = (to_plain(title) if table.is_prose else "" for title in table.titles[1:])  # a phone shows them as labels
    rest = (
        _wrap("td", render_text(value), class_=alignment, data_title=title)
        for value, alignment, title in zip(values, classes[1:], titles, strict=True)
    )
    return _wrap("tr", _wrap("th", render_text(name), scope="row"), *rest) + "\n"


def _wrap(tag: str, *children: str, **attributes: str) -> Markup:
    """Return an element without its empty attributes. Children that are not `Markup` are escaped."""
    names = ((name.rstrip("_").replace("_", "-"), value) for name, value in attributes.items() if value)
    pairs = Markup().join(Markup(' {}="{}"').format(*attribute) for attribute in names)
    return Markup("<{0}{1}>{2}</{0}>").format(tag, pairs, Markup().join(children))
