"""The installer with the real pip and uv, on a local index that is the only source of its packages."""

import hashlib
import shutil
import subprocess
import venv
import zipfile
from pathlib import Path

import pip
import pytest

from comun.installation import ROOT
from tests.support.packaging import UV

pytestmark = pytest.mark.extended
CLOSED_INDEX = "http://127.0.0.1:1/simple"


def publish_wheel(index, name, path, content, version="1.0", *, requirement=""):
    """Put a wheel with one executable file in the index, and return its entry for a lock file."""
    wheel = index / name / f"{name}-{version}-py3-none-any.whl"
    wheel.parent.mkdir(parents=True, exist_ok=True)
    member = zipfile.ZipInfo(path)
    member.external_attr = 0o100755 << 16
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    if requirement:
        metadata += f"Requires-Dist: {requirement}\n"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr(member, content)
        archive.writestr(f"{name}-{version}.dist-info/METADATA", metadata)
        archive.writestr(f"{name}-{version}.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        archive.writestr(f"{name}-{version}.dist-info/RECORD", "")
    links = "".join(f'<a href="{file.name}">{file.name}</a>' for file in wheel.parent.glob("*.whl"))
    (wheel.parent / "index.html").write_text(f"<!DOCTYPE html>{links}")
    return f"{name}=={version} \\\n    --hash=sha256:{hashlib.sha256(wheel.read_bytes()).hexdigest()}\n"


@pytest.fixture
def project(tmp_path):
    """A checkout that locks one package. Its locked uv is a small wheel that calls the real one."""
    (tmp_path / "tools").mkdir()
    shutil.copy(ROOT / "tools" / "install_with_uv.py", tmp_path / "tools")
    index = tmp_path / "index"
    (tmp_path / "requirements.txt").write_text(publish_wheel(index, "parcel", "parcel.py", ""))
    uv_entry = publish_wheel(index, "uv", "uv-1.0.data/scripts/uv", f'#!/bin/sh\nexec "{UV}" "$@"\n')
    (tmp_path / "requirements-dev.txt").write_text(f"urllib3==2\n{uv_entry}    # via the project\nuvicorn==1\n")
    venv.create(tmp_path / "venv", symlinks=True)
    (site_packages,) = tmp_path.glob("venv/lib/*/site-packages")
    (site_packages / "pip").symlink_to(Path(pip.__file__).parent)  # ensurepip would take seconds
    return tmp_path


def install(project, pip_conf, uv=UV, **variables):
    (project / "pip.conf").write_text(pip_conf.format(index=(project / "index").as_uri(), closed=CLOSED_INDEX))
    environment = {"PATH": str(project), "HOME": str(project), "PIP_CONFIG_FILE": "pip.conf", **variables}
    command = [project / "venv" / "bin" / "python", "tools/install_with_uv.py", "requirements.txt", uv]
    return subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)


def list_installers(project):
    records = project.glob("venv/lib/*/site-packages/*.dist-info/INSTALLER")
    return {record.parent.name.partition("-")[0]: record.read_text().strip() for record in records}


def test_pip_installs_the_locked_uv_and_uv_installs_the_rest(project):
    result = install(project, "[global]\nindex-url = {index}", uv="uv", PIP_USER="1")
    assert result.returncode == 0, result.stderr
    assert list_installers(project) == {"uv": "pip", "parcel": "uv"}


@pytest.mark.parametrize(
    "pip_conf",
    [
        "[global]\nindex-url = {closed}\nquiet = 1\n[install]\nindex-url = {index}",
        "[global]\nindex-url = {index}/uv\nextra-index-url =\n  {index}/parcel\n  {index}",
        "[global]\nindex-url = {closed}\nno-index = yes\nfind-links =\n  {index}/uv\n  {index}/parcel",
    ],
)
def test_uv_downloads_from_where_pip_would(project, pip_conf):
    result = install(project, pip_conf)
    assert list_installers(project) == {"parcel": "uv"}, result.stderr


@pytest.mark.parametrize("variable", ["PIP_INDEX_URL", "UV_DEFAULT_INDEX"])
def test_a_variable_overrides_the_index_of_pips_file(project, variable):
    result = install(project, "[install]\nindex-url = {closed}", **{variable: (project / "index").as_uri()})
    assert list_installers(project) == {"parcel": "uv"}, result.stderr


@pytest.mark.parametrize("package", ["uv", "parcel"])
def test_a_wheel_with_another_hash_is_not_installed(project, package):
    (wheel,) = project.glob(f"index/{package}/*.whl")
    with zipfile.ZipFile(wheel, "a") as archive:
        archive.writestr("added.py", "")
    result = install(project, "[global]\nindex-url = {index}", uv="uv")
    assert result.returncode == 1
    assert package not in list_installers(project)
    assert "Traceback" not in result.stderr


def test_the_password_of_a_mistyped_index_is_not_shown(project):
    result = install(project, "[global]\nindex-url = http://ana:hunter2@127.0.0.1:1x/simple")
    assert result.returncode == 1
    assert "hunter2" not in result.stdout + result.stderr
