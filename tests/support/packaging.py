"""Build and install the project as its users do, outside the checkout."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from comun.config.env_files import SKIP_FILES
from comun.installation import ROOT
from tests.support import shared
from tests.support.waiting import missing

UV = Path(sys.executable).with_name("uv")
LOCKS = ROOT / "tests" / "locks"
CELERY_VERSIONS = ("5.2", "5.4", "5.7")  # their locks also have Django and the green pools
_OURS = ("BROKER_URL", "VAR_DIR", "LOGS_DIR", "RUNS_DIR", "MONITOR_", "EXPERIMENT", "PYTHONPATH", "VIRTUAL_ENV")


def user_environment(**variables):
    """Return the environment of a user's terminal: no settings of the suite, and no path to the checkout."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(_OURS)}
    path = [folder for folder in kept["PATH"].split(os.pathsep) if Path(folder) != UV.parent]
    kept["UV_BUILD_CONSTRAINT"] = (LOCKS / "build.txt").as_uri()  # uv would split a path at its spaces
    kept |= SKIP_FILES
    return kept | {"PATH": os.pathsep.join(path)} | {name: str(value) for name, value in variables.items()}


def run(*argv, **options):
    """Run a command that has to succeed, and return its output."""
    options.setdefault("env", user_environment())
    done = subprocess.run(argv, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def find_python(*versions):
    """Return the first of these Pythons that pyenv or uv has."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    for version in versions:
        found = subprocess.run([UV, "python", "find", version], capture_output=True, text=True, check=False)
        if paths := [*pyenv.glob(f"versions/{version}.*/bin/python"), *found.stdout.splitlines()]:
            return paths[0]
    return missing(f"Python {versions[0]} is not installed: uv python install {versions[0]}")


def install_celery(folder, version, base_python=None):
    """Create an environment from the lock of a Celery version, and return its Python. Celery 5.2 gets the oldest."""
    python = folder / "bin" / "python"
    base_python = base_python or (find_python("3.9") if version == "5.2" else sys.executable)
    run(UV, "venv", "--python", base_python, folder)
    run(UV, "pip", "sync", "--python", python, LOCKS / f"celery-{version}.txt")
    return python


def share_celery(version):
    """Return the Python of the run's one environment with a Celery version. A test must not change it."""
    with shared.lock_folder(f"celery-{version}") as folder:
        if not (folder / "installed").exists():
            install_celery(folder / "venv", version)
            (folder / "installed").touch()
    return folder / "venv" / "bin" / "python"


def install_lock(name, folder):
    """Install a lock of tests/locks into a folder, for the PYTHONPATH of this environment's Python."""
    run(UV, "pip", "install", "--python", sys.executable, "--target", folder, "--no-deps", "-r", LOCKS / f"{name}.txt")
    return folder


def git_repository(folder):
    """Commit the working tree, without its ignored files, to a new repository; return its URL."""
    for name in run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT).split("\0"):
        if (ROOT / name).is_file():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, folder / name)
    identity = ("-c", "user.name=test", "-c", "user.email=test@example.invalid", "-c", "commit.gpgsign=false")
    for words in (("init",), ("add", "."), ("commit", "-m", "Copy")):
        run("git", "-c", "core.compression=0", *identity, *words, cwd=folder)
    return folder.as_uri()


def locked_versions(folder):
    """Write the lock's versions as a constraints file, so that a new release of a dependency changes no test."""
    pins = re.findall(r"^([\w.-]+)(?:\[.*?\])?(==[^\\\n]+)", (ROOT / "requirements-dev.txt").read_text(), re.MULTILINE)
    path = folder / "constraints.txt"
    path.write_text("".join(f"{name}{version}\n" for name, version in pins))
    return path
