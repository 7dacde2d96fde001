"""The suite with a no-op Flask hook, which disables the fast path so that every check goes through Flask."""

import shutil
from pathlib import Path

from benchmarks.contestants import Running, suite
from benchmarks.stand import Stand
from comun.installation import ROOT
from comun.messages import Role

PACKAGES = {
    "celery_accounting",
    "comun",
    "experimento",
    "observatorio",
    *(role.module.partition(".")[0] for role in Role),
}
HOOK = "\napp.before_request(lambda: None)\n"


def copy_project(folder: Path) -> dict[str, str]:
    """Copy the suite's packages to `folder`; return the environment variables that make Python import the copy."""
    for package in PACKAGES:
        shutil.copytree(ROOT / package, folder / package)
    return {"PYTHONPATH": str(folder), "PYTHONSAFEPATH": "1"}


def start(stand: Stand) -> Running:
    """Start a copy of the suite that has the hook at the end of `monitor/app.py`."""
    project = stand.directory / "project"
    variables = copy_project(project)
    with (project / "monitor" / "app.py").open("a") as launcher:
        launcher.write(HOOK)
    return suite.start(stand, **variables)
