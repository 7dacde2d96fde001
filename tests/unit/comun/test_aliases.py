"""Every public name of a release still imports, and takes the arguments that it took."""

import inspect
import subprocess
import sys
from enum import EnumType
from functools import reduce
from importlib import import_module

import pytest

from comun.aliases import MOVED, RENAMED
from comun.installation import ROOT

FIXTURES = ROOT / "tests" / "fixtures"
LAUNCHERS = {
    "monitor.app",
    "monitor.worker",
    "log_manager.app",
    "plataforma_de_mensajes.app",
    "receptor_de_callcenter.app",
}


def read_lines(path):
    return [line.split() for line in path.read_text().splitlines() if not line.startswith("#")]


def find_break(module, entry):
    """Return what is wrong with an entry such as `Bus.send(checks,hop)`, or None."""
    name, _parenthesis, arguments = entry.rstrip(")").partition("(")
    try:
        value = reduce(getattr, name.split("."), import_module(module))
    except ImportError:
        return name
    except AttributeError:  # an Enum may have it only on its members
        owner = getattr(import_module(module), name.partition(".")[0], None)
        return None if isinstance(owner, EnumType) and hasattr(next(iter(owner)), name.partition(".")[2]) else name
    if not arguments or isinstance(value, property | EnumType):  # neither is called with arguments
        return None
    parameters = inspect.signature(value).parameters
    takes_any = any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values())
    missing = [argument for argument in arguments.split(",") if argument not in parameters and not takes_any]
    return f"{name}({','.join(missing)})" if missing else None


@pytest.mark.parametrize("release", ["789c1e5", "a53dd44", "bce1f6a", "0b31c024"])
def test_the_names_of_a_release_work_unless_they_are_listed_as_removed(release):
    removed = {name for (name,) in read_lines(FIXTURES / "removed_names.txt")}
    breaks = [
        f"{module}:{problem}"
        for module, *entries in read_lines(FIXTURES / release / "names.txt")
        for entry in entries
        if module not in LAUNCHERS  # `test_released_programs.py` starts those
        and f"{module}:{entry.partition('(')[0].partition('.')[0]}" not in removed
        and (problem := find_break(module, entry))
    ]
    assert [name for name in breaks if name not in removed] == []


def test_an_old_path_is_the_same_module_as_the_new_one():
    moved = {old: new for old, new in MOVED.items() if old not in RENAMED}
    assert [old for old, new in moved.items() if import_module(old) is not import_module(new)] == []


def test_an_unknown_name_is_still_an_error():
    with pytest.raises(ImportError):
        from monitor.web import nothing  # noqa: F401


@pytest.mark.parametrize(
    "code",
    [
        "from comun import settings; settings.Settings",
        "from monitor import facts; facts.read, facts.nothing",
        "from monitor.watching import alerts; import monitor.targets.alerts as new; assert alerts is new",
        "import observatorio.watch.alerts; from monitor.observability import alerts, watcher; alerts.build_reminder",
        "import observatorio.watch.targets.alerts; from monitor.alerts import is_confirmed_down",
        "from monitor.dashboard import api, json_schema",
        "from receptor_de_callcenter.draws import Bernoulli, obey_bernoulli, prefer_edited_bernoulli",
        "from receptor_de_callcenter.failures import chain",
        "from receptor_de_callcenter.probes import SimulatedProbe, build_probe, simulated, tcp",
        "from experimento.workload.cli_load import command",
        "from experimento.faults.stock import early",  # a module with old names keeps its own `__getattr__`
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
