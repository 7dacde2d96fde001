"""Say which settings come from `.env`, and warn of those that do not reach the suite.

Those are in a role's folder, have a misspelt name, or are set in the terminal of the test.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import fields
from difflib import get_close_matches
from itertools import product
from pathlib import Path

from comun.config import env_files
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.installation import IS_INSTALLED, WORK_DIR
from comun.messages import Role
from comun.text import clean
from experimento.supervision.running import Running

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
        if not value or name not in suite_values or _is_same_value(name, value, suite_values[name]):
            continue
        if path := env_files.origins.get(name):
            yield _("Aviso: la suite arrancó con un {name} distinto del de {file}.", name=name, file=path.name)
        else:
            yield _("Aviso: {name} no cambia la suite desde aquí. Defínala donde la arranca.", name=name)


def describe_env_files(folder: Path = WORK_DIR) -> Iterator[str]:
    """Yield the names that this process took from each file or left to Compose, and warn of a role's own file."""
    for path in (folder / name for name in env_files.FILE_NAMES):
        if names := _join_names(env_files.origins, path):
            yield _("Tomado de {file}: {names}.", file=path.name, names=names)
        if names := _join_names(env_files.left_to_compose, path):
            yield _("No se toma de {file}, por ser para los contenedores: {names}.", file=path.name, names=names)
    role_folders = () if IS_INSTALLED else sorted({role.module.partition(".")[0] for role in Role})
    for role_folder, name in product(role_folders, env_files.FILE_NAMES):
        with suppress(ConfigurationError):
            variables = env_files.read_variables(folder / role_folder / name)
            if not all(variable.startswith("FLASK_") for variable in variables):
                yield _("Aviso: {file} no se aplica. Muévalo a la raíz del proyecto.", file=f"{role_folder}/{name}")


def _join_names(origins: Mapping[str, Path], path: Path) -> str:
    return ", ".join(clean(name) for name, origin in origins.items() if origin == path)


def _is_same_value(variable: str, first: str, second: str) -> bool:
    """Return whether two texts set a variable alike, as `0.5` and `50%` do."""
    first, second = first.strip(), second.strip()
    if not (first and second):
        return first == second
    with suppress(ValueError, ConfigurationError):
        return bool(_PARSERS[variable](first) == _PARSERS[variable](second))
    return first == second
