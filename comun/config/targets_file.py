"""Load the targets file that TARGETS names (docs/targets.md). Errors give the line, the key and the cause."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path

from comun.config import discovery
from comun.config.settings import Settings, variable
from comun.config.targets import NO_TARGETS, Targets, compose_name
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.ids import target_key
from comun.inputs import toml_reader, variables


def load(settings: Settings) -> Targets:
    """Read the targets of these settings; none without TARGETS. Raises ConfigurationError."""
    if not settings.targets:
        return NO_TARGETS
    return read(Path(settings.targets), variable, timeout=settings.receptor_timeout, deadline=settings.check_deadline)


@cache
def load_or_exit(settings: Settings) -> Targets:
    """Read the targets once per process, for a launcher. Exit with a message if the file is invalid."""
    try:
        return load(_join_running_suite(settings))
    except ConfigurationError as exc:
        raise SystemExit(_("Configuración: {why}", why=exc)) from None


def read_names(settings: Settings) -> dict[str, str]:
    """Return the targets' names by key, for a process that needs neither the rest nor its secrets. Never raises."""
    with suppress(ConfigurationError):
        file = _join_running_suite(settings).targets
        tables = toml_reader.parse(toml_reader.read(Path(file)), Path(file)).get("target") if file else None
        texts = (table.get("name") for table in tables if isinstance(table, dict)) if isinstance(tables, list) else ()
        names = (variables.substitute(text, lambda match: variable(match[1])) for text in texts if type(text) is str)
        return {target_key(name): name for name in map(compose_name, names)}
    return {}


def read(path: Path, lookup: Callable[[str], str | None], *, timeout: float = 2.0, deadline: float = 30.0) -> Targets:
    """Read a targets file. Raises ConfigurationError with one line per error.

    `lookup` returns a variable's value. `timeout` is the default of each target, and must be below `deadline`.
    """
    from comun.config.target_table import TargetsFile  # noqa: PLC0415 a suite without targets does not load pydantic

    return TargetsFile(toml_reader.read(path), path, lookup).load_targets(timeout, deadline)


def _join_running_suite(settings: Settings) -> Settings:
    """Take over the running suite's file if BROKER_URL names its broker, in which case the settings inherit nothing.

    A receptor without the file would answer "unavailable" for every named target.
    """
    running = None if settings.targets else discovery.read_running_addresses(settings.var_dir)
    if running is None or running.broker_url != settings.broker_url:
        return settings
    return replace(settings, targets=running.receptor.get("TARGETS", ""))
