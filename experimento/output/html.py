"""Render a table as HTML, for the templates of the pages."""

from collections.abc import Iterable

from markupsafe import Markup

from experimento.output.document import Styled, Table, Text, to_plain


def render_table(table: Table) -> Markup:
    """Return a table whose first column names the rows. All text is escaped, and a link is the only style."""
    head = _wrap("thead", _wrap("tr", *(_wrap("th", to_plain(title), scope="col") for title in table.titles)))
    return _wrap("table", "\n", head, "\n", _wrap("tbody", "\n", *map(_render_row, table.rows)), "\n")


def _render_row(cells: Iterable[Text]) -> Markup:
    name, *values = map(_render_cell, cells)
    return _wrap("tr", _wrap("th", name, scope="row"), *(_wrap("td", value) for value in values)) + "\n"


def _render_cell(cell: Text) -> str:
    return _wrap("a", to_plain(cell), href=cell.link) if isinstance(cell, Styled) and cell.link else to_plain(cell)


def _wrap(tag: str, *children: str, **attributes: str) -> Markup:
    """Return an element. Children that are not `Markup` are escaped."""
    pairs = Markup().join(Markup(' {}="{}"').format(*attribute) for attribute in attributes.items())
    return Markup("<{0}{1}>{2}</{0}>").format(tag, pairs, Markup().join(children))
