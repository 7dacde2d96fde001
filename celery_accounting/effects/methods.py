"""Find the class of a running method without reading its frame's variables, which would keep them alive."""

from __future__ import annotations

from contextlib import suppress
from types import CodeType, FunctionType
from typing import Any

_MAX_CACHED = 4_096
_MAX_DECORATORS = 6  # a closure may contain its own function
_classes: dict[tuple[str, CodeType], type | None] = {}  # equal code objects may be in different files


def find_class(code: CodeType, namespace: dict[str, Any]) -> type | None:
    """Return the class that defines a method, among its module's globals; None for any other function."""
    if code.co_varnames[:1] not in (("self",), ("cls",)):
        return None
    key = (code.co_filename, code)
    if key not in _classes:
        if len(_classes) >= _MAX_CACHED:
            _classes.clear()
        # `isinstance` would evaluate a lazy object, such as Flask's `request`.
        classes = [value for value in list(namespace.values()) if issubclass(type(value), type)]
        _classes[key] = next((owner for owner in classes if _defines(owner, code)), None)
    return _classes[key]


def _defines(owner: type, code: CodeType) -> bool:
    if hasattr(code, "co_qualname"):  # since Python 3.11
        return code.co_qualname == f"{owner.__qualname__}.{code.co_name}"
    name = code.co_name
    private_name = f"_{owner.__name__.lstrip('_')}{name}"  # `__run` is stored as `_Handler__run`
    members = vars(owner)
    return _is_or_wraps(members.get(name, members.get(private_name)), code, _MAX_DECORATORS)


def _is_or_wraps(method: Any, code: CodeType, depth: int) -> bool:
    """Return whether a method has this code, behind at most `depth` decorators."""
    if type(method) is classmethod:
        method = method.__func__
    if type(method) is not FunctionType:
        return False
    if method.__code__ is code:
        return True
    candidates = [getattr(method, "__wrapped__", None)]
    # A decorator without `functools.wraps` keeps the method only in its closure.
    for cell in method.__closure__ or ():
        with suppress(ValueError):  # the variable has no value
            candidates.append(cell.cell_contents)
    return depth > 0 and any(_is_or_wraps(candidate, code, depth - 1) for candidate in candidates)
