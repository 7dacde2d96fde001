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
CASES = [  # block, terminal, Markdown, HTML
    (Heading("Title", 3), "Title", "### Title", "<h3>Title</h3>"),
    (Paragraph(["a", OUTSIDE]), "a\n<a|b>\\x1b", f"a  \n{ESCAPED}", "<p>a<br>&lt;a|b&gt;\\x1b</p>"),
    (
        Paragraph([interpolate("is {what}.", what=join(", ", [Styled("x", code=True), Styled("y", link="u")]))]),
        "is x, y.",
        "is `x`, [y](u).",
        '<p>is <code>x</code>, <a href="u">y</a>.</p>',
    ),
    (
        Bullets([Item(Styled("a", bold=True), ["b"])]),
        "  a\n    b",
        "- **a**\n  - b",
        "<ul><li><b>a</b><ul><li>b</li></ul></li></ul>",
    ),
    (
        Table(["", "n"], [["ab", "100"]], "<>"),
        "      n\nab  100",
        "| | n |\n| --- | ---: |\n| ab | 100 |",
        '<table>\n<thead><tr><th scope="col"></th><th scope="col">n</th></tr></thead>\n'
        '<tbody>\n<tr><th scope="row">ab</th><td>100</td></tr>\n</tbody>\n</table>',
    ),
    (
        Details("More", [Paragraph(["a"])]),
        "More\na",
        "<details><summary>More</summary>\n\na\n\n</details>",
        "<details><summary>More</summary><p>a</p></details>",
    ),
]


@pytest.mark.parametrize(("block", "as_text", "as_markdown", "as_html"), CASES)
def test_a_block_renders_in_every_format(block, as_text, as_markdown, as_html):
    assert terminal.render([block]) == as_text + "\n"
    assert markdown.render([block]) == as_markdown + "\n"
    assert html.render([block]) == as_html


def test_empty_blocks_leave_no_blank_lines():
    document = [Paragraph([]), Paragraph(["a"]), Bullets([]), Paragraph(["b"])]
    assert terminal.render(document) == markdown.render(document) == "a\n\nb\n"
