"""A pytest plugin: select tests by area, by what has changed, by the gate's list, or as one part of a long run.

Each option only narrows the selection, so they can be combined. The files outside it are not even imported.
"""

import re
import zlib
from argparse import ArgumentTypeError
from dataclasses import dataclass

import pytest

from tests.areas import AREAS, Project, SelectionError, read_rows, strip_package

GATE = "tests/gate.txt"
SKIPPED_FILES = pytest.StashKey[set]()


@dataclass(frozen=True)
class Part:
    """One of several shares of the test files. A file's name decides its share, so a new file moves no other."""

    number: int  # from 1
    total: int

    def has(self, path):
        return zlib.crc32(strip_package(path).encode()) % self.total == self.number - 1


def parse_part(text):
    match = re.fullmatch(r"([0-9]+)/([0-9]+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise ArgumentTypeError(f"{text!r} is not a part. The second of four is 2/4.")
    return Part(int(match[1]), int(match[2]))


def read_gate(root):
    return read_rows((root / GATE).read_text(encoding="utf-8"))


def list_gate_names(test):
    """Return the rows that would put a test in the gate: its node id, and its function for all of its cases."""
    return {test, test.partition("[")[0]}


def pytest_addoption(parser):
    parser.addoption("--area", choices=AREAS, help="run only the test files of this area")
    parser.addoption("--since", metavar="COMMIT", help="run only the areas of what has changed since this commit")
    parser.addoption("--part", type=parse_part, metavar="N/TOTAL", help="run only this share of the test files")
    parser.addoption("--gate", action="store_true", help=f"run only the tests that {GATE} lists")


def pytest_configure(config):
    """This also runs before the parallel workers start, which would not report a wrong option."""
    config.stash[SKIPPED_FILES] = set()
    if not any(config.getoption(name) for name in ("area", "since", "part", "gate")):
        return
    try:
        project = Project(config.rootpath)
        selected = _select_files(project, config)
    except SelectionError as exc:
        raise pytest.UsageError(str(exc)) from exc
    config.stash[SKIPPED_FILES] = {config.rootpath / path for path in project.list_test_files() if path not in selected}


def _select_files(project, config):
    files = set(project.list_test_files())
    if area := config.getoption("area"):
        files &= project.select_areas({area})
    if since := config.getoption("since"):
        selection = project.select_changes(since)
        config.pluginmanager.register(ChangeReport(since, selection))
        files &= selection.test_files
    if part := config.getoption("part"):
        files = {path for path in files if part.has(path)}
    if config.getoption("gate"):
        files &= {row.partition("::")[0] for row in read_gate(config.rootpath)}
    return files


class ChangeReport:
    """Say what `--since` has selected, and why."""

    def __init__(self, since, selection):
        self._since = since
        self._selection = selection

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionstart(self, session):
        terminal = session.config.pluginmanager.get_plugin("terminalreporter")
        terminal.write_line(f"The changes since {self._since} select:")
        for line in self._selection.describe() or ["no tests"]:
            terminal.write_line(f"  {line}")

    def pytest_sessionfinish(self, session, exitstatus):
        """A change that needs no test, such as one of the changelog, is no error."""
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK


def pytest_ignore_collect(collection_path, config):
    """None leaves the decision to pytest."""
    return True if collection_path in config.stash[SKIPPED_FILES] else None


def pytest_collection_modifyitems(config, items):
    if not config.getoption("gate"):
        return
    rows = set(read_gate(config.rootpath))
    config.hook.pytest_deselected(items=[item for item in items if not rows & list_gate_names(item.nodeid)])
    items[:] = [item for item in items if rows & list_gate_names(item.nodeid)]
