"""Plan how an instance is started again, before it is ended: as it was, and only if its `start` can run."""

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from shutil import which
from typing import Any

import redis

from celery_accounting.settings import PAUSES_VARIABLE
from comun import files
from comun.brokers.connection import resolve_direct_url
from comun.config.settings import get_user_environment
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.processes.instance import BROKER, Instance, find_instances
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import redis_settings, rollback
from experimento.system.commands import find_obstacle, split_commands
from experimento.system.reading import System

_REDIS = re.compile(r"(?:redis|valkey)-server")
_LOADING = ("dir", "dbfilename", "appendonly", "appendfilename", "appenddirname", "databases")  # decide what it loads
_FIXED = ("pidfile", "logfile", "unixsocket")  # only a start can set them
_APPEND_ONLY = re.compile(r"^[^#\n]*?appendonly\W+(yes|no)\b", re.IGNORECASE | re.MULTILINE)
_LAUNCH_WORD = re.compile(  # one of the words before a command's program
    r"(?P<gap>(?:[\s;&]|\\\n)*)(?:(?:exec|env|nohup|setsid)(?=\s)|-u +(?P<unset>\w+)(?=\s)"
    r"""|(?P<set>[A-Za-z_]\w*)=(?:[^\s;&'"\\]|\\.|'[^']*'|"(?:[^"\\]|\\.)*")*)"""
)
_SCRIPT_SIZE = 1_000_000  # bytes; a larger file is no script and no configuration


@dataclass(frozen=True, slots=True)
class Restart:
    """How to start an instance again. It holds secrets."""

    instance: Instance
    command: str = field(repr=False)  # empty: a supervisor does it
    environment: Mapping[str, str] = field(repr=False)
    warning: str = ""
    redis_url: str = field(default="", repr=False)  # of a broker whose settings are put back
    redis_settings: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def stale_files(self) -> list[Path]:
        """The PID file. A program refuses to start while that PID exists, even as a zombie that nobody reaps."""
        process = self.instance.process
        return [self.instance.system.folder / process.pid_file] if process.pid_file and self.command else []

    def list_steps(self) -> list[rollback.Step]:
        """Return the steps of its undo record."""
        folder, returns = self.instance.system.folder, self.instance.process.has_commands
        start = [rollback.start(self.command, folder, self.environment, returns=returns)] if self.command else []
        configure = [rollback.configure(self.redis_url, self.redis_settings)] if self.redis_settings else []
        return [*map(rollback.remove, self.stale_files), *start, *configure]


def plan_restart(instance: Instance, own: Mapping[str, str] | None) -> Restart:
    """Plan a restart with the instance's `own` environment, if that is known. Raises SuiteError if it would fail."""
    process, system, ours = instance.process, instance.system, get_user_environment()
    warning = ""
    if own is None:
        if process.start and process.name != BROKER and not instance.is_managed:
            warning = _("No se puede leer el entorno de «{name}»: se reinicia con el de esta orden.", name=process.name)
        # Celery's command line obeys the variable, which would move the worker to the suite's broker.
        is_foreign = ours.get("BROKER_URL") != system.broker.url and "BROKER_URL" not in process.start
        dropped = {PAUSES_VARIABLE, "BROKER_URL"} if is_foreign else {PAUSES_VARIABLE}
        environment = {name: value for name, value in ours.items() if name not in dropped}
    else:
        environment = _complete_environment(dict(own), process.start, ours)
    for key, variables in (("start", environment), ("stop", ours), ("kill", ours)):
        if (command := getattr(process, key)) and (why := find_obstacle(command, system.folder, variables)):
            raise SuiteError(_("«{key}» de «{name}» no puede funcionar: {why}.", key=key, name=process.name, why=why))
    url, settings, info = _read_redis(instance)
    command = _keep_redis_data(instance, settings, info) if settings else process.start
    if own is not None and not instance.is_managed:
        command = _keep_variables(command, own)
    return Restart(instance, command, environment, warning, url, settings)


