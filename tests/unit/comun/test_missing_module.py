"""The cure for a module that a role cannot import."""

import json
import subprocess
import sys

import pytest

from comun.messaging import missing_module
from comun.messaging.missing_module import find_import_cure
from comun.store.role_errors import ErrorKind, ImportCure, RoleError, describe_errors, parse_error


@pytest.fixture
def tasks(tmp_path, monkeypatch):
    """A role's file, beside a module and a folder of the user's."""
    monkeypatch.setattr(missing_module, "ROOT", tmp_path)
    (tmp_path / "role/helpers").mkdir(parents=True)
    for name in ("role/utils.py", "role/helpers/text.py"):
        (tmp_path / name).write_text("value = 7\nother = 8\n")
    return tmp_path / "role/tasks.py"


@pytest.mark.parametrize(
    ("module", "statement", "use"),
    [
        ("utils", "import utils", "utils.value"),
        ("utils", "import utils as tools", "tools.value"),
        ("utils", "import os, utils", "os and utils.value"),
        ("utils", "from utils import (\n    value as seven,\n    other,\n)", "seven"),
        ("utils", "from utils import *", "value"),
        ("helpers", "import helpers.text", "helpers.text.value"),
        ("helpers", "import helpers.text as text", "text.value"),
        ("helpers", "from helpers.text import value", "value"),
    ],
)
def test_the_advised_import_binds_the_same_names_from_the_root(tasks, module, statement, use):
    tasks.write_text(f"import sys\n{statement}\n")
    cure = find_import_cure(module, tasks, 2)
    tasks.write_text(f"{cure.statement}\nassert ({use}) == 7\n")
    subprocess.run(
        [sys.executable, "-ISc", "import sys; sys.path.append('.'); import role.tasks"],
        cwd=tasks.parents[1],
        check=True,
    )


@pytest.mark.parametrize("module", ["comun.nothing", "winreg", "flask", ""])
def test_no_installation_is_advised_for_what_pip_cannot_cure(tasks, module):
    assert find_import_cure(module, tasks, 1) is None


def test_a_cure_survives_the_store_and_replaces_the_advice_to_fix_the_code():
    cure = ImportCure("pybreaker", environment="/srv/venv", command="/srv/venv/bin/python -m pip install pybreaker")
    error = RoleError("platform", ErrorKind.START, "ModuleNotFoundError", ["tasks.py:3"], 1.0, 0.0, cure)
    stored = parse_error(json.loads(json.dumps(error.to_json())))
    _error, advice, restart = describe_errors([stored], ["platform"])
    assert "/srv/venv," in advice
    assert advice.endswith(cure.command)
    assert restart == "Después, reinicie el proceso con: python -m experimento restart platform"


def test_a_common_module_is_installed_under_its_projects_name(tasks):
    assert find_import_cure("cv2", tasks, 1).command.endswith("install opencv-python")
