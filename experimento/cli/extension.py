"""Reach the optional package `celery_proof`. Without its folder, the suite has no `diagnose` and no `accept`."""

from collections.abc import Callable
from importlib import import_module
from pkgutil import resolve_name
from typing import Any

import click

from comun.i18n.language import _

COMMANDS: dict[str, tuple[str, str]] = {}  # name: (module, help)
_HOOKS: dict[str, str] = {}

try:
    _extension = import_module("celery_proof.extension")
except ModuleNotFoundError:
    pass
else:
    COMMANDS.update(_extension.COMMANDS)
    _HOOKS.update(_extension.HOOKS)


def refuse_without_package(name: str) -> None:
    """Raise UsageError if `name` is one of the package's commands or options, and its folder is missing."""
    if not COMMANDS and name in ("diagnose", "accept", "--diagnosis"):
        raise click.UsageError(_("{name} necesita la carpeta celery_proof/, que no está en esta copia.", name=name))


def find_hook(command: str) -> Callable[..., Any] | None:
    """Return the function that the package adds to one of the suite's commands."""
    return resolve_name(_HOOKS[command]) if command in _HOOKS else None
