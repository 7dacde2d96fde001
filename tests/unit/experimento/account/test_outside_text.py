"""Names from another system are shown as they are, whatever they mean to Rich or Markdown."""

import html
from xml.etree import ElementTree as ET

import pytest

from comun.stats.intervals import Interval
from experimento.account.graph import Hop, TaskGraph
from experimento.comparison.report import FORMATS
from experimento.comparison.two_runs import Change, Figure
from experimento.output.junit import serialise_suite
from experimento.output.terminal import make_screen, to_rich_table
from experimento.reports import account


@pytest.mark.parametrize("name", ["send[email]", "a[/x]", ":smile:", "a\\[b]"])
def test_a_console_does_not_interpret_a_name(name, capsys):
    make_screen().print(to_rich_table(account.tabulate_hops(TaskGraph((Hop(name, {name}),), {}))))
    make_screen().print(name)
    assert capsys.readouterr().out.split().count(name) == 3


@pytest.mark.parametrize("subject", ["get", "hop"])
def test_a_comparison_in_markdown_escapes_hops_and_requests(subject):
    name = "a|b <i>*c*</i> [d](e)"
    figure = Figure(name if subject == "hop" else subject, "p99", 1, 9, Interval(7, 9), Change.WORSE, request=name)
    text = FORMATS["markdown"]("before", "after", [figure])
    assert not any(markup in text for markup in ("a|b", "<i>", "*c*", "[d]"))
    assert html.unescape(text).count(name) == 3  # the heading and both tables


def test_junit_with_control_characters_is_valid_xml():
    document = serialise_suite(ET.Element("testsuite", name="a\x1b<b>"))
    assert ET.fromstring(document).get("name") == "a\ufffd<b>"  # noqa: S314 - our own document
