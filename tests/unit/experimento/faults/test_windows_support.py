"""On Windows, what needs POSIX is refused before anything starts, and is not recommended."""

import re

import pytest
from click.testing import CliRunner

from comun.errors import SuiteError
from comun.installation import ROOT
from experimento.cli import faults
from experimento.supervision import windows

REPLICAS = ["--experiment", str(ROOT / "examples/replicas/experiment.toml")]


@pytest.fixture(autouse=True)
def on_windows(monkeypatch, tmp_path):
    monkeypatch.setattr(windows, "IS_WINDOWS", True)
    monkeypatch.setenv("VAR_DIR", str(tmp_path / "var"))
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.chdir(tmp_path)


def check_refused(command, words, named, folder):
    with pytest.raises(SuiteError, match="WSL") as refusal:
        CliRunner().invoke(command.command, words, catch_exceptions=False)
    assert named in str(refusal.value)
    assert not list(folder.iterdir())


@pytest.mark.parametrize(
    ("command", "words", "named"),
    [
        (faults, ["run", "crash", "replica-1-kill", *REPLICAS], "replica-1-kill"),  # also the first does not start
        (faults, ["run", "platform-pause"], "platform-pause"),
        (faults, ["run", "broker-freeze", "--here"], "broker-freeze"),
        (faults, ["run", "receptor-down"], "--here"),
        (faults, ["run", "nothing", "--stock"], "--stock"),
        (faults, ["suite"], "faults suite"),
    ],
)
def test_a_refusal_names_its_subject_and_wsl(command, words, named, tmp_path):
    check_refused(command, words, named, tmp_path)


@pytest.mark.parametrize(
    ("words", "rows"),
    [
        ([], ["receptor-down .* con --here", "platform-kill .* solo en WSL", "clock-back .* solo en WSL"]),
        (REPLICAS, ["crash .* sí", "replica-1-pause .* solo en WSL"]),
    ],
)
def test_the_list_says_which_faults_run_here(words, rows):
    output = CliRunner().invoke(faults.command, ["list", *words], catch_exceptions=False).output
    assert [row for row in rows if not re.search(row, output)] == []
