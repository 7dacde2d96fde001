"""Rules about the source that import-linter cannot express; the import rules are in .importlinter."""

import ast
import os
import subprocess
import sys
from collections.abc import Iterator
from configparser import ConfigParser
from importlib.machinery import PathFinder
from pathlib import Path
from typing import NamedTuple

import pytest

from comun.messages import Role
from tests.areas import list_source_files

ROOT = Path(__file__).parents[2]
ROLES = ("monitor", "plataforma_de_mensajes", "receptor_de_callcenter", "log_manager")
LAUNCHERS = {role.module for role in Role} | {"monitor.wiring"}
PACKAGES = ("celery_accounting", "celery_proof", "comun", "experimento", "observatorio", *ROLES)
CLOCKS = {"now", "utcnow", "today"}
CHANCE = {"random.Random"}  # what a pure module may know of it: the type of an argument
# What connects, opens, starts or reads the clock as soon as it is called.
DOES_SOMETHING = {
    *("Bus", "Celery", "Intake", "Ledger", "Popen", "Random", "Redis", "Thread", "connect", "create_app", "from_url"),
    *("load", "load_or_exit", "SuiteCelery", "monotonic", "now", "open", "run", "time", "time_ns"),
}


class Module(NamedTuple):
    path: Path
    tree: ast.Module
    nodes: list[ast.AST]  # all of the tree's

    @property
    def package(self) -> str:
        return self.path.relative_to(ROOT).parts[0]

    @property
    def is_launcher(self) -> bool:
        return self.name in LAUNCHERS

    @property
    def name(self) -> str:
        """As it is imported."""
        return ".".join(self.path.relative_to(ROOT).with_suffix("").parts)

    def __str__(self) -> str:
        return str(self.path.relative_to(ROOT))

    def imports(self) -> Iterator[str]:
        """The full name of everything imported, wherever the import stands."""
        for node in self.nodes:
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                assert node.level == 0, f"{self}: relative import"  # a launcher's folder is no package
                yield from (f"{node.module}.{alias.name}" for alias in node.names)


def read(path: Path) -> Module:
    tree = ast.parse(path.read_text())
    return Module(path, tree, list(ast.walk(tree)))


@pytest.fixture(scope="module")
def modules() -> list[Module]:
    """A hundred thousand nodes, let go after these tests: every collection of garbage visits them."""
    return [read(path) for path in list_source_files(ROOT, PACKAGES)]


def calls_at_import(tree: ast.Module) -> Iterator[str]:
    """The names of what is called when the module is imported: not inside a function, nor under `__main__`."""
    waiting: list[ast.AST] = [*tree.body]
    while waiting:
        node = waiting.pop()
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            waiting += [*node.decorator_list, node.args]
        elif isinstance(node, ast.If) and "__main__" in ast.unparse(node.test):
            continue
        elif not isinstance(node, ast.Lambda):
            if isinstance(node, ast.Call):
                yield node.func.attr if isinstance(node.func, ast.Attribute) else ast.unparse(node.func)
            waiting += ast.iter_child_nodes(node)


def test_there_are_modules_to_look_at(modules: list[Module]) -> None:
    assert {module.package for module in modules} == set(PACKAGES)


def test_what_another_package_uses_says_what_it_does(modules: list[Module]) -> None:
    """Of a helper that only its own package calls, the name has to be enough."""
    used = {
        name
        for module in modules
        for name in module.imports()
        if name.split(".")[0] in PACKAGES and not name.startswith(module.name.rpartition(".")[0] + ".")
    }
    silent = [
        f"{module.name}.{node.name}"
        for module in modules
        for node in module.tree.body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
        and f"{module.name}.{node.name}" in used
        and not ast.get_docstring(node)
    ]
    assert silent == []


