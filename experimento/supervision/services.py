"""A user's own workers and services: read their TOML file, and turn each into a supervised process."""

import os
import re
import shlex
import shutil
import socket
import sysconfig
import time
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from comun.inputs import quantities, toml_reader
from comun.messages import Role
from comun.text import clean
from experimento.supervision.plan import WORKERS, ChildSpec

SETTLE = 1.0  # seconds that a service must run to count as ready; also bounds how often it can be restarted
_NAME = re.compile(r"[a-z][a-z0-9_-]{0,31}")  # it becomes the name of a log file
_RESERVED = re.compile("|".join(("suite", "broker", r"callcenter-\d+", *(role.id for role in Role))))
_SHELL_OPERATORS = {"|", "||", "&", "&&", ";", "<", ">", ">>", "2>&1"}


@dataclass(frozen=True, slots=True)
class Service:
    """One `[services.NAME]` table."""

    name: str
    command: tuple[str, ...]
    directory: Path
    env: Mapping[str, str] = field(default_factory=dict)
    ready_text: str = ""  # it is ready once its output has this text
    ready_port: int = 0  # it is ready once this port of localhost accepts connections
    reload: bool = True  # whether `up --reload` restarts it


def _is_text(value: object) -> bool:
    return isinstance(value, str) and "\0" not in value


def _is_command(value: object) -> bool:
    return _is_text(value) or (isinstance(value, list) and all(map(_is_text, value)))


def _is_environment(value: object) -> bool:
    return isinstance(value, dict) and all(
        name and "=" not in name and _is_text(name) and _is_text(text) for name, text in value.items()
    )


_KEYS: dict[str, tuple[Callable[[Any], bool], str]] = {  # key: validator and description of valid values
    "command": (_is_command, N_("un texto o una lista de textos")),
    "directory": (_is_text, N_("un texto")),
    "env": (_is_environment, N_("una tabla de textos")),
    "ready_text": (lambda value: _is_text(value) and bool(value), N_("un texto no vacío")),
    "ready_port": (lambda value: type(value) is int and 0 < value < 65_536, N_("un puerto, entre 1 y 65535")),
    "reload": (lambda value: isinstance(value, bool), N_("true o false")),
}


def read(path: Path, environment: Mapping[str, str]) -> list[Service]:
    """Read and validate the file; programs are looked up in the `environment`'s PATH. Raises ConfigurationError."""
    document = _parse(path)
    for key in document.keys() - {"services"}:
        raise ConfigurationError(
            _("{path}: clave desconocida «{key}»; cada servicio va en [services.NOMBRE]", path=path, key=clean(key))
        )
    tables = document.get("services", {})
    if not isinstance(tables, dict) or not all(isinstance(table, dict) for table in tables.values()):
        raise ConfigurationError(_("{path}: cada servicio debe ser una tabla [services.NOMBRE]", path=path))
    services = []
    for name, table in tables.items():
        try:
            services.append(_service(name, table, path.absolute().parent, environment))
        except ValueError as exc:
            raise ConfigurationError(f"{path}, [services.{clean(name)}]: {exc}") from exc
    return services


def _parse(path: Path) -> dict[str, Any]:
    try:
        return toml_reader.parse(toml_reader.read(path), path)
    except tomllib.TOMLDecodeError as exc:
        raise ConfigurationError(_("{path}: no es TOML válido: {why}", path=path, why=exc)) from exc


