"""Prepare the restart of a Redis broker, so that it comes back with its data and its settings."""

import re
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis

from comun import files
from comun.brokers.connection import resolve_direct_url
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.processes.instance import BROKER, Instance
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import redis_settings
from experimento.system.commands import split_commands

_REDIS = re.compile(r"(?:redis|valkey)-server")
_LOADING = ("dir", "dbfilename", "appendonly", "appendfilename", "appenddirname", "databases")  # decide what it loads
_FIXED = ("pidfile", "logfile", "unixsocket")  # only a start can set them
_APPEND_ONLY = re.compile(r"^[^#\n]*?appendonly\W+(yes|no)\b", re.IGNORECASE | re.MULTILINE)
_SCRIPT_SIZE = 1_000_000  # bytes; a larger file is no script and no configuration


@dataclass(frozen=True, slots=True, repr=False)
class RedisState:
    """A running Redis. Its URL and settings may hold passwords."""

    url: str
    settings: Mapping[str, str]  # empty if it does not allow CONFIG
    info: Mapping[str, Any]  # the reply to INFO


def read_redis_state(instance: Instance) -> RedisState | None:
    """Return the state of a Redis broker; None for any other instance, or if Redis does not answer INFO."""
    system = instance.system
    with suppress(SuiteError, redis.RedisError):
        if not (instance.process.name == BROKER and system.tables.app and system.broker.is_redis):
            return None
        url = resolve_direct_url(system.broker)
        # Just after `CONFIG SET appendonly yes`, there is no file to load yet.
        wait_until(lambda: not _is_rewriting(redis_settings.read_info(url)), READY)
        info = redis_settings.read_info(url)
        if not instance.may_include(info["process_id"]):  # another node of a Sentinel group answered
            return None
        try:
            settings = redis_settings.read_settings(url)
        except SuiteError, redis.RedisError:
            settings = {}
        return RedisState(url, settings, info)
    return None


def build_redis_start(instance: Instance, state: RedisState) -> str:
    """Return a `start` with which Redis loads the files that it writes now. Raises SuiteError if none is known.

    The other settings can wait for `CONFIG SET`. With `appendonly`, that would replace the file with an empty one.
    """
    start = instance.process.start
    for command in split_commands(start):
        if state.settings and _REDIS.fullmatch(Path(command.program or "").name):
            options = _format_start_options(state.settings)
            return f"{start[: command.end]} {options}{start[command.end :]}"  # an option's last value counts
    if not state.info.get("aof_enabled") or _starts_append_only(instance, state.info):
        return start
    raise SuiteError(
        _(
            "Redis tiene «appendonly yes», pero no consta que «{name}» arranque así, y volvería sin sus datos, "
            "así que no se le para. Ponga «appendonly yes» en su archivo de configuración o en su orden de "
            "arranque, y reinícielo.",
            name=instance.process.name,
        )
    )


def _format_start_options(settings: Mapping[str, str]) -> str:
    names = [name for name in _LOADING if name in settings]
    names += [name for name in _FIXED if settings.get(name)]
    return " ".join(f"--{name} {shlex.quote(settings[name])}" for name in names)


def _starts_append_only(instance: Instance, info: Mapping[str, Any]) -> bool:
    """Return whether a Redis that has `appendonly yes` now will also have it after a restart."""
    for text in _read_configuration_texts(instance, info):
        values = _APPEND_ONLY.findall(text)
        if values and values[-1] == "yes":
            return True
    # Turning it on at run time takes a CONFIG SET, and causes a rewrite. Redis 6 counts every CONFIG together.
    has_run_config = "cmdstat_config|set" in info or "cmdstat_config" in info
    if has_run_config and info["aof_last_rewrite_time_sec"] >= 0:
        return False
    # It started with the setting, and a manager or a supervisor will start it the same way.
    return instance.is_managed or not instance.process.start


def _read_configuration_texts(instance: Instance, info: Mapping[str, Any]) -> Iterator[str]:
    """Yield `start`, the scripts that it names, and the configuration file with which Redis runs."""
    start = instance.process.start
    yield start
    if file := str(info.get("config_file") or ""):
        yield instance.read_file(file)
    if instance.is_managed:
        return
    for word in re.findall(r"[\w./-]+", start):
        with suppress(OSError, ValueError):
            path = (instance.system.folder / word).resolve()
            if path.stat().st_size < _SCRIPT_SIZE:
                yield files.read_text(path)


def _is_rewriting(info: Mapping[str, Any]) -> bool:
    return bool(info.get("aof_rewrite_in_progress") or info.get("aof_rewrite_scheduled"))
