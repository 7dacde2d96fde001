"""A user's lines in `requirements.txt`, with the real pip. All tests but the last use only a local index."""

import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pip
import pytest

from comun.installation import DISTRIBUTION, ROOT
from tests.integration.tools.test_install_with_uv import publish_wheel
from tests.support import packaging

pytestmark = pytest.mark.extended
ENTER = "from experimento import environment\nenvironment.enter(make=True)\nimport breaker\n"


@pytest.fixture
def project(tmp_path):
    """A checkout that locks `parcel` 1.0. Its index also has `parcel` 2.0, and `breaker`, which needs any `parcel`."""
    for name in ("bootstrap.py", "environment.py"):
        (tmp_path / "experimento").mkdir(exist_ok=True)
        shutil.copy(ROOT / "experimento" / name, tmp_path / "experimento")
    (tmp_path / "experimento/__main__.py").write_text(ENTER)
    shutil.copytree(ROOT / "comun", tmp_path / "comun")
    for name in ("celery_accounting", "tools"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / "pyproject.toml").write_text(f'[project]\nname = "{DISTRIBUTION}"\ndependencies = ["parcel>=1.0,<3"]\n')
    index = tmp_path / "index"
    (tmp_path / "requirements.lock").write_text(publish_wheel(index, "parcel", "parcel.py", "") + "    # via suite\n")
    (tmp_path / "requirements.txt").write_text("parcel==1.0\n")
    for version in ("0.5", "2.0"):
        publish_wheel(index, "parcel", "parcel.py", "", version)
    publish_wheel(index, "breaker", "breaker.py", "", requirement="parcel")
    venv.create(tmp_path / "venv", symlinks=True)
    (site_packages,) = tmp_path.glob("venv/lib/*/site-packages")
    (site_packages / "pip").symlink_to(Path(pip.__file__).parent)  # ensurepip would take seconds
    return tmp_path


def run_python(project, *words):
    environment = {"PATH": "", "HOME": str(project), "PIP_CONFIG_FILE": "/dev/null"}
    environment["PIP_INDEX_URL"] = (project / "index").as_uri()
    argv = [sys._base_executable, "-S", *words]
    return subprocess.run(argv, cwd=project, env=environment, capture_output=True, text=True, check=False)


def install(project, added=b""):
    with (project / "requirements.txt").open("ab") as file:
        file.write(added)
    return run_python(project, "-m", "experimento.bootstrap", "requirements.txt", "--uv=")


def list_installed(project):
    return sorted(record.stem for record in project.glob("venv/lib/*/site-packages/*.dist-info"))


@pytest.mark.parametrize(
    "added",
    [
        b"breaker",
        b"breaker>=1  # my tactic\r\nparcel\r\n",
        "breaker\r\n".encode("utf-16-le"),  # PowerShell's `echo breaker >> requirements.txt`
        b"-r more.txt\n",
    ],
)
def test_an_added_line_is_installed_as_unverified_and_keeps_the_locked_versions(project, added):
    (project / "more.txt").write_text("breaker\n")
    result = install(project, added)
    assert list_installed(project) == ["breaker-1.0", "parcel-1.0"], result.stderr
    assert "sin verificar" in result.stdout
    assert install(project).stdout == ""  # nothing is left to do


def test_the_shipped_kind_of_file_is_installed_without_a_word_about_verification(project):
    output = install(project).stdout
    assert "sin verificar" not in output
    assert "versiones fijadas" not in output
    assert list_installed(project) == ["parcel-1.0"]


