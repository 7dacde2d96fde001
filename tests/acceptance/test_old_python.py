"""With a Python that is too old, every way of starting the suite names the one that it needs, and where to get it."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from comun.installation import ROOT
from comun.pythons import OLDEST
from experimento.exits import Exit
from tests.acceptance.conftest import copy_project
from tests.support import packaging

OLD_VERSIONS = [f"3.{minor}" for minor in range(8, OLDEST[1])]
ORIGINAL_VERSION = "3.12"  # that of the original experiment
README = (ROOT / "README.en.md").read_text(encoding="utf-8")
ROLE_COMMANDS = re.findall(r"(?m)^(?:cd \w+ && )?(?:flask|celery) .*", README)
OTHER_COMMANDS = [
    "python test_monitor.py",
    "python -m experimento up",
    "python -m experimento broker",
    "python monitor/app.py",  # Run, in an editor
    "python locustfile.py",
]
DOWNLOADS = "https://www.python.org/downloads/"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A checkout whose `bin/` is the rest of PATH, which hides the machine's Pythons."""
    copy_project(tmp_path)
    (tmp_path / "requirements.txt").unlink()  # a link, and a test adds to the file
    for name in ("Makefile", "locustfile.py", "requirements.txt"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "make").symlink_to(shutil.which("make") or "make")
    return tmp_path


def create_environment(folder: Path, version: str) -> None:
    """Create an environment with Flask and Celery, as pip leaves it: without the stamp of `make run`."""
    packaging.run(packaging.UV, "venv", "--python", packaging.find_python(version), folder)
    # The locked versions need a newer Python than most of these.
    packaging.run(packaging.UV, "pip", "install", "--python", folder / "bin" / "python", "flask", "celery")


def run(project: Path, command: str, activated: str = "venv", language: str = "es") -> subprocess.CompletedProcess[str]:
    path = os.pathsep.join([str(project / activated / "bin"), str(project / "bin")])
    environment = {"PATH": path, "LANGUAGE": language, "LANG": "C.UTF-8", "BROKER_URL": f"unix://{project}/none.sock"}
    return subprocess.run(
        ["/bin/bash", "-c", command],
        cwd=project,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )


def assert_names_the_python(result: subprocess.CompletedProcess[str], version: str) -> None:
    assert result.returncode
    assert re.search(rf"Hace falta Python 3\.14 o 3\.15, y \S+ es la {version}\.", result.stderr), result
    assert DOWNLOADS in result.stderr, result
    assert "Traceback" not in result.stderr, result


@pytest.mark.parametrize("version", OLD_VERSIONS)
def test_in_an_old_venv_each_command_names_the_python_and_says_to_delete_it(project: Path, version: str) -> None:
    create_environment(project / "venv", version)
    assert ROLE_COMMANDS
    for command in (*ROLE_COMMANDS, *OTHER_COMMANDS):
        result = run(project, command)
        assert_names_the_python(result, version)
        assert "Borre venv/" in result.stderr, result
        assert result.returncode == Exit.UNAVAILABLE, result


def test_without_a_venv_each_command_names_the_python(project: Path) -> None:
    create_environment(project / "system", ORIGINAL_VERSION)
    for command in (*ROLE_COMMANDS, *OTHER_COMMANDS, "make run"):
        result = run(project, command, activated="system")
        assert_names_the_python(result, ORIGINAL_VERSION)
        assert "Borre" not in result.stderr, result
    assert not (project / "venv").exists()


@pytest.mark.parametrize(
    "command",
    [
        "make run",
        f"{shlex.quote(os.path.realpath(sys.executable))} -S -m experimento up",  # the new Python is there already
        "echo flask-cors >> requirements.txt; python -m experimento up",  # it has lines to install
    ],
    ids=["make", "new Python", "added package"],
)
def test_nothing_is_installed_into_an_old_venv(project: Path, command: str) -> None:
    create_environment(project / "venv", ORIGINAL_VERSION)
    result = run(project, command)
    assert_names_the_python(result, ORIGINAL_VERSION)
    assert "Borre venv/" in result.stderr
    assert "Instalando" not in result.stdout + result.stderr


def test_a_role_says_how_to_activate_a_venv_that_has_the_right_python(project: Path) -> None:
    create_environment(project / "system", ORIGINAL_VERSION)
    packaging.run(sys.executable, "-m", "venv", "--without-pip", project / "venv")

    refusal = run(project, "cd monitor && flask run", activated="system").stderr

    activation = refusal.partition("Actívelo con: ")[2].strip()
    activated = run(project, f"cd monitor && {activation} && python -c 'import sys; print(sys.prefix)'", "system")
    assert activated.stdout == f"{project / 'venv'}\n", refusal


def test_the_refusal_is_in_the_language_of_the_terminal(project: Path) -> None:
    create_environment(project / "venv", ORIGINAL_VERSION)
    for command in ("cd monitor && flask run", "celery -A log_manager.celery worker", "python -m experimento up"):
        refusal = run(project, command, language="en").stderr
        assert "Python 3.14 or 3.15 is needed" in refusal
        assert f"download it from {DOWNLOADS}" in refusal
        assert "Delete venv/" in refusal
