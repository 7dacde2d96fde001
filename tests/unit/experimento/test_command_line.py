"""One flag has one meaning in every command, and every released spelling still parses."""

import re
from collections import defaultdict
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from experimento.__main__ import COMMANDS, main


def walk(command, path=()):
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from walk(command.get_command(context, name), (*path, name))


def parse(line):
    words = line.split()
    commands = dict(walk(main))
    path = max((path for path in commands if list(path) == words[: len(path)]), key=len)
    return commands[path].make_context(path[-1], words[len(path) :]).params


def test_a_visible_flag_takes_the_same_kind_of_value_everywhere():
    kinds = defaultdict(set)
    for _path, command in walk(main):
        for option in (param for param in command.params if isinstance(param, click.Option) and not param.hidden):
            kind = "flag" if option.is_flag else type(option.type).__name__
            kinds[option.opts[-1]].add((kind, getattr(option.type, "dir_okay", None)))
    assert {flag: found for flag, found in kinds.items() if len(found) > 1} == {}


def test_a_help_text_cites_only_flags_of_its_command_and_no_internal_limit():
    for path, command in list(walk(main))[1:]:
        family = main.get_command(None, path[0])
        flags = {flag for _path, each in walk(family) for param in each.params for flag in param.opts}
        texts = " ".join(getattr(param, "help", None) or "" for param in command.params)
        assert set(re.findall(r"(?<![\w-])--[a-z-]+", texts)) <= flags, path
        assert "<=x" not in command.get_help(click.Context(command)), path


@pytest.mark.parametrize(
    "line",
    [
        "report --json",
        "load --out here",
        "faults run x --seconds 40",
        "diagnose --seconds 40",
        "plan --requests 9",
        "dead-letters --replay",
    ],
)
def test_an_option_of_another_command_is_refused(line):
    with pytest.raises(click.NoSuchOption):
        parse(line)


@pytest.mark.parametrize(
    ("long", "short"),
    [
        ("report --format junit --out a.xml", "report --out a.xml"),
        ("compare a b --format markdown --out a.md", "compare a b --out a.md"),
    ],
)
def test_another_spelling_means_the_same(long, short):
    assert parse(long) == parse(short) != parse(short.partition(" --")[0])


def test_an_explicit_format_overrides_the_extension():
    assert parse("report --out a.json --format text")["form"] == "text"


def test_the_help_lists_every_command_and_the_version_is_the_projects():
    text = CliRunner().invoke(main, ["--help"]).output
    assert set(re.findall(r"^  ([a-z-]+)  ", text, re.MULTILINE)) >= set(COMMANDS)
    version = CliRunner().invoke(main, ["--version"]).output.split()[-1]
    assert f"## {version}\n" in (Path(__file__).parents[3] / "CHANGELOG.md").read_text()


def test_an_unknown_fault_points_to_the_experiment_file_of_the_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert "--experiment" not in CliRunner().invoke(main, ["faults", "run", "worker-kill"]).output
    Path("experiment.toml").touch()
    assert "--experiment experiment.toml" in CliRunner().invoke(main, ["faults", "run", "worker-kill"]).output
