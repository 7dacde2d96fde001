"""The commands in the classroom lesson are valid as written, and each of its faults runs."""

import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from dataclasses import fields
from pathlib import Path
from typing import NamedTuple

import click
import pytest

import test_monitor
from comun.causes import Code
from comun.config.receptor_model import Component
from comun.config.settings import Settings
from experimento.__main__ import main
from experimento.exits import Exit
from experimento.faults.target import list_faults
from tests.acceptance.conftest import ROOT, Suite
from tests.support.call_center import ask
from tests.support.suite_faults import FAULTS

PAGES = ("experiments.md", "es/experiments.md")
SHORT = ("--duration", "12s", "--threads", "50")  # with pauses of 1 s, still enough requests to prove 99 %
OF_STOCK = (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE, Exit.BROKEN)  # what it loses is a matter of the moment


class Typed(NamedTuple):
    """One command: the variables before it, and its words."""

    variables: dict[str, str]
    words: list[str]


def lines(page: str) -> list[str]:
    """Return the commands of a page in their order."""
    found = re.findall(r"^```bash\n(.+?)\n```$", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)
    return "\n".join(found).splitlines()


def typed(line: str) -> Typed:
    """Split a command line into its leading variables and its words, as a shell does."""
    words = shlex.split(line)
    given = [re.fullmatch(r"([A-Z_]+)=(.*)", word) for word in words]
    first = next(place for place, found in enumerate(given) if not found)
    return Typed({found[1]: found[2] for found in given[:first] if found}, words[first:])


def parsed(words: list[str]) -> click.Context:
    """Resolve the subcommand as click does and parse its options, without running it."""
    command: click.Command = main
    while isinstance(command, click.Group):
        name, *words = words
        found = command.get_command(click.Context(command), name)
        assert found, f"no command is called {name}"
        command = found
    return command.make_context(command.name, words)


LINES = lines(PAGES[0])
EXAMPLE = "examples/replicas"  # the last lesson runs on it, and the others on the suite
FIRST_OF_EXAMPLE = LINES.index(f"python {EXAMPLE}/replicas.py start")
COMMANDS = [typed(line) for line in LINES[:FIRST_OF_EXAMPLE]]
OURS = [each.words[3:] for each in COMMANDS if each.words[:3] == ["python", "-m", "experimento"]]
FAULTY = [words for words in OURS if words[:2] == ["faults", "run"]]


def test_both_languages_have_the_same_commands_in_the_same_order() -> None:
    assert lines(PAGES[1]) == LINES
    assert len(FAULTY) > 5


def test_every_command_and_option_in_the_lesson_exists() -> None:
    targets = re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    for words in (each.words for each in COMMANDS):
        if words[0] == "make":
            assert set(words[1:]) <= set(targets)
        elif words[:2] == ["python", "test_monitor.py"]:
            test_monitor.command.make_context("test_monitor.py", words[2:])
        else:
            assert words[:3] == ["python", "-m", "experimento"]
            parsed(words[3:])


@pytest.mark.parametrize("words", FAULTY, ids=" ".join)
def test_every_fault_in_the_lesson_exists_and_is_compatible_with_its_options(words: list[str]) -> None:
    asked = parsed(words).params
    assert set(asked["names"]) <= set(FAULTS)
    assert not (asked["here"] and asked["stock"])
    assert asked["stock"] or not asked["late"]
    assert not asked["stock"] or all(FAULTS[name].of_any for name in asked["names"])


def test_each_variable_is_a_setting_and_its_value_is_allowed() -> None:
    known = {item.metadata["variable"] for item in fields(Settings)}
    for page in PAGES:
        named = re.findall(r"\b(?:MONITOR|RECEPTOR|CHECK|LEDGER|BROKER)_[A-Z_]+\b", (ROOT / "docs" / page).read_text())
        assert set(named) <= known
    for variables in (each.variables for each in COMMANDS):
        assert set(variables) <= known
        model = Settings.load(variables).receptor
        if isinstance(model, Component):
            cause = ask(model.text)
            assert cause is None or cause.code is Code.REPORTED


def test_the_lesson_on_the_example_uses_its_faults_and_variables():
    file = ROOT / EXAMPLE / "experiment.toml"
    sources = file.read_text() + (ROOT / EXAMPLE / "replicas.py").read_text()
    assert LINES[FIRST_OF_EXAMPLE + 1] == f"export EXPERIMENT={EXAMPLE}/experiment.toml"
    assert LINES[-1] == "unset EXPERIMENT"
    for variables, words in map(typed, LINES[FIRST_OF_EXAMPLE + 2 : -1]):
        assert all(name in sources for name in variables)
        if words[1] == f"{EXAMPLE}/replicas.py":
            assert words[2] in ("start", "stop")
        else:
            assert words[:5] == ["python", "-m", "experimento", "faults", "run"]
            asked = parsed([*words[3:], "--experiment", str(file)]).params
            assert set(asked["names"]) <= set(list_faults(asked["described"]))


@pytest.mark.slow
@pytest.mark.parametrize("words", FAULTY, ids=" ".join)
def test_every_fault_in_the_lesson_ends_with_the_expected_exit_code(
    words: list[str], start_suite: Callable[..., Suite], tmp_path: Path
) -> None:
    suite = start_suite()  # the one that `make run` keeps running meanwhile
    done = subprocess.run(
        [sys.executable, "-m", "experimento", *words, *SHORT, "--runs", str(tmp_path / "lesson")],
        env=suite.env,
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode in (OF_STOCK if "--stock" in words else (Exit.MET,)), done.stdout + done.stderr
    names = parsed(words).params["names"]
    (table,) = (tmp_path / "lesson").glob("*/faults.md")
    assert re.findall(r"(?m)^\| ([a-z-]+):", table.read_text()) == list(names)
