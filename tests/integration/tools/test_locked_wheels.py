"""The lock needs no compiler on any supported Python, according to the package index."""

import os
import subprocess
import sys

import pytest

from comun.installation import ROOT
from comun.pythons import NEWEST, OLDEST, Python, explain_unsupported

pytestmark = [
    pytest.mark.extended,
    pytest.mark.parametrize("version", [f"3.{minor}" for minor in range(OLDEST[1], NEWEST[1] + 1)]),
]


def resolve_wheels(folder, version, platform):
    command = [sys.executable, "-m", "uv", "pip", "install", "--dry-run", "--no-deps", "--only-binary=:all:"]
    command += ["--target", folder, "--python-version", version, "--python-platform", platform]
    command += ["-r", ROOT / "requirements.lock"]
    environment = {**os.environ, "MACOSX_DEPLOYMENT_TARGET": "15.0"}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "platform", ["x86_64-pc-windows-msvc", "x86_64-apple-darwin", "aarch64-apple-darwin", "aarch64-manylinux_2_39"]
)
def test_every_locked_package_has_a_wheel(tmp_path, version, platform):
    resolution = resolve_wheels(tmp_path, version, platform)
    assert resolution.returncode == 0, resolution.stderr


@pytest.mark.parametrize("glibc", [38, 39])
def test_a_glibc_is_refused_exactly_when_it_lacks_a_wheel(tmp_path, version, glibc):
    python = Python("python3", version, "linux-x86_64", f"2.{glibc}", False, True, True)
    resolution = resolve_wheels(tmp_path, version, f"x86_64-manylinux_2_{glibc}")
    assert bool(explain_unsupported(python)) == bool(resolution.returncode), resolution.stderr
