"""The Makefile over a stand-in for Python: what it says before anything of the suite runs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from comun.config.settings import ROOT
from tests.support.waiting import missing

FAKE = """#!/bin/sh
case "$*" in
  *version_info*) exit {refuses} ;;
  *python_version*) case "$*" in *"es la"*) echo "es la 3.10.12" ;; *) echo "is 3.10.12" ;; esac ;;
  "-m venv"*) mkdir -p venv/bin && cp "$0" venv/bin/python ;;
  tools/*) exec "{python}" "{root}/$1" "$2" "$3" ;;
  "-m pip"*) echo pip >> installers ;;
esac
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    if shutil.which("make") is None:
        missing("make is not installed")
    for name in ("Makefile", "requirements.txt"):
        shutil.copy(ROOT / name, tmp_path)
    return tmp_path


def run(project: Path, python: str, uv: str | None = "", **variables: str) -> subprocess.CompletedProcess[str]:
    argv = ["make", "run", f"PYTHON={python}", *([] if uv is None else [f"UV={uv}"])]
    alone = {name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "MAKELEVEL", "MFLAGS")}
    alone |= variables
    return subprocess.run(argv, cwd=project, env=alone, capture_output=True, text=True, check=False, timeout=400)


def fake(project: Path, *, refuses: int) -> str:
    path = project / "python"
    path.write_text(FAKE.format(refuses=refuses, python=sys.executable, root=ROOT))
    path.chmod(0o755)
    return str(path)


def test_a_python_that_is_too_old_is_named_with_its_version(project: Path) -> None:
    python = fake(project, refuses=1)
    refused = run(project, python)
    assert refused.returncode
    assert f"Hace falta Python 3.11 a 3.14, y {python} es la 3.10.12." in refused.stderr


def test_a_python_that_is_not_there_is_said_to_be_missing(project: Path) -> None:
    assert "y python3.99 no está." in run(project, "python3.99").stderr


def test_what_takes_long_before_the_suite_starts_is_said(project: Path) -> None:
    started = run(project, fake(project, refuses=0))
    assert started.returncode == 0, started.stderr
    first, second = started.stdout.splitlines()
    assert first == "Creando venv/…"
    assert second.startswith("Instalando requirements.txt en venv/ con pip")
    assert run(project, "python").stdout == ""  # nothing is left to do


@pytest.mark.parametrize(
    ("variables", "first"),
    [
        ({"LANGUAGE": "", "LANG": "en_US.UTF-8"}, "Creating venv/…"),
        ({"LANGUAGE": "", "LC_ALL": "es_ES.UTF-8", "LANG": "en_US.UTF-8"}, "Creando venv/…"),
        ({"LANGUAGE": "fr:en", "LANG": "es_CO.UTF-8"}, "Creating venv/…"),
        ({"LANGUAGE": "", "LC_ALL": "", "LC_MESSAGES": "", "LANG": "C.UTF-8"}, "Creando venv/…"),
    ],
)
def test_it_speaks_the_language_that_is_asked_for(project: Path, variables: dict[str, str], first: str) -> None:
    assert run(project, fake(project, refuses=0), **variables).stdout.splitlines()[0] == first


def test_in_english_a_python_that_will_not_do_is_refused_in_english(project: Path) -> None:
    python = fake(project, refuses=1)
    refused = run(project, python, LANGUAGE="en").stderr
    assert f"Python 3.11 to 3.14 is needed, and {python} is" in refused
    assert "y python3.99" not in run(project, "python3.99", LANGUAGE="en").stderr


@pytest.mark.parametrize(("exit_code", "installers"), [(0, ["uv"]), (1, ["uv", "pip"])])
def test_uv_installs_when_it_is_on_the_path_and_pip_when_uv_fails(project, exit_code, installers):
    uv = project / "tools" / "uv"
    uv.parent.mkdir()
    uv.write_text(f"#!/bin/sh\necho uv >> installers\nexit {exit_code}\n")
    uv.chmod(0o755)
    started = run(project, fake(project, refuses=0), uv=None, PATH=f"{uv.parent}{os.pathsep}{os.environ['PATH']}")
    assert started.returncode == 0, started.stderr
    assert (project / "installers").read_text().split() == installers


def test_a_python_without_wheels_in_the_lock_is_refused_before_anything_is_compiled(project):
    (project / "sitecustomize.py").write_text("import sys\nsys.version_info = (3, 15, 0, 'final', 0)\n")
    refused = run(project, sys.executable, PYTHONPATH=str(project))
    assert "Hace falta Python 3.11 a 3.14" in refused.stderr
    assert not (project / "venv").exists()
