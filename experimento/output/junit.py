"""Render test cases as JUnit XML.

The schema, docs/schemas/junit-1.xsd, is a subset of the format that Jenkins, GitLab and GitHub's readers accept.
"""

import re
from collections.abc import Iterable
from datetime import datetime
from typing import Literal, NamedTuple
from xml.etree import ElementTree as ET

_FORBIDDEN = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")  # XML 1.0, production 2 (Char)


class Case(NamedTuple):
    """A test case. It has passed if it has no `result`."""

    name: str
    result: Literal["failure", "error", "skipped"] | None = None
    message: str = ""  # of the result
    details: str = ""  # of the result
    output: str = ""
    seconds: float | None = None


def render(
    name: str,
    classname: str,
    cases: Iterable[Case],
    started: datetime,
    *,
    seconds: float | None = None,
    output: str = "",
) -> str:
    """Return a document with one test suite."""
    suite = ET.Element("testsuite", name=name, time="0" if seconds is None else f"{seconds:.3f}")
    suite.set("timestamp", f"{started:%Y-%m-%dT%H:%M:%S}")
    for case in cases:
        element = ET.SubElement(suite, "testcase", classname=classname, name=case.name)
        if case.seconds is not None:
            element.set("time", f"{case.seconds:.3f}")
        if case.result:
            ET.SubElement(element, case.result, message=case.message).text = case.details
        if case.output:
            ET.SubElement(element, "system-out").text = case.output
    if output:
        ET.SubElement(suite, "system-out").text = output
    return serialise_suite(suite)


def serialise_suite(suite: ET.Element) -> str:
    """Set the suite's test counts and serialise it. Characters that XML forbids are replaced."""
    counts = {"tests": "testcase", "failures": ".//failure", "errors": ".//error", "skipped": ".//skipped"}
    for name, path in counts.items():
        suite.set(name, str(len(suite.findall(path))))
    ET.indent(suite)
    xml = _FORBIDDEN.sub("\ufffd", ET.tostring(suite, encoding="unicode"))
    return f'<?xml version="1.0" encoding="UTF-8"?>\n{xml}\n'
