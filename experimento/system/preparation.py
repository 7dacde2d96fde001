"""Run `[put] prepare`, and put what it prints into a request."""

import re
import uuid
from collections.abc import Mapping
from typing import Any

from comun.errors import ConfigurationError, SuiteError
from comun.i18n.language import N_, _
from comun.secrets import mask
from experimento.system.commands import run_fault_command
from experimento.system.file.schema import PREPARED
from experimento.system.file.shell import is_plain_word
from experimento.system.reading import System
from experimento.system.request.http_request import fill_placeholders

TICK_WARNING = N_(
    "Un tic actúa sobre todas las filas pendientes, y muchas tareas periódicas borran datos. Use una base de datos "
    "de pruebas."
)
_MARK = "{" + PREPARED + "}"
_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")


def prepare_request(system: System) -> dict[str, str]:
    """Create a request's work, and return the values of `{id}` and `{prepared}`. Raises ConfigurationError."""
    put = system.tables.put
    values = {"id": uuid.uuid4().hex}
    if not put.prepare:
        return values
    command = fill_placeholders(put.prepare, values)
    try:
        output = run_fault_command(command, system.folder, key="prepare", only_stdout=True)
    except SuiteError as exc:
        raise ConfigurationError(mask(str(exc), system.secrets)) from exc
    last_line = output.strip().rpartition("\n")[2].strip()  # `manage.py shell` prints a banner first
    if not last_line and _MARK in put.model_dump_json():
        raise ConfigurationError(_("«prepare» no imprimió nada que poner en {mark}", mark=_MARK))
    if _MARK in put.command and not is_plain_word(last_line):
        raise ConfigurationError(_("en «command», {mark} debe ser una palabra sin signos del shell", mark=_MARK))
    return {**values, PREPARED: last_line}


def fill_arguments(arguments: Any, values: Mapping[str, str]) -> Any:
    """Return a task's arguments as JSON data, without placeholders. `["{prepared}"]` becomes `[42]` for an integer."""
    if isinstance(arguments, dict):
        return {fill_placeholders(key, values): fill_arguments(value, values) for key, value in arguments.items()}
    if isinstance(arguments, list):
        return [fill_arguments(value, values) for value in arguments]
    if arguments is None or isinstance(arguments, int | float):
        return arguments
    text = fill_placeholders(str(arguments), values)
    return int(text) if arguments == _MARK and _INTEGER.fullmatch(text) else text