def _service(name: str, table: Mapping[str, Any], folder: Path, environment: Mapping[str, str]) -> Service:
    """Validate one table. Raises ValueError with the message for the user."""
    if not _NAME.fullmatch(name):
        raise ValueError(_("el nombre lleva hasta 32 minúsculas, cifras, «-» o «_», y empieza por una letra"))
    if _RESERVED.fullmatch(name):
        raise ValueError(_("ese nombre es de un proceso de la suite"))
    table = {key: _quantity(key, value) for key, value in table.items()}
    for key, value in table.items():
        if key not in _KEYS:
            known = ", ".join(get_close_matches(key, _KEYS, n=1) or _KEYS)
            raise ValueError(_("clave desconocida «{key}»; ¿quiso decir {known}?", key=clean(key), known=known))
        is_valid, wanted = _KEYS[key]
        if not is_valid(value):
            raise ValueError(_("{key} debe ser {wanted}", key=key, wanted=_(wanted)))
    directory = folder / table.get("directory", "")
    if not os.path.isdir(directory):  # noqa: PTH112 - Path.is_dir raises for a name that is too long
        raise ValueError(_("no existe el directorio {directory}", directory=directory))
    command = _split(table.get("command", ""))
    search_path = {**environment, **table.get("env", {})}.get("PATH")
    if not shutil.which(directory / command[0] if os.sep in command[0] else command[0], path=search_path):
        raise ValueError(_("no se encuentra el programa «{program}», o no es ejecutable", program=clean(command[0])))
    return Service(name, **{**table, "command": command, "directory": directory})


def _quantity(key: str, value: object) -> object:
    """Read a port or a switch that is given as text; None if it is invalid."""
    if key == "ready_port":
        return quantities.or_none(quantities.count, value)
    return quantities.or_none(quantities.boolean, value) if key == "reload" else value


def _split(command: str | list[str]) -> tuple[str, ...]:
    try:
        words = shlex.split(command) if isinstance(command, str) else command
    except ValueError as exc:
        raise ValueError(_("command tiene unas comillas sin cerrar")) from exc
    if not words:
        raise ValueError(_("falta command"))
    if isinstance(command, str) and _SHELL_OPERATORS.intersection(shlex.split(command, posix=False)):
        raise ValueError(_('command no pasa por un shell; para usar uno: ["sh", "-c", "…"]'))
    return tuple(words)


def base_environment(settings: Settings) -> dict[str, str]:
    """Return the environment of every service: the suite's settings, the broker's address among them.

    The suite's own scripts come first on PATH, so `python` and `celery` work without an activated virtual environment.
    """
    environment = settings.environment()
    environment["PATH"] = os.pathsep.join((sysconfig.get_path("scripts"), environment.get("PATH", os.defpath)))
    environment["PYTHONUNBUFFERED"] = "1"  # its output is a pipe
    return environment


def _celery_variables(url: str) -> dict[str, str]:
    """Return the environment variables that point a plain Celery application at a broker.

    The `celery` command copies BROKER_URL over CELERY_BROKER_URL and does not support `unix://`. The read and write
    URLs take precedence over both.
    """
    if url.startswith("unix://"):
        url = "redis+socket" + url.removeprefix("unix").replace("?db=", "?virtual_host=")
    return dict.fromkeys(("CELERY_BROKER_URL", "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL"), url)


def spec(service: Service, environment: Mapping[str, str]) -> ChildSpec:
    """Return the process spec of a service."""
    url = service.env.get("CELERY_BROKER_URL") or service.env.get("BROKER_URL")
    if not url and not environment["BROKER_URL"].startswith("sentinel://"):  # those need transport options, too
        url = environment["BROKER_URL"]
    return ChildSpec(
        service.name,
        service.command,
        WORKERS,
        _Readiness(service.ready_port),
        is_service=True,
        directory=service.directory,
        environment={**environment, **(_celery_variables(url) if url else {}), **service.env},
        ready_text=service.ready_text,
        reloads=service.reload,
    )


class _Readiness:
    """A service is ready when it has run for SETTLE seconds and its port, if it has one, accepts connections."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._pid = 0
        self._first_seen = 0.0  # monotonic seconds

    def __call__(self, pid: int) -> bool:
        if pid != self._pid:
            self._pid, self._first_seen = pid, time.monotonic()
        return time.monotonic() - self._first_seen >= SETTLE and (not self._port or _accepts(self._port))


def _accepts(port: int) -> bool:
    try:
        socket.create_connection(("localhost", port), timeout=1).close()
    except OSError:
        return False
    return True
