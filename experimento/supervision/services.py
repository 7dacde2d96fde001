"""A user's own workers and services: read their TOML file, and turn each into a supervised process."""

import os
import re
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Annotated

from pydantic import Field

from comun import network
from comun.config import parsers
from comun.config.settings import Settings, variable
from comun.i18n.language import _
from comun.inputs import quantities, text_reader, toml_reader, variables
from comun.inputs.toml_reader import KeyPath
from comun.inputs.typed_file import Table, TypedFile, parsed_by
from comun.messages import Role
from comun.secrets import is_secret
from comun.shell import escape_windows_paths, find_program, prepend_own_programs, split_command
from comun.text import clean
from experimento.supervision.plan import WORKERS, ChildSpec

SETTLE = 1.0  # seconds that a service must run to count as ready; also bounds how often it can be restarted
_NAME = re.compile(r"[a-z][a-z0-9_-]{0,31}")  # it becomes the name of a log file
_RESERVED = re.compile("|".join(("suite", "broker", r"callcenter-\d+", *(role.id for role in Role))))
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?>[^"\\]|\\.)*+\"""", re.DOTALL)
_SHELL_SYNTAX = re.compile(r"(?<!\S)(?:\d?[<>]+|[|&;]+)|&&|\|\||\$\(|`")
_LIKELY_SHELL_SYNTAX = re.compile(r"[<>|;]|&(?!\S)|(?<!\S)(?:~|\#|\S*\*\.)")  # also valid inside an argument
_SHELL_CALL = re.compile(r"(?:^|[ /])(?:ba|da|a|k|z)?sh(?: -\w+| pipefail)*? -\w*c$")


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


def _parse_text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError(_("un texto entre comillas, no vacío"))
    return value


def _parse_command(value: object) -> tuple[str, ...]:
    if not (isinstance(value, list) and value and all(type(word) in (str, int) for word in value)):
        raise ValueError(_("un texto o una lista de textos"))
    return tuple(map(str, value))


def _parse_environment(value: object) -> dict[str, str]:
    if not isinstance(value, dict) or not all(
        re.fullmatch(r"[^=\0]+", name) and type(item) in (str, int, bool) for name, item in value.items()
    ):  # a float has lost its spelling: 3.10 would become 3.1
        raise ValueError(_("una tabla de textos, números enteros o booleanos; un decimal va entre comillas"))
    if sys.platform == "win32":  # there, `Path` replaces `PATH`
        value = {name.upper(): item for name, item in value.items()}
    return {name: item if isinstance(item, str) else str(item).lower() for name, item in value.items()}


class _ServiceTable(Table):
    command: Annotated[tuple[str, ...], parsed_by(_parse_command)]
    directory: str = ""
    env: Annotated[dict[str, str], parsed_by(_parse_environment)] = Field(default_factory=dict)
    ready_text: Annotated[str, parsed_by(_parse_text)] = ""
    ready_port: Annotated[int, parsed_by(parsers.between(int, 1, 65_535))] = 0
    reload: Annotated[bool, parsed_by(quantities.boolean)] = True


class _Document(Table):
    services: dict[str, _ServiceTable] = Field(default_factory=dict)


class _ServicesFile(TypedFile):
    """A command is split into words before its variables are expanded, so a value is always one word."""

    def split_commands(self) -> None:
        """Replace each command that is a text with its words. Raises ConfigurationError."""
        tables = self.data.get("services")
        for name, table in tables.items() if isinstance(tables, dict) else ():
            if isinstance(table, dict) and isinstance(table.get("command"), str):
                key_path = ("services", name, "command")
                try:
                    table["command"] = _split_command(table["command"], partial(self.warn, key_path))
                except ValueError as exc:
                    raise self.make_error([(key_path, str(exc))]) from None

    def label_key(self, key_path: KeyPath) -> str:
        return super().label_key([key for key in key_path if isinstance(key, str)])

    def get_variable(self, name: str, key_path: KeyPath) -> str | None:
        """Outside `env`, the service's own variables come first."""
        is_own = len(key_path) > 2 and key_path[2] != "env" and isinstance(key_path[1], str)
        service_variables = self.data[str(key_path[0])][key_path[1]].get("env") if is_own else None
        if not isinstance(service_variables, dict) or name not in service_variables:
            return super().get_variable(name, key_path)
        value = (
            service_variables[name]
            if isinstance(service_variables[name], str)
            else str(service_variables[name]).lower()
        )
        # The value's own references are reported where it is defined.
        return variables.substitute(value, lambda match: self._variable(match[1]) or _keep_without_default(match))

    def resolve_missing(self, reference: re.Match[str], key_path: KeyPath) -> str:
        """Keep the reference, which may be the service's own syntax. A missing credential is still an error."""
        literal = f"${{'{reference[0]}'}}"
        if is_secret(reference[1]):
            cause = _(
                "; tiene nombre de credencial, así que no se deja tal cual. Si es ese texto, escriba {literal}",
                literal=literal,
            )
            raise ValueError(self.describe_missing(reference[1]) + cause)
        reason = _(
            "{written} se deja tal cual, porque la variable {name} no tiene valor; si es ese texto, escriba {literal}",
            written=reference[0],
            name=reference[1],
            literal=literal,
        )
        self.warn(key_path, reason)
        return reference[0]

    def is_shell_source(self, key_path: KeyPath) -> bool:
        if len(key_path) != 4 or key_path[2] != "command" or not isinstance(index := key_path[3], int):
            return False
        words = self.data[str(key_path[0])][key_path[1]]["command"][:index]
        return bool(_SHELL_CALL.search(" ".join(map(str, words))))

    def substitute(self, text: str, key_path: KeyPath, lookup: variables.Lookup) -> str:
        """Leave a shell's script to the shell, which has the same variables and never parses their values."""
        return text if self.is_shell_source(key_path) else variables.substitute(text, lookup)