FOREIGN_FREEZE = """\
breaker==0.1
-e git+file:///home/ana/project@0123abc#egg=experimento_de_disponibilidad
# Editable install with no version control (helpers==1.0)
-e c:\\users\\ana\\helpers
Parcel==0.5
private @ file:///home/ana/private
pywin32==306
"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_of_a_freeze_from_another_system_only_the_other_packages_that_fit_are_installed(project, encoding):
    publish_wheel(project / "index", "private", "private.py", "")  # a stranger's
    requirements = project / "requirements.txt"
    requirements.write_text(FOREIGN_FREEZE, encoding, newline="\r\n")
    content = requirements.read_bytes()
    result = install(project)
    assert (result.returncode, list_installed(project)) == (0, ["breaker-1.0", "parcel-1.0"]), result.stderr
    assert "breaker==0.1 no se puede instalar aquí" in result.stdout
    assert re.findall(r"Se omite (\S+)", result.stdout) == ["-e", "private", "pywin32==306,"]
    assert requirements.read_bytes() == content
    assert install(project).stdout == ""


@pytest.mark.parametrize("line", ["parcel==0.5", "parcel==2.0", "parcel @ file:///C:/conda/parcel/work", ""])
def test_the_suites_own_packages_come_from_its_lock(project, line):
    (project / "requirements.txt").write_text(f"{line}\n")
    result = install(project)
    assert list_installed(project) == ["parcel-1.0"], result.stderr
    assert ("versiones fijadas" in result.stdout) == bool(line)


def test_a_frozen_version_of_another_package_is_kept(project):
    publish_wheel(project / "index", "breaker", "breaker.py", "", "2.0")
    (project / "requirements.txt").write_text("breaker==1.0\nparcel==2.0\n")
    install(project)
    assert list_installed(project) == ["breaker-1.0", "parcel-1.0"]


def test_a_mistyped_name_fails_each_time_and_keeps_the_locked_packages(project):
    for result in (install(project, b"braker\n"), install(project)):
        assert result.returncode == 1
        assert "No se pudieron instalar esas líneas" in result.stderr
    assert list_installed(project) == ["parcel-1.0"]


@pytest.mark.parametrize("requirements", ["parcel==1.0\n", "breaker==1.0\nparcel==1.0\n"], ids=["shipped", "frozen"])
def test_the_suites_own_packages_are_checked_against_the_hashes_of_the_lock(project, requirements):
    with (project / "index/parcel/parcel-1.0-py3-none-any.whl").open("ab") as wheel:
        wheel.write(b"\0")
    (project / "requirements.txt").write_text(requirements)
    assert "DO NOT MATCH THE HASHES" in install(project).stderr
    assert list_installed(project) == []


def test_up_installs_nothing_into_a_venv_that_pip_filled_from_the_shipped_file(project: Path) -> None:
    (project / "breaker.py").touch()
    pip_install = ("-m", "pip", "install", "--index-url", (project / "index").as_uri(), "-r", "requirements.txt")
    subprocess.run([project / "venv/bin/python", *pip_install], cwd=project, capture_output=True, check=True)
    result = run_python(project, "-m", "experimento", "up")
    assert (result.returncode, result.stderr) == (0, "")


def test_up_installs_an_added_line_without_make_and_other_commands_install_nothing(project):
    install(project)
    with (project / "requirements.txt").open("a") as file:
        file.write("breaker\n")
    assert "No module named 'breaker'" in run_python(project, "-m", "experimento", "status").stderr
    result = run_python(project, "-m", "experimento", "--lang", "en", "up")
    assert result.returncode == 0, result.stderr


@pytest.mark.timeout(900)
def test_plain_pip_installs_the_shipped_file_with_an_added_package(tmp_path: Path) -> None:
    requirements = tmp_path / "requirements.txt"
    requirements.write_text((ROOT / "requirements.txt").read_text() + "flask-cors\n")
    python = tmp_path / "venv" / "bin" / "python"
    packaging.run(sys.executable, "-m", "venv", tmp_path / "venv")
    packaging.run(python, "-m", "pip", "install", "--no-compile", "-r", requirements)
    packaging.run(python, "-c", "import flask_cors; from comun import dependencies; dependencies.require()", cwd=ROOT)
