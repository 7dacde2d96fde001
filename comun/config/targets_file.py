"""Load the targets file that TARGETS names (docs/targets.md). Errors give the line, the key and the cause."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

from comun import formats
from comun.config import discovery, target_table
from comun.config.settings import Settings, variable
from comun.config.target_table import BadKeyError
from comun.config.targets import NO_TARGETS, Target, Targets
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.ids import target_key
from comun.inputs import toml_errors, toml_reader
from comun.text import clean

VERSION = 1
MAX_TARGETS = 10_000
_ERRORS_SHOWN = 20
_KEYS = ("target", "version")


def load(settings: Settings) -> Targets:
    """Read the targets of these settings; none without TARGETS. Raises ConfigurationError."""
    if not settings.targets:
        return NO_TARGETS
    return read(Path(settings.targets), variable, timeout=settings.receptor_timeout, deadline=settings.check_deadline)


@cache
def load_or_exit(settings: Settings) -> Targets:
    """Read the targets once per process, for a launcher. Exit with a message if the file is invalid."""
    try:
        return load(_joined(settings))
    except ConfigurationError as exc:
        raise SystemExit(_("Configuración: {why}", why=exc)) from None


def names(settings: Settings) -> dict[str, str]:
    """Return the targets' names by key, for a process that needs neither the rest nor its secrets. Never raises."""
    with suppress(ConfigurationError, BadKeyError):
        file = _joined(settings).targets
        tables = _tables(toml_errors.parse(toml_reader.read(Path(file)), Path(file))) if file else []
        return {target_key(name): name for name in (target_table.name_of(table, variable) for table in tables)}
    return {}


def read(path: Path, lookup: Callable[[str], str | None], *, timeout: float = 2.0, deadline: float = 30.0) -> Targets:
    """Read a targets file. Raises ConfigurationError with one line per invalid target.

    `lookup` returns a variable's value. `timeout` is the default of each target, and must be below `deadline`.
    """
    text = toml_reader.read(path)

    def located(place: toml_errors.Place, why: object, name: object = None) -> str:
        where = _("{path}, línea {line}", path=path, line=toml_errors.line_of(text, place))
        target = _("destino «{name}»: ", name=clean(name, 64)) if isinstance(name, str) and name else ""
        return f"{where}: {target}{clean(place[-1], 64)}: {why}"

    document = toml_errors.parse(text, path)
    formats.check_version(path, document.get("version"), VERSION)
    try:
        tables = _tables(document)
    except BadKeyError as exc:
        raise ConfigurationError(located([exc.key], exc)) from None
    by_key: dict[str, Target] = {}
    errors: list[str] = []
    for number, table in enumerate(tables):
        try:
            target = target_table.build(table, lookup, timeout)
            _check(target, by_key.get(target.key), deadline if "timeout" in table else None)
            by_key[target.key] = target
        except BadKeyError as exc:
            errors.append(located(["target", number, exc.key], exc, table.get("name")))
            if len(errors) == _ERRORS_SHOWN:
                break
    if errors:
        raise ConfigurationError("\n".join(errors))
    return Targets(by_key.values())


def _joined(settings: Settings) -> Settings:
    """Take over the running suite's file if BROKER_URL names its broker, in which case the settings inherit nothing.

    A receptor without the file would answer "unavailable" for every named target.
    """
    running = None if settings.targets else discovery.running_addresses(settings.var_dir)
    if running is None or running.broker_url != settings.broker_url:
        return settings
    return replace(settings, targets=running.receptor.get("TARGETS", ""))


def _tables(document: dict[str, Any]) -> list[dict[str, Any]]:
    for key in document:
        if key in target_table.KEYS:
            raise BadKeyError(key, _("debe ir debajo de una línea [[target]]"))
        if key not in _KEYS:
            raise BadKeyError(key, target_table.unknown_key(key, _KEYS))
    if str(document.get("version", VERSION)) != str(VERSION):
        raise BadKeyError("version", _("debe ser {allowed}", allowed=VERSION))
    tables = document.get("target", [])
    if not isinstance(tables, list) or not all(isinstance(table, dict) for table in tables):
        raise BadKeyError("target", _("cada destino empieza con [[target]], entre corchetes dobles"))
    if not 1 <= len(tables) <= MAX_TARGETS:
        raise BadKeyError("target", _("el archivo debe tener de 1 a {most} tablas [[target]]", most=MAX_TARGETS))
    return tables


def _check(target: Target, same_key: Target | None, deadline: float | None) -> None:
    if same_key and same_key.name == target.name:
        raise BadKeyError("name", _("otro destino ya tiene este nombre"))
    if same_key:
        why = _("daría a sus consultas los mismos ids que «{name}»; cambie uno de los nombres", name=same_key.name)
        raise BadKeyError("name", why)
    if deadline is not None and target.timeout >= deadline:
        raise BadKeyError("timeout", _("debe ser menor que CHECK_DEADLINE ({deadline:g} s)", deadline=deadline))
