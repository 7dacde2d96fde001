"""One document renders in every format, and outside text never becomes markup."""

import pytest

from experimento.output import html, markdown, terminal
from experimento.output.document import (
    Bullets,
    Details,
    Heading,
    Item,
    Paragraph,
    Styled,
    Table,
    Untrusted,
    interpolate,
    join,
)

OUTSIDE = Untrusted("<a|b>\x1b")
ESCAPED = "&#60;a&#124;b&#62;&#92;x1b"
CASES = [  # block, terminal, Markdown
    (Heading("Title", 3), "Title", "### Title"),
    (Paragraph(["a", OUTSIDE]), "a\n<a|b>\\x1b", f"a  \n{ESCAPED}"),
    (
        Paragraph([interpolate("is {what}.", what=join(", ", [Styled("x", code=True), Styled("y", link="u")]))]),
        "is x, y.",
        "is `x`, [y](u).",
    ),
    (
        Bullets([Item(Styled("a", bold=True), ["b"])]),
        "  a\n    b",
        "- **a**\n  - b",
    ),
    (
        Table(["", "n"], [["ab", "100"]], "<>"),
        "      n\nab  100",
        "| | n |\n| --- | ---: |\n| ab | 100 |",
    ),
    (
        Details("More", [Paragraph(["a"])]),
        "More\na",
        "<details><summary>More</summary>\n\na\n\n</details>",
    ),
]


@pytest.mark.parametrize(("block", "as_text", "as_markdown"), CASES)
def test_a_block_renders_in_every_format(block, as_text, as_markdown):
    assert terminal.render([block]) == as_text + "\n"
    assert markdown.render([block]) == as_markdown + "\n"


def test_empty_blocks_leave_no_blank_lines():
    document = [Paragraph([]), Paragraph(["a"]), Bullets([]), Paragraph(["b"])]
    assert terminal.render(document) == markdown.render(document) == "a\n\nb\n"


def test_a_table_renders_as_html_with_its_text_escaped():
    assert html.render_table(Table(["a", "<n>"], [[OUTSIDE, Styled("1", link="u")]])) == (
        '<table>\n<thead><tr><th scope="col">a</th><th scope="col">&lt;n&gt;</th></tr></thead>\n'
        '<tbody>\n<tr><th scope="row">&lt;a|b&gt;\\x1b</th><td><a href="u">1</a></td></tr>\n</tbody>\n</table>'
    )
