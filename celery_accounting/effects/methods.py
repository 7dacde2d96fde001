"""Find the class of a running method without reading its frame's variables, which would keep them alive."""

from __future__ import annotations

from inspect import unwrap
from types import CodeType, FunctionType
from typing import Any

_MAX_CACHED = 4_096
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
    method = vars(owner).get(code.co_name)
    if type(method) is classmethod:
        method = method.__func__
    return type(method) is FunctionType and getattr(unwrap(method), "__code__", None) is code