def test_the_environment_is_read_for_the_settings_the_language_and_the_shell_only(modules: list[Module]) -> None:
    readers = {
        str(module)
        for module in modules
        for node in module.nodes
        if (isinstance(node, ast.Attribute) and ast.unparse(node) in {"os.environ", "os.environb", "os.getenv"})
        or (
            isinstance(node, ast.ImportFrom)
            and node.module == "os"
            and {a.name for a in node.names} & {"environ", "getenv"}
        )
    }
    used_before_the_settings = {"comun/i18n/language.py", "comun/quoting.py"}
    settings = {"comun/config/settings.py", "comun/config/env_files.py", "celery_accounting/settings.py"}
    assert readers == {*settings, *used_before_the_settings}


def test_no_module_of_a_role_is_named_like_an_installed_one(modules: list[Module]) -> None:
    """A role's folder comes first on the path of `cd monitor && celery -A app.celery worker`."""
    elsewhere = [entry for entry in sys.path if Path(entry or ".").resolve() != ROOT]
    top = [path for role in ROLES for path in (*(ROOT / role).glob("*.py"), *(ROOT / role).glob("*/__init__.py"))]
    names = {path.parent.name if path.stem == "__init__" else path.stem: str(path) for path in top}
    names = {name: where for name, where in names.items() if name not in ROLES} | {name: name for name in PACKAGES}
    taken = {
        where
        for name, where in names.items()
        if name in sys.stdlib_module_names or PathFinder.find_spec(name, elsewhere)
    }
    assert taken == set()


def test_every_role_can_be_found_from_the_root() -> None:
    assert [role for role in ROLES if not (ROOT / role / "__init__.py").is_file()] == []


def test_what_an_import_calls_is_seen_and_what_it_only_defines_is_not() -> None:
    source = """
a = Bus(1)
@task(connect())
def f(x=load()):
    return open("no")
class C:
    b = time.time()
    def g(self): Thread()
h = lambda: Redis()
if __name__ == "__main__":
    run()
"""
    assert set(calls_at_import(ast.parse(source))) == {"Bus", "task", "connect", "load", "time"}


def test_nothing_happens_at_import_but_in_launchers(modules: list[Module]) -> None:
    doing = {
        f"{module} calls {name}"
        for module in modules
        if not module.is_launcher
        for name in calls_at_import(module.tree)
        if name in DOES_SOMETHING
    }
    assert doing == set()


def test_no_text_is_translated_at_import(modules: list[Module]) -> None:
    """It would stay in the language of that moment."""
    translating = {module.name for module in modules if {"_", "ngettext"} & set(calls_at_import(module.tree))}
    assert translating == set()


def test_a_module_of_a_role_imports_whatever_the_settings() -> None:
    code = "import log_manager.lines, monitor.results, plataforma_de_mensajes.tasks, receptor_de_callcenter.tasks"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, env={**os.environ, "RECEPTOR_SEED": "abc"}, check=True)


def test_nobody_imports_a_launcher(modules: list[Module]) -> None:
    importers = {
        str(module)
        for module in modules
        for name in module.imports()
        if name in LAUNCHERS or name.rpartition(".")[0] in LAUNCHERS
    }
    # `celery -A log_manager.celery` is a fixed command; the monitor's API stands on what its worker is made of.
    assert importers == {"log_manager/__init__.py", "monitor/app.py", "monitor/wiring.py"}


def test_pure_modules_read_no_clock_and_draw_no_random_numbers(modules: list[Module]) -> None:
    contracts = ConfigParser()
    contracts.read(ROOT / ".importlinter")
    names = contracts["importlinter:contract:pure"]["source_modules"].split()
    pure = [module for module in modules if module.name in names or module.name.rpartition(".")[0] in names]
    assert {module.name.removesuffix(".__init__") for module in pure} >= set(names)
    clocks = [
        f"{module} calls {ast.unparse(node)}"
        for module in pure
        for node in module.nodes
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in CLOCKS
    ]
    chance = [
        f"{module} uses {used}"
        for module in pure
        for node in module.nodes
        if isinstance(node, ast.Attribute) and (used := ast.unparse(node)).startswith("random.") and used not in CHANCE
    ]
    assert clocks + chance == []
