"""Released import paths lead to the moved modules."""

import subprocess
import sys
from importlib import import_module

import pytest

from comun.aliases import MOVED
from comun.installation import ROOT


@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_an_old_path_is_the_same_module_as_the_new_one(old, new):
    assert import_module(old) is import_module(new)
    assert import_module(new).__spec__.name == new


@pytest.mark.parametrize(
    "code",
    [
        "from comun import settings; settings.Settings",
        "import comun.language; comun.language._",
        "from monitor.showing.api import make_api",
        "from monitor.watching import alerts; import monitor.targets.alerts as new; assert alerts is new",
        "from experimento.workload.cli_load import command",
    ],
)
def test_an_old_path_works_as_the_first_import(code):
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)


def test_an_old_path_runs_as_a_program():
    argv = [sys.executable, "-m", "experimento.supervision.nursery"]  # which needs arguments
    assert (
        "supervision/forkserver.py"
        in subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False).stderr
    )