def _keep_without_default(reference: re.Match[str]) -> str | None:
    return reference[0] if reference[2] is None else None


def read(path: Path, environment: Mapping[str, str]) -> list[Service]:
    """Read and validate the file; variables and programs are looked up in `environment`. Raises ConfigurationError."""
    broker = _build_celery_variables(environment["BROKER_URL"]) if "BROKER_URL" in environment else {}
    file = _ServicesFile(toml_reader.read(path), path, partial(variable, environ={**environment, **broker}))
    file.split_commands()
    services = [
        Service(name, **{**dict(table), "directory": path.absolute().parent / table.directory})
        for name, table in file.load(_Document).services.items()
    ]
    if errors := [error for service in services for error in _find_errors(service, environment)]:
        raise file.make_error(errors)
    return services


def _find_errors(service: Service, environment: Mapping[str, str]) -> Iterator[tuple[KeyPath, str]]:
    table = ("services", service.name)
    program = service.command[0]
    search_path = {**environment, **service.env}.get("PATH")
    if not _NAME.fullmatch(service.name):
        yield table, _("el nombre lleva hasta 32 minúsculas, cifras, «-» o «_», y empieza por una letra")
    elif _RESERVED.fullmatch(service.name):
        yield table, _("ese nombre es de un proceso de la suite")
    elif not os.path.isdir(service.directory):  # noqa: PTH112 - Path.is_dir raises for a name that is too long
        yield (*table, "directory"), _("no existe el directorio {directory}", directory=service.directory)
    elif not find_program(program, service.directory, search_path):
        reason = _("no se encuentra el programa «{program}», o no es ejecutable", program=clean(program))
        yield (*table, "command"), reason


def _split_command(command: str, warn: Callable[[str], None]) -> list[str]:
    """Split a command as a shell would. Raises ValueError for syntax that only a shell can run."""
    unquoted = _QUOTED.sub("_", escape_windows_paths(variables.REFERENCE.sub("_", command)))
    if quote := re.search(rf"(?<![^\s=]){text_reader.TYPOGRAPHIC_QUOTE.pattern}", unquoted):
        raise ValueError(text_reader.describe_quote(quote[0]))
    if syntax := _SHELL_SYNTAX.search(unquoted) or _LIKELY_SHELL_SYNTAX.search(unquoted):
        example = '["cmd", "/c", "…"]' if sys.platform == "win32" else '["sh", "-c", "…"]'
        reason = _("«{syntax}» no pasa por un shell; para usar uno: {example}", syntax=syntax[0], example=example)
        if syntax.re is _SHELL_SYNTAX:
            raise ValueError(reason)
        warn(reason)
    # A default may have spaces, and an escape has quotes: hide them from the splitter.
    references = [match[0] for match in variables.REFERENCE.finditer(command)][::-1]
    try:
        words = split_command(variables.REFERENCE.sub("\ud800", command))
    except ValueError:
        raise ValueError(_("tiene unas comillas sin cerrar")) from None
    return [re.sub("\ud800", lambda _mark: references.pop(), word) for word in words]


def build_environment(settings: Settings) -> dict[str, str]:
    """Return the environment of every service: the suite's settings, the broker's address among them.

    The suite's own scripts come first on PATH, so `python` and `celery` work without an activated virtual environment.
    """
    environment = settings.environment()
    environment["PATH"] = prepend_own_programs(environment.get("PATH", os.defpath))
    environment["PYTHONUNBUFFERED"] = "1"  # its output is a pipe
    return environment


def _build_celery_variables(url: str) -> dict[str, str]:
    """Return the environment variables that point a plain Celery application at a broker.

    Celery does not support `unix://`. The read and write URLs hold even if a script's `celery` command copies
    BROKER_URL over CELERY_BROKER_URL.
    """
    if url.startswith("unix://"):
        url = "redis+socket" + url.removeprefix("unix").replace("?db=", "?virtual_host=")
    return dict.fromkeys(("CELERY_BROKER_URL", "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL"), url)


def _keep_celery_url(command: tuple[str, ...]) -> tuple[str, ...]:
    """Give a `celery` command an empty `--broker`, without which it copies BROKER_URL over CELERY_BROKER_URL.

    The address itself would show its password in `ps`. The user's own `--broker` comes later, and so prevails.
    """
    for index, word in enumerate(command):
        is_program = index == 0 and Path(word).name.lower() in ("celery", "celery.exe")
        is_module = command[index - 1 : index + 1] == ("-m", "celery") and Path(command[0]).name.startswith("python")
        if is_program or is_module:
            return (*command[: index + 1], "--broker=", *command[index + 1 :])
    return command


def build_spec(service: Service, environment: Mapping[str, str]) -> ChildSpec:
    """Return the process spec of a service."""
    url = service.env.get("CELERY_BROKER_URL") or service.env.get("BROKER_URL")
    if not url and not environment["BROKER_URL"].startswith("sentinel://"):  # those need transport options, too
        url = environment["BROKER_URL"]
    return ChildSpec(
        service.name,
        _keep_celery_url(service.command) if url else service.command,
        WORKERS,
        _Readiness(service.ready_port),
        is_service=True,
        directory=service.directory,
        environment={**environment, **(_build_celery_variables(url) if url else {}), **service.env},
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
            self._pid = pid
            self._first_seen = time.monotonic()
        return time.monotonic() - self._first_seen >= SETTLE and (not self._port or _is_listening(self._port))


def _is_listening(port: int) -> bool:
    try:
        network.connect("localhost", port, timeout=1).close()
    except OSError:
        return False
    return True
