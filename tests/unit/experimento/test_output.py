"""One document renders in every format, and outside text never becomes markup."""

import random

import click
import pytest
from markupsafe import Markup

from experimento.output import html, markdown, terminal
from experimento.output.document import (
    Answer,
    Bullets,
    Code,
    Columns,
    Details,
    Drawing,
    Facts,
    Heading,
    Item,
    OnPage,
    Paragraph,
    Section,
    Steps,
    Styled,
    Table,
    Tone,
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
    (Facts([("a", "1"), ("b", OUTSIDE)]), "a: 1\nb: <a|b>\\x1b", f"- a: 1\n- b: {ESCAPED}"),
    (Code("x = '```'\n", "python"), "x = '```'", "````python\nx = '```'\n````"),
    (Steps([Item("a"), Item("lost", tone=Tone.BAD)]), "  a\n  ✕ lost", "- a\n- ✕ lost"),
    (Columns([Section("T", [Paragraph(["a"])], Tone.GOOD)]), "✓ T\na", "### ✓ T\n\na"),
    (OnPage([Paragraph(["long"])], [Paragraph(["short"])]), "short", "short"),
]


@pytest.mark.parametrize(("block", "as_text", "as_markdown"), CASES)
def test_a_block_renders_in_every_format(block, as_text, as_markdown):
    assert terminal.render([block]) == as_text + "\n"
    assert markdown.render([block]) == as_markdown + "\n"


def test_empty_blocks_leave_no_blank_lines():
    document = [Paragraph([]), Paragraph(["a"]), Bullets([]), Section("T", [Drawing(str)]), Paragraph(["b"])]
    assert terminal.render(document) == markdown.render(document) == "a\n\nb\n"


def test_a_terminal_ends_with_the_answer_and_the_other_formats_open_with_it():
    document = [Answer(Tone.BAD, "Not met", [Paragraph(["why"])], "Verdict: "), Paragraph(["detail"])]
    assert terminal.render(document) == "detail\n\nVerdict: Not met\nwhy\n"
    assert markdown.render(document) == "## Not met\n\nwhy\n\ndetail\n"
    assert html.render(document).startswith('<section class="verdict" data-state="not_met"><h1>')


def test_html_escapes_all_text_but_a_drawing():
    text = ["<i> `<i>`", Untrusted("<i>"), Styled("<i>", bold=True, link='"><i>')]
    blocks = [Paragraph([text]), Bullets([text]), Facts([(text, text)]), Code("<i>"), Drawing(lambda: "<i>")]
    blocks += [Table([text, text], [[text, text]], is_prose=True), Drawing(lambda: Markup("<svg></svg>"))]
    page = html.render([Answer(Tone.GOOD, text, blocks), Section(text, blocks), Details("<i>", blocks)])
    assert "<i>" not in page
    assert page.count("<svg>") == 3
    assert "&lt;i&gt; <code>&lt;i&gt;</code>" in page


@pytest.mark.parametrize("seed", range(30))
def test_a_narrow_terminal_gets_every_word_whole_and_no_line_too_long(seed):
    rng = random.Random(seed)
    words = []

    def write_sentence():
        added = [f"w{len(words) + n}" + "x" * rng.randrange(12) for n in range(rng.randint(1, 25))]
        words.extend(added)
        return Styled(" ".join(added), colour=rng.choice(["", "red"]))

    columns, width = rng.randint(1, 7), rng.randint(40, 100)
    document = [
        Paragraph([write_sentence()]),
        Bullets([Item(write_sentence(), [write_sentence()], Tone.BAD)]),
        Table(["t"] * columns, [[write_sentence() for _ in range(columns)] for _ in range(2)]),
    ]
    lines = terminal.render(document, lambda text, colour: click.style(text, fg=colour), width).splitlines()
    assert max(len(click.unstyle(line)) for line in lines) <= width
    assert sorted(word for word in click.unstyle(" ".join(lines)).split() if word[0] == "w") == sorted(words)
    assert all(line.count("\x1b[31m") == line.count("\x1b[0m") for line in lines)


def test_a_command_to_copy_is_never_wrapped():
    command = "experimento faults run crash " + "--require 'masked>=99%' " * 4 + "--repeat 9"
    assert terminal.render([Code(command)], width=40) == command + "\n"
    assert terminal.wrap(f"  {command}", 40) == [f"  {command}"]
    assert terminal.wrap(f"To run it: python -m {command}", 40) == ["To run it:", f"  python -m {command}"]


def test_a_sentence_keeps_its_code_spans_and_escapes_the_rest():
    document = [Paragraph([Untrusted("`a_b` <i> `c|d`", has_code=True)])]
    assert terminal.render(document) == "`a_b` <i> `c|d`\n"
    assert "<code>a_b</code> &lt;i&gt; <code>c|d</code>" in html.render(document)
    assert markdown.render(document) == "`a_b` &#60;i&#62; &#96;c&#124;d&#96;\n"


def test_a_growing_line_wraps_between_words(monkeypatch, capsys):
    monkeypatch.setattr(terminal, "measure_width", lambda: 12)
    line = terminal.GrowingLine()
    line.add("one two:")
    line.end("publishes it")
    line.end("next")
    assert capsys.readouterr().out == "one two:\n  publishes\n  it\nnext\n"


def test_a_table_that_does_not_fit_loses_its_minor_columns_before_its_shape():
    table = Table(["task", "queue", "lost"], [["shop.ship", "deliveries", "3"]], "<<>", minor=[1])
    assert terminal.render([table], width=20) == "task       lost\nshop.ship     3\n"
    assert "deliveries" in terminal.render([table], width=40)
