"""Keep released import paths and names working after they move. The table is `aliases.txt`.

An old module path yields the same module object as the new one, and `python -m OLD_PATH` runs it. An old name resolves
on first use. A moved module that also has names of its own in the table is a proxy: those names lead to adapters.
Project code uses only the new ones. This module runs on old Pythons, because importing `comun` loads it.
"""

import sys
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any


def _read_table() -> "tuple[dict[str, str], dict[str, dict[str, str]]]":
    lines = Path(__file__).with_suffix(".txt").read_text(encoding="utf-8").splitlines()
    modules: dict[str, str] = {}
    names: dict[str, dict[str, str]] = {}
    for old, new in (line.split() for line in lines if line and not line.startswith("#")):
        module, _colon, name = old.partition(":")
        if name:
            names.setdefault(module, {})[name] = new
        else:
            modules[module] = new
    return modules, names


MOVED, RENAMED = _read_table()  # old module -> new module; module -> old name -> `module:name`


class _AliasFinder:
    """Finder of the modules in the table, and loader of the moved ones."""

    def find_spec(
        self, name: str, path: "Sequence[str] | None" = None, _target: "ModuleType | None" = None
    ) -> "ModuleSpec | None":
        if name in MOVED:
            return ModuleSpec(name, self, origin=_find_new_spec(name).origin)  # type: ignore[arg-type]
        if name not in RENAMED:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None or spec.origin is None:  # its names went to several modules; a leftover folder does not count
            return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]
        spec.loader = _RenamingLoader(name, spec.origin)
        return spec

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        if module.__name__ in RENAMED:
            _add_old_names(module)
        else:  # the import system returns the module that it finds in `sys.modules`
            sys.modules[module.__name__] = import_module(MOVED[module.__name__])

    def get_code(self, name: str) -> Any:
        """Return the new module's code, for `python -m`."""
        return _find_new_spec(name).loader.get_code(MOVED[name])


class _RenamingLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _add_old_names(module)


def _find_new_spec(old_name: str) -> Any:
    return find_spec(MOVED[old_name])


def _add_old_names(module: ModuleType) -> None:
    own_getattr = vars(module).get("__getattr__")
    vars(module)["__getattr__"] = partial(_resolve_old_name, module.__name__, own_getattr)


def _resolve_old_name(module: str, own_getattr: "Callable[[str], Any] | None", name: str) -> Any:
    if name not in RENAMED[module]:
        if own_getattr:
            return own_getattr(name)
        if module in MOVED:
            return getattr(import_module(MOVED[module]), name)
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    new_module, _colon, new_name = RENAMED[module][name].partition(":")
    return getattr(import_module(new_module), new_name) if new_name else import_module(new_module)


def install() -> None:
    """Put the finder first: the path finder would load a second copy of a module in a renamed package."""
    sys.meta_path.insert(0, _AliasFinder())
