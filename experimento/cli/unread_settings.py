"""Warn of settings that do not reach the suite, which would then run another experiment than its user thinks.

They are in a `.env` or `.flaskenv`, have a misspelt name, or are set in the terminal of the test.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import fields
from difflib import get_close_matches
from pathlib import Path

from comun.config.settings import Settings, may_hold_secret
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import text_reader
from comun.messages import Role
from comun.quoting import spell_export
from comun.text import clean
from experimento.supervision.running import Running
from experimento.system.file import env_file

FILE_NAMES = (".env", ".flaskenv")
_PARSERS = {item.metadata["variable"]: item.metadata["parse"] for item in fields(Settings)}
_PARSERS |= {item.metadata["file"]: str for item in fields(Settings) if item.metadata["file"]}
_RECEPTOR_SETTINGS = [name for name in _PARSERS if name.startswith("RECEPTOR_")]  # no other program has this prefix


def describe_misspelt_settings(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each variable such as `RECEPTOR_AVAILABILTY` or `receptor_availability`."""
    for name in sorted(environment.keys() - _PARSERS.keys()):
        for setting in get_close_matches(name.upper(), _RECEPTOR_SETTINGS, n=1, cutoff=0.9):
            yield _("Aviso: {name} no es un ajuste de la suite. ¿Quiso escribir {setting}?", name=name, setting=setting)


def describe_settings_of_other_terminal(suite: Running, environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each of this terminal's receptor settings that the supervised receptor did not start with."""
    if Role.CALLCENTER.id not in suite.processes:
        return
    suite_values = {**Settings().environment({}), **suite.receptor}
    for name in _RECEPTOR_SETTINGS:
        value = environment.get(name, "").strip()
        if value and name in suite_values and not _is_same_value(name, value, suite_values[name]):
            yield _("Aviso: {name} no cambia la suite desde aquí. Defínala donde la arranca.", name=name)


def describe_unread_settings(folder: Path, environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each such file, in `folder` or in a role's, whose settings differ from the environment's."""
    role_folders = dict.fromkeys(role.module.partition(".")[0] for role in Role)
    for name in (Path(role_folder, file_name) for role_folder in ("", *role_folders) for file_name in FILE_NAMES):
        values = _read_valid_lines(folder / name)
        if "COMPOSE_FILE" in values:  # the file is for Docker Compose
            continue
        exports = [
            _format_export(variable, value)
            for variable, value in values.items()
            if variable in _PARSERS and not _is_same_value(variable, value, environment.get(variable, ""))
        ]
        if exports:
            warning = _(
                "Aviso: la suite no lee {file}, así que no aplica sus ajustes. Para aplicarlos, deténgala, escriba "
                "esto en esta terminal y arránquela de nuevo:",
                file=name.as_posix(),
            )
            yield "\n  ".join([warning, *exports])


def _read_valid_lines(path: Path) -> dict[str, str]:
    """Return a file's variables. Other tools own its syntax, so a line that we cannot read hides no other."""
    try:
        if not path.is_file():  # `.env` may be a virtual environment, or a password manager's pipe
            return {}
        with path.open("rb") as stream:
            content = text_reader.read_bounded(stream, path, text_reader.DOCUMENT_LIMIT)
        # PowerShell 5 appends UTF-16 to any file. Without its mark and its null bytes, that reads as Windows-1252.
        text = text_reader.decode(content[text_reader.detect_encoding(content)[1] :].replace(b"\0", b""))
    except (OSError, ConfigurationError):
        return {}
    values: dict[str, str] = {}
    for line in text.splitlines():
        with suppress(ConfigurationError):
            values |= env_file.parse(line, path, allows_any_value=True)
    return values


def _is_same_value(variable: str, first: str, second: str) -> bool:
    """Return whether two texts set a variable alike, as `0.5` and `50%` do."""
    first, second = first.strip(), second.strip()
    if not (first and second):
        return first == second
    with suppress(ValueError, ConfigurationError):
        return bool(_PARSERS[variable](first) == _PARSERS[variable](second))
    return first == second


def _format_export(variable: str, value: str) -> str:
    shown_value = _("<su valor>") if may_hold_secret(variable, value) else clean(value)
    return spell_export(variable, shown_value)
