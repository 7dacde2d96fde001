"""Find in an application's source where it creates and configures its `Celery` object. No code is run or recorded."""

from __future__ import annotations

import ast
import re
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from celery import Celery

SCRIPTS = ("__main__", "__mp_main__")  # the running script, and its alias in multiprocessing
_PACKAGE_FOLDERS = frozenset(("site-packages", "dist-packages", "__pypackages__"))
_CONFIGURES = re.compile(r"(.+?)\.(?:config_from_object|config_from_envvar|add_defaults|conf[.\[].*)")
_LOADS = re.compile(r"\.(?:config_from_\w+|add_defaults|conf\.update)$")
_HINT = re.compile(rb"Celery\w*\(|\.config_from_|\.conf[.\[]")
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


class Site(NamedTuple):
    """The end of the statements that create or configure the application in one function."""

    module: str
    function: str
    variable: str  # empty if the function gives the object no name
    line: int
    indent: str


class _Step(NamedTuple):
    owner: str  # the expression that holds the application
    creates: bool
    loads: bool = False  # many settings at once


def name_module(name: str) -> str:
    """Return the name under which other processes import a module, which differs for the running script."""
    module = sys.modules.get(name)
    if name in SCRIPTS and (file := getattr(module, "__file__", None)):
        return str(getattr(getattr(module, "__spec__", None), "name", None) or Path(file).stem)
    return name


def is_installed(name: str) -> bool:
    """Return whether a module belongs to an installed package. An editable install points to its source instead."""
    file = getattr(sys.modules.get(name), "__file__", None)
    return isinstance(file, str) and not _PACKAGE_FOLDERS.isdisjoint(Path(file).parts)


def configures_at_top_level(name: str, variable: str, *, creating: bool = False) -> bool:
    """Return whether a module's own statements create the application in its variable, or else configure it."""
    module = sys.modules.get(name)
    with suppress(OSError, SyntaxError, ValueError, TypeError):
        tree = ast.parse(Path(getattr(module, "__file__", "")).read_bytes())
        steps = _list_steps(tree.body, module) if module else ()
        return any(step.owner == variable and (step.creates or not creating) for step in steps)
    return False


def find_sites(app: Any, *, is_global: bool) -> list[Site]:
    """Return the functions that may have configured an application last; several if the source does not tell which.

    `is_global` says that a module creates it at its top level, so that no function does.
    """
    loader = str(app.loader_cls).partition(":")[0]
    task_class = getattr(app.task_cls, "__qualname__", "")
    ranked: dict[Site, tuple[bool, ...]] = {}
    for name, module, source in _read_modules():
        for site, creates in _list_sites(name, module, source, is_loader=name == loader):
            is_named = "celery" in site.variable.lower() and site.variable not in vars(module)  # such as a parameter
            is_same = vars(module).get(site.variable) is app or (is_named and not creates and not is_installed(name))
            if name == loader or is_same or (creates and not is_global):
                has_task_class = f"{site.function}.<locals>" in task_class  # as in Flask's documentation
                ranked[site] = (name == loader, has_task_class, not is_installed(name), not creates)
    return [site for site, rank in ranked.items() if rank == max(ranked.values())]


def _read_modules() -> Iterator[tuple[str, ModuleType, bytes]]:
    """Yield the loaded modules that may configure Celery. Of installed ones, only those that import it are read."""
    library = sysconfig.get_path("stdlib")
    for name, module in list(sys.modules.items()):
        if type(module) is not ModuleType or name.partition(".")[0] in ("celery", "celery_accounting"):
            continue
        file = vars(module).get("__file__")
        if not isinstance(file, str) or not file.endswith(".py"):
            continue
        is_foreign = file.startswith(library) or any(folder in file for folder in _PACKAGE_FOLDERS)
        if is_foreign and not any(map(_is_celery, list(vars(module).values()))):
            continue
        with suppress(OSError):
            if _HINT.search(source := Path(file).read_bytes()):
                yield name, module, source


def _is_celery(value: object) -> bool:
    """Return whether a value is Celery's package, its class or an application, without evaluating a lazy proxy."""
    kind: Any = value if issubclass(type(value), type) else type(value)
    return value is sys.modules["celery"] or issubclass(kind, Celery)


def _list_sites(name: str, module: ModuleType, source: bytes, *, is_loader: bool) -> Iterator[tuple[Site, bool]]:
    """Yield the site of each function, and whether that function creates the application.

    A function that only assigns single settings, or that handles a signal, may never run in a publisher.
    """
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError):  # edited since it was imported
        return
    for function in (node for node in ast.walk(tree) if isinstance(node, _FUNCTIONS)):
        steps = [
            step
            for step in _list_steps(function.body, module)
            if is_loader or step.creates or (step.loads and not function.decorator_list)
        ]
        if steps:
            owner, creates, _loads = next((step for step in steps if step.creates), steps[-1])
            last = _find_last_statement(function.body, module, owner)
            indent = source.splitlines()[last.lineno - 1][: last.col_offset].decode(errors="replace")
            variable = owner if indent.isspace() and all(map(str.isidentifier, owner.split("."))) else ""
            yield Site(name_module(name), function.name, variable, last.end_lineno or last.lineno, indent), creates


def _find_last_statement(block: Sequence[ast.stmt], module: ModuleType, owner: str) -> ast.stmt:
    """Return the statement after which the application exists and has all its settings."""

    def touches(statements: Sequence[ast.stmt]) -> bool:
        return any(step.owner == owner for step in _list_steps(statements, module))

    *earlier, last = (statement for statement in block if touches([statement]))
    branches = [branch for branch in _list_blocks(last) if touches(branch)]
    if not earlier and len(branches) == 1 and _Step(owner, creates=True) in _list_steps(branches[0], module):
        return _find_last_statement(branches[0], module, owner)
    return last


def _list_blocks(statement: ast.stmt) -> list[list[ast.stmt]]:
    if isinstance(statement, (*_FUNCTIONS, ast.ClassDef)):
        return []
    handlers = [handler.body for handler in getattr(statement, "handlers", ())]
    return [*(getattr(statement, field, []) for field in ("body", "orelse", "finalbody")), *handlers]


def _list_steps(block: Sequence[ast.stmt], module: ModuleType) -> Iterator[_Step]:
    """Yield what creates or configures an application in a block, outside the functions that it defines."""
    for statement in block:
        for inner in _list_blocks(statement):
            yield from _list_steps(inner, module)
        value = getattr(statement, "value", None)
        targets = getattr(statement, "targets", [statement.target] if isinstance(statement, ast.AnnAssign) else [])
        names = [ast.unparse(target) for target in targets]
        called = ast.unparse(value.func) if isinstance(value, ast.Call) else ""
        known = vars(module).get(called)
        if called.rpartition(".")[2] == "Celery" or (issubclass(type(known), type) and _is_celery(known)):
            yield _Step(min(names, key=len, default=""), creates=True)
            continue
        for text in [called] if isinstance(statement, ast.Expr) else names:
            if match := _CONFIGURES.fullmatch(text):
                yield _Step(match[1], creates=False, loads=text == called and bool(_LOADS.search(text)))
