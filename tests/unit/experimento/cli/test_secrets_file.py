"""git leaves out the file of secrets that `init` writes."""

import subprocess

import pytest

from comun.errors import ConfigurationError
from experimento.cli.init_output import write_secrets


def git(folder, *words):
    return subprocess.run(["git", *words], cwd=folder, check=True, capture_output=True, text=True).stdout


def add_everything(folder):
    git(folder, "init")
    git(folder, "add", ".")
    return git(folder, "ls-files", "-z").split("\0")[:-1]


@pytest.mark.parametrize("name", ["experiment.env", "load tests/mi [1] año.env"])
@pytest.mark.parametrize("is_repository", [True, False])
def test_adding_everything_leaves_the_secrets_out(tmp_path, name, is_repository):
    if is_repository:
        git(tmp_path, "init")
    write_secrets(tmp_path / name, "TOKEN=canary\n")
    assert [path.rpartition("/")[2] for path in add_everything(tmp_path)] == [".gitignore"]


@pytest.mark.parametrize("rules", [b"app.log", b"app.log\r\n", b"\xef\xbb\xbfapp.log\n*.env\n!experiment.env\n"])
def test_the_earlier_rules_still_hold_and_the_new_one_is_written_once(tmp_path, rules):
    (tmp_path / ".gitignore").write_bytes(rules)
    (tmp_path / "app.log").touch()
    for _time in range(2):
        write_secrets(tmp_path / "experiment.env", "TOKEN=canary\n")
    assert add_everything(tmp_path) == [".gitignore"]
    assert (tmp_path / ".gitignore").read_bytes().count(b"/experiment.env") == 1


def test_a_file_that_git_ignores_already_gets_no_rule(tmp_path):
    (tmp_path / ".gitignore").write_text("*.env\n")
    git(tmp_path, "init")
    write_secrets(tmp_path / "tests" / "experiment.env", "TOKEN=canary\n")
    assert add_everything(tmp_path) == [".gitignore"]


def test_no_secret_is_written_to_a_tracked_file(tmp_path):
    path = tmp_path / "experiment.env"
    path.write_text("PORT=1\n")
    add_everything(tmp_path)
    with pytest.raises(ConfigurationError, match="git rm --cached"):
        write_secrets(path, "TOKEN=canary\n")
    assert path.read_text() == "PORT=1\n"