def list_restart_warnings(system: System, names: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each of these `[[process]]` tables that would be restarted with our environment."""
    for name in sorted(set(names) - {BROKER}):
        with suppress(SuiteError):  # the fault reports it
            instances = find_instances(system, name)[:1]
            yield from filter(None, (plan_restart(one, one.read_environment()).warning for one in instances))


def _complete_environment(own: dict[str, str], start: str, ours: Mapping[str, str]) -> dict[str, str]:
    """Add what `start` cannot run without: the variables that it names, and our PATH if only that has its program."""
    named = {name: ours[name] for name in re.findall(r"\$\{?(\w+)", start) if name in ours and name != PAUSES_VARIABLE}
    words = set(re.findall(r"(?<![^\s;&|'\"(])[\w.-]+(?=\s|$)", start))
    needs_path = any(which(word, path=ours.get("PATH")) and not which(word, path=own.get("PATH")) for word in words)
    return named | own | ({"PATH": f"{own['PATH']}:{ours['PATH']}"} if needs_path else {})


def _keep_variables(start: str, own: Mapping[str, str]) -> str:
    """Return a `start` that passes on a process's `own` variables where it would set or unset them.

    `init` writes the values of its day into `start`, and they would undo a later change, such as one that we advised.
    """
    commands = split_commands(start)
    position = commands[-2].end if len(commands) > 1 else 0
    while commands and (word := _LAUNCH_WORD.match(start, position)):
        name, replacement = word["set"] or word["unset"], word[0]
        if name in own and name not in ("PATH", PAUSES_VARIABLE):  # `start` may need its PATH to find the program
            replacement = word["gap"] + (f'{name}="${name}"' if word["set"] else "")
        start, position = start[:position] + replacement + start[word.end() :], position + len(replacement)
    return start


def _read_redis(instance: Instance) -> tuple[str, dict[str, str], dict[str, Any]]:
    """Return the URL, settings and INFO of a broker that is a Redis. One that does not allow CONFIG has no settings."""
    system = instance.system
    with suppress(SuiteError, redis.RedisError):
        if instance.process.name == BROKER and system.tables.app and system.broker.is_redis:
            url = resolve_direct_url(system.broker)
            # Just after `CONFIG SET appendonly yes`, there is no file to load yet.
            wait_until(lambda: not _is_rewriting(redis_settings.read_info(url)), READY)
            info = redis_settings.read_info(url)
            if instance.may_include(info["process_id"]):  # it may be another node of a Sentinel group
                return url, redis_settings.read_settings(url), info
    return "", {}, {}


def _is_rewriting(info: Mapping[str, Any]) -> bool:
    return bool(info.get("aof_rewrite_in_progress") or info.get("aof_rewrite_scheduled"))


def _keep_redis_data(instance: Instance, settings: Mapping[str, str], info: Mapping[str, Any]) -> str:
    """Return a `start` with which Redis loads the files that it writes now. Raises SuiteError if none is known.

    The other settings can wait for `CONFIG SET`. With `appendonly`, that would replace the file with an empty one.
    """
    start = instance.process.start
    for command in split_commands(start):
        if _REDIS.fullmatch(Path(command.program or "").name):
            options = [word for name in _LOADING if name in settings for word in (f"--{name}", settings[name])]
            options += [word for name in _FIXED if settings.get(name) for word in (f"--{name}", settings[name])]
            return f"{start[: command.end]} {shlex.join(options)}{start[command.end :]}"  # the last value counts
    if settings.get("appendonly") != "yes":
        return start
    # Turning it on at run time takes a CONFIG SET, and causes a rewrite. Redis 6 counts every CONFIG together.
    was_set = bool({"cmdstat_config|set", "cmdstat_config"} & info.keys()) and info["aof_last_rewrite_time_sec"] >= 0
    is_started_so = any(_APPEND_ONLY.findall(text)[-1:] == ["yes"] for text in _read_sources(instance, info))
    if is_started_so or (not was_set and (instance.is_managed or not start)):
        return start
    raise SuiteError(
        _(
            "Redis tiene «appendonly yes», pero no consta que «{name}» arranque así, y volvería sin sus datos, "
            "así que no se le para. Ponga «appendonly yes» en su archivo de configuración o en su orden de "
            "arranque, y reinícielo.",
            name=instance.process.name,
        )
    )


def _read_sources(instance: Instance, info: Mapping[str, Any]) -> Iterator[str]:
    """Yield `start`, the scripts that it names, and the configuration file with which Redis runs."""
    start = instance.process.start
    yield start
    if file := str(info.get("config_file") or ""):
        yield instance.read_file(file)
    for word in () if instance.is_managed else re.findall(r"[\w./-]+", start):
        with suppress(OSError, ValueError):
            path = (instance.system.folder / word).resolve()
            if path.stat().st_size < _SCRIPT_SIZE:
                yield files.read_text(path)
