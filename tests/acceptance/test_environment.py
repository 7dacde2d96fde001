"""The commands of the README typed with a Python that has none of the packages."""

import ast
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from comun.installation import ROOT

ENTER = "from experimento import environment\nenvironment.enter({})\nimport click\nprint('con click')\n"
FIRST_SHARED_MODULES = ("installation.py", "quoting.py", "dependencies.py", "secrets.py")
FIRST_SHARED_MODULES += ("requirements_file.py", "pythons.py")
FIRST_MODULES = ("bootstrap.py", "environment.py")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A project whose only program asks for the environment, and then for a package."""
    (tmp_path / "experimento").mkdir()
    for name in FIRST_MODULES:
        shutil.copy(ROOT / "experimento" / name, tmp_path / "experimento")
    (tmp_path / "tools").mkdir()
    shutil.copy(ROOT / "tools" / "install_with_uv.py", tmp_path / "tools")
    (tmp_path / "comun").mkdir()
    for name in ("__init__.py", *FIRST_SHARED_MODULES):
        shutil.copy(ROOT / "comun" / name, tmp_path / "comun")
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    (tmp_path / "celery_accounting").symlink_to(ROOT / "celery_accounting")
    shutil.copytree(ROOT / "comun" / "i18n", tmp_path / "comun" / "i18n")
    (tmp_path / "experimento" / "__main__.py").write_text(ENTER.format("make=True"))
    (tmp_path / "prueba.py").write_text(ENTER.format(""))
    (tmp_path / "requirements.txt").write_text("")
    (tmp_path / "requirements.lock").write_text("")
    return tmp_path


def bare(project: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a Python that finds no installed package."""
    python = [sys._base_executable, "-S"]  # type: ignore[attr-defined]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    return subprocess.run(
        [*python, *words], cwd=project, env=environment, capture_output=True, text=True, check=False, timeout=400
    )


def make_venv(project: Path) -> None:
    python = project / "venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text('#!/bin/sh\necho "venv: $*"\nexit 3\n')
    python.chmod(0o700)
    (project / "venv" / ".requirements").touch()


def test_a_command_goes_on_in_the_projects_own_environment(project: Path) -> None:
    make_venv(project)
    for words, told in ((("prueba.py", "--threads", "3"),) * 2, (("-m", "experimento", "up"),) * 2):
        done = bare(project, *words)
        assert (done.stdout, done.returncode) == (f"venv: {' '.join(told)}\n", 3)


def test_a_python_with_some_of_the_packages_is_not_enough(project: Path) -> None:
    (project / "click.py").write_text("")
    make_venv(project)
    assert bare(project, "prueba.py").stdout == "venv: prueba.py\n"


def test_without_an_environment_a_sentence_says_what_to_type(project: Path) -> None:
    done = bare(project, "prueba.py")
    assert (done.stdout, done.returncode) == ("", 69)
    assert done.stderr == "Faltan los paquetes del proyecto. Antes, una vez: make run (o python -m experimento up).\n"


def test_the_program_makes_its_environment_once_and_says_what_is_wrong_with_one_that_lacks_packages(
    project: Path,
) -> None:
    done = bare(project, "-m", "experimento", "up")
    assert "Creando venv/" in done.stderr
    assert (project / "venv" / ".requirements").exists()
    elsewhere = [project / "venv" / "bin" / "python", "-I", "-c", "import experimento.environment"]
    assert subprocess.run(elsewhere, cwd=project.parent, check=False).returncode == 0
    assert done.returncode == 69  # the list of packages is empty here
    assert re.search(
        r"Faltan paquetes, .*: celery, .* Reinstálelos con: .*pip install -r .*requirements.lock", done.stderr
    )
    assert "Creando" not in bare(project, "-m", "experimento", "up").stderr


def test_an_environment_that_could_not_be_made_is_not_left_half_done(project: Path) -> None:
    (project / "requirements.txt").write_text(f"click --hash=sha256:{'0' * 64}\n")  # pip refuses it: no version
    done = bare(project, "-m", "experimento", "up")
    assert "No se pudo instalar requirements.txt" in done.stderr
    assert done.returncode == 69
    assert not (project / "venv").exists()


def test_an_environment_that_was_left_empty_is_finished(project):
    bare(project, "-m", "venv", "--without-pip", "venv")
    bare(project, "-m", "experimento", "up")
    assert (project / "venv" / ".requirements").exists()


def test_ctrl_c_during_the_installation_leaves_no_partial_environment(project):
    interrupt = "import os, signal; os.kill(os.getppid(), signal.SIGINT); signal.pause()"
    (project / "tools" / "install_with_uv.py").write_text(interrupt)
    done = bare(project, "-m", "experimento", "up")
    assert done.returncode == 130
    assert "Traceback" not in done.stderr
    assert not (project / "venv").exists()


def test_an_older_python_can_read_what_tells_it_so() -> None:
    first = ("test_monitor.py", "experimento/__main__.py", "comun/i18n/language.py", "comun/signals.py")
    first += tuple(f"experimento/{module}" for module in FIRST_MODULES)
    for name in (*first, *(f"comun/{module}" for module in FIRST_SHARED_MODULES)):
        ast.parse((ROOT / name).read_text(), feature_version=(3, 8))


def test_a_venv_is_known_to_have_moved_with_its_checkout(project):
    bare(project, "-m", "venv", "--without-pip", "venv")
    question = ("-c", "from experimento.bootstrap import is_venv_moved; print(is_venv_moved())")
    copy = shutil.copytree(project, project.with_name(f"{project.name} copia"), symlinks=True)
    assert [bare(folder, *question).stdout for folder in (project, copy)] == ["False\n", "True\n"]
