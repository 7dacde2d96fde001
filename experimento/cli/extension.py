"""Reach the optional package `celery_proof`. Without its folder, the suite has no `diagnose` and no `accept`."""

from collections.abc import Callable
from importlib import import_module
from pkgutil import resolve_name
from typing import Any

COMMANDS: dict[str, tuple[str, str]] = {}  # name: (module, help)
_HOOKS: dict[str, str] = {}

try:
    _extension = import_module("celery_proof.extension")
except ModuleNotFoundError:
    pass
else:
    COMMANDS.update(_extension.COMMANDS)
    _HOOKS.update(_extension.HOOKS)


def find_hook(command: str) -> Callable[..., Any] | None:
    """Return the function that the package adds to one of the suite's commands."""
    return resolve_name(_HOOKS[command]) if command in _HOOKS else None
