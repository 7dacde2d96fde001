"""Find the files that make up a process's code, without running it: what its command names, and what those import."""

import ast
import os
import re
import warnings
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.util import resolve_name
from pathlib import Path

from experimento.supervision.shipped_code import read_source

# Programs and their configuration. A process may write any other file that it names, such as a log or a database.
_SCRIPT_SUFFIXES = (
    *(".py", ".js", ".mjs", ".cjs", ".ts", ".rb", ".php", ".go", ".java", ".jar", ".lua", ".pl"),
    *(".sh", ".ps1", ".bat", ".cmd"),
)
_CODE_SUFFIXES = (*_SCRIPT_SUFFIXES, ".conf", ".cfg", ".ini", ".toml", ".yaml", ".yml")  # that a command may name
PROGRAM_SUFFIXES = (
    *_SCRIPT_SUFFIXES,
    *(".jsx", ".tsx", ".vue", ".cs", ".kt", ".scala", ".rs", ".c", ".h", ".cpp", ".ex", ".exs", ".erl", ".dart"),
)
_SEPARATOR = re.compile(r"""[\s=,;'"?]+""")
_MODULE = re.compile(r"\w+(?:\.\w+)*")
_MAX_NAMED_FILES = 200  # for one process


def find_named_files(words: Iterable[str], directory: Path, skipped_packages: Iterable[str]) -> set[Path]:
    """Return the files that a command in `directory` names, with the modules of that folder that they import.

    `python replica.py`, `gunicorn shop.web:app` and `nginx -c proxy.conf` each name one. The imports of a file in
    `skipped_packages` are not followed.
    """
    parts = {part for word in words for part in (word, *_SEPARATOR.split(word))}
    paths = [directory / part for part in parts if part.lower().endswith(_CODE_SUFFIXES)]
    modules = [module for part in parts for module in part.split(":") if _MODULE.fullmatch(module)]
    paths += _list_module_paths([*modules, *(f"{module}.__main__" for module in modules)], [directory])

    skipped_folders = {directory / package for package in skipped_packages}
    pending = set(filter(os.path.isfile, paths))  # `Path.is_file` raises for a long name
    named: set[Path] = set()
    while pending and len(named) < _MAX_NAMED_FILES:
        path = min(pending)
        named.add(path)
        if path.suffix == ".py" and skipped_folders.isdisjoint(path.parents):
            name = path.relative_to(directory) if path.is_relative_to(directory) else Path(path.name)
            imports = find_imports(name.as_posix(), read_source(path))
            pending.update(filter(os.path.isfile, _list_module_paths(imports, [directory, path.parent])))
        pending -= named
    return {Path(os.path.normpath(path)) for path in named}


def _list_module_paths(modules: Iterable[str], folders: Iterable[Path]) -> list[Path]:
    names = [name for module in add_parents(modules) for name in list_module_files(module)]
    return [folder / name for folder in folders for name in names]


def list_module_files(module: str) -> list[str]:
    """Return the two files that may hold a module."""
    stem = module.replace(".", "/")
    return [f"{stem}.py", f"{stem}/__init__.py"]


def find_imports(name: str, source: str) -> Iterator[str]:
    """Yield the names that a file imports. In `from a import b`, `a.b` may be a module too."""
    package = ".".join(Path(name).parent.parts)
    for node in _walk_source(source):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):
                module = resolve_name("." * node.level + (node.module or ""), package)
                yield from (f"{module}.{alias.name}" for alias in node.names)


def add_parents(modules: Iterable[str]) -> set[str]:
    """Return the modules with their packages: importing `a.b` also runs `a`."""
    return {module.rsplit(".", depth)[0] for module in modules for depth in range(module.count(".") + 1)}


def _walk_source(source: str) -> Iterator[ast.AST]:
    """Return the nodes of some Python code; none if it does not compile."""
    try:
        with warnings.catch_warnings(action="ignore"):
            return ast.walk(ast.parse(source))
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return iter(())
