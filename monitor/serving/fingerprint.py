"""A fingerprint of the source code that some functions can run."""

import ast
import hashlib
import inspect
import sys
from collections.abc import Iterable
from functools import cache, partial
from types import CodeType, FunctionType, MethodType, ModuleType

# Their source is left out, so that upgrading them does not change the fingerprint.
LIBRARIES = frozenset({*sys.stdlib_module_names, "flask", "werkzeug", "comun"})


def fingerprint(roots: Iterable[object]) -> str:
    """Hash the source of the roots and of every function that they name, directly or not.

    Global names and closure variables are resolved as they are now, so a replaced or decorated function changes the
    digest as an edited one does. Classes and modules count by name. Raises OSError if a source is unavailable.
    """
    parts: set[str] = set()
    pending, seen = list(roots), dict[int, object]()
    while pending:
        value = pending.pop()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        if isinstance(value, type | ModuleType):
            name = f"{value.__module__}.{value.__qualname__}" if isinstance(value, type) else value.__name__
            if not is_library(name):
                parts.add(name)
        elif type(value) is FunctionType and not is_library(value.__globals__.get("__name__", "")):
            source, names = _read(value.__code__)
            parts.add(source)
            pending += [value.__globals__[name] for name in names if name in value.__globals__]
            # Of the closure only callables: the other variables are the collaborators and the settings.
            pending += filter(callable, (cell.cell_contents for cell in value.__closure__ or ()))
        elif isinstance(value, MethodType):
            pending.append(value.__func__)
        elif isinstance(value, partial):
            pending.append(value.func)
        elif callable(value):
            pending += [type(value), inspect.getattr_static(value, "__wrapped__", None)]  # `lru_cache` has one
    return hashlib.sha256("\0".join(sorted(parts)).encode()).hexdigest()[:16]


def is_library(module: str) -> bool:
    """Return whether a module belongs to the standard library, Flask, Werkzeug or `comun`."""
    return module.partition(".")[0] in LIBRARIES


@cache  # keep the first version read: the file may be edited while the process runs
def _read(code: CodeType) -> tuple[str, set[str]]:
    """Return a function's source, decorators included, and the names in it."""
    source = inspect.getsource(code)
    try:
        tree = ast.parse(f"if True:\n{source}" if source[0].isspace() else source)
    except SyntaxError:  # the line of a lambda need not be a statement
        return source, set(code.co_names)
    return source, {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}
