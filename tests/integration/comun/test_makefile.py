"""The Makefile over a stand-in for Python: what it says before anything of the suite runs."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from comun import pythons
from comun.installation import ROOT
from tests.support.waiting import missing

FAKE = """#!/bin/sh
case "$*" in
  *json.dumps*) echo '{description}' ;;
  "-m experimento.bootstrap"*) exec "{python}" -S -c "import sys; sys.executable = '$0'; del sys.argv[1:3]
from experimento import bootstrap; bootstrap.main()" "$@" ;;
  "-m venv"*) rm -rf venv && mkdir -p venv/bin && cp "$0" venv/bin/python ;;
  tools/*) exec "{python}" "$@" ;;
  "-m pip"*--only-binary*) echo pip >> installers; {wheels} ;;
  "-m pip"*) echo compiler >> installers; {compiler} ;;
esac
"""
LOCK = "aiohappyeyeballs==2.7.1 \\\n    --hash=sha256:00\ngranian==2.8.7 \\\n    --hash=sha256:00\n"
NO_WHEEL = "echo ERROR: No matching distribution found for granian==2.8.7 >&2; exit 1"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    if shutil.which("make") is None:
        missing("make is not installed")
    shutil.copy(ROOT / "Makefile", tmp_path)
    for name in ("requirements.txt", "requirements.lock"):
        (tmp_path / name).write_text(LOCK)  # the real one may have a student's packages
    for name in ("celery_accounting", "experimento", "tools"):
        (tmp_path / name).symlink_to(ROOT / name)
    # The suite finds its root from installation.py, so that one is a copy.
    (tmp_path / "comun").mkdir()
    shutil.copy(ROOT / "comun" / "installation.py", tmp_path / "comun")
    for name in (
        "__init__.py",
        "pythons.py",
        "quoting.py",
        "requirements_file.py",
        "secrets.py",
        "i18n",
    ):
        (tmp_path / "comun" / name).symlink_to(ROOT / "comun" / name)
    (tmp_path / "bin").mkdir()  # all of PATH, which hides the machine's Pythons
    for name in ("make", "rm", "mkdir", "cp"):
        (tmp_path / "bin" / name).symlink_to(shutil.which(name))
    return tmp_path


def run(project: Path, python: str = "", uv: str | None = "", **variables: str) -> subprocess.CompletedProcess[str]:
    argv = ["make", "run", *([f"PYTHON={python}"] if python else []), *([] if uv is None else [f"UV={uv}"])]
    alone = {name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "MAKELEVEL", "MFLAGS")}
    alone |= {"PATH": str(project / "bin"), "PYTHON": "", **variables}
    return subprocess.run(argv, cwd=project, env=alone, capture_output=True, text=True, check=False, timeout=400)


def fake(project, version="3.14.1", name="python3", wheels=":", compiler=":", **traits):
    path = project / "bin" / name
    python = pythons.Python(str(path), version, "linux-x86_64", "2.36", False, True, True)._replace(**traits)
    description = json.dumps(python._asdict())
    path.write_text(FAKE.format(description=description, python=sys.executable, wheels=wheels, compiler=compiler))
    path.chmod(0o755)
    return str(path)


def test_a_python_that_is_too_old_is_named_with_its_version(project: Path) -> None:
    python = fake(project, "3.13.12")
    refused = run(project, python)
    assert refused.returncode
    assert f"Hace falta Python 3.14 o 3.15, y {python} es la 3.13.12." in refused.stderr


def test_a_python_that_is_not_there_is_said_to_be_missing(project: Path) -> None:
    fake(project)
    assert "y python3.99 no está." in run(project, "python3.99").stderr


def test_what_takes_long_before_the_suite_starts_is_said(project: Path) -> None:
    started = run(project, fake(project))
    assert started.returncode == 0, started.stderr
    first, second = started.stdout.splitlines()
    assert first == f"Creando venv/ con {project}/bin/python3 (3.14.1)…"
    assert second.startswith("Instalando requirements.txt en venv/ con pip")
    assert run(project, "python3").stdout == ""  # nothing is left to do


@pytest.mark.parametrize(
    ("variables", "first"),
    [
        ({"LANGUAGE": "", "LANG": "en_US.UTF-8"}, "Creating venv/"),
        ({"LANGUAGE": "", "LC_ALL": "es_ES.UTF-8", "LANG": "en_US.UTF-8"}, "Creando venv/"),
        ({"LANGUAGE": "fr:en", "LANG": "es_CO.UTF-8"}, "Creating venv/"),
        ({"LANGUAGE": "", "LC_ALL": "", "LC_MESSAGES": "", "LANG": "C.UTF-8"}, "Creando venv/"),
    ],
)
def test_it_speaks_the_language_that_is_asked_for(project: Path, variables: dict[str, str], first: str) -> None:
    assert run(project, fake(project), **variables).stdout.startswith(first)


def test_in_english_a_python_that_will_not_do_is_refused_in_english(project: Path) -> None:
    python = fake(project, "3.13.12")
    refused = run(project, python, LANGUAGE="en").stderr
    assert f"Python 3.14 or 3.15 is needed, and {python} is" in refused
    assert "y python3.99" not in run(project, "python3.99", LANGUAGE="en").stderr


@pytest.mark.parametrize(("exit_code", "installers"), [(0, ["uv"]), (1, ["uv", "pip"])])
def test_uv_installs_when_it_is_on_the_path_and_pip_when_uv_fails(project, exit_code, installers):
    uv = project / "bin" / "uv"
    uv.write_text(f"#!/bin/sh\necho uv >> installers\nexit {exit_code}\n")
    uv.chmod(0o755)
    started = run(project, fake(project), uv=None)
    assert started.returncode == 0, started.stderr
    assert (project / "installers").read_text().split() == installers


def test_a_python_without_wheels_in_the_lock_is_refused_before_anything_is_compiled(project):
    (project / "sitecustomize.py").write_text("import sys\nsys.version_info = (3, 16, 0, 'final', 0)\n")
    refused = run(project, sys.executable, PYTHONPATH=str(project))
    assert "Hace falta Python 3.14 o 3.15" in refused.stderr
    assert not (project / "venv").exists()


@pytest.mark.parametrize(
    ("traits", "reason"),
    [
        ({"version": "3.9.6"}, "es la 3.9.6"),
        ({"version": "3.16.0"}, "es la 3.16.0"),
        ({"version": "3.15.1"}, "orjson necesita glibc 2.39"),
        ({"has_ensurepip": False}, "apt install python3.14-venv"),
        ({"wheels": NO_WHEEL}, "No hay wheel de granian"),
    ],
)
def test_a_python_that_cannot_serve_gives_way_to_the_newest_that_can(project, traits, reason):
    fake(project, **traits)
    fake(project, "3.14.2", "python3.14")
    newest = fake(project, "3.15.0", "python3.15", glibc="2.39")
    started = run(project)
    assert started.returncode == 0
    assert reason in started.stderr
    assert f"Creando venv/ con {newest}" in started.stdout
    assert "compiler" not in (project / "installers").read_text()


def test_a_broken_shim_does_not_hide_a_python_of_its_name(project):
    python = fake(project)
    (project / "python3").symlink_to(shutil.which("false"))
    assert f"con {python}" in run(project, PATH=f"{project}:{project / 'bin'}").stdout


def test_a_python_from_the_environment_is_never_replaced(project):
    fake(project)
    assert "glibc" in run(project, PYTHON=fake(project, "3.15.1", "python3.15")).stderr
    assert not (project / "venv").exists()


def test_a_python_argument_is_not_ignored_because_of_an_earlier_venv(project):
    run(project, fake(project))
    assert "make clean" in run(project, fake(project, "3.15.0", "python3.15", glibc="2.39")).stderr
    assert "make clean" not in run(project, fake(project, "3.12.1", "python3.12")).stderr  # that one cannot serve
    assert (project / "venv" / ".requirements").exists()


@pytest.mark.parametrize("can_compile", [True, False])
def test_a_package_is_compiled_if_no_python_has_its_wheel(project, can_compile):
    fake(project, wheels=NO_WHEEL, compiler="true" if can_compile else "false")
    started = run(project)
    assert (project / "venv").exists() == can_compile
    assert ("Tampoco se pudo compilar" in started.stderr) != can_compile


def test_an_unreachable_index_is_not_blamed_on_the_python(project):
    fake(project, wheels=f"echo WARNING: Retrying >&2; {NO_WHEEL}")
    fake(project, "3.15.0", "python3.15", glibc="2.39")
    assert "No se pudo instalar" in run(project).stderr
    assert (project / "installers").read_text().split() == ["pip"]


@pytest.mark.parametrize(("package", "is_kept"), [("pip", False), ("pandas", True)])
def test_a_venv_that_cannot_serve_is_replaced_only_if_it_is_empty(project, package, is_kept):
    subprocess.run([fake(project, "3.15.1", wheels=NO_WHEEL), "-m", "venv"], cwd=project, check=True)
    record = project / f"venv/lib/python3.15/site-packages/{package}-3.0.dist-info"
    record.mkdir(parents=True)
    fake(project)
    assert ("Borre venv/" in run(project).stderr) == is_kept
    assert record.exists() == is_kept


def test_the_pythons_of_the_windows_launcher_are_candidates(monkeypatch):
    listing = [r" -V:3.15 *        C:\Program Files\Python315\python.exe", r" -3.11-64    D:\py\python.exe *"]
    monkeypatch.setattr(sys, "platform", "win32")
    monkeypatch.setattr(pythons, "_read_lines", lambda *_command: listing)
    assert pythons._list_launcher_programs() == [r"C:\Program Files\Python315\python.exe", r"D:\py\python.exe"]
