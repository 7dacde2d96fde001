"""Load the targets file that TARGETS names (docs/targets.md). Errors give the line, the key and the cause.

A supervisor validates each edit and keeps the accepted version in VAR_DIR. Its processes follow that copy, and never
read the user's file (decision 0036).
"""

import logging
import os
import re
import threading
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache
from math import inf
from pathlib import Path

from comun.config import discovery
from comun.config.settings import Settings, variable
from comun.config.targets import NO_TARGETS, Target, Targets, compose_name, record_loaded
from comun.errors import ConfigurationError, exit_if_misconfigured
from comun.files import read_signature
from comun.i18n.language import _
from comun.ids import target_key
from comun.inputs import toml_reader, variables

log = logging.getLogger(__name__)
ACCEPTED = "targets-{}.toml"  # in VAR_DIR, named after a hash of the original's path
SHORT_READ = 0.25  # seconds for which a process waits for an edit to be parsed, before it goes on without it
_NAME_LINE = re.compile(r"""^[ \t]*name[ \t]*=[ \t]*["']([^"'\s]+)""", re.MULTILINE)


class _FollowedFile[T]:
    """The parsed content of a file. The first use after the file is replaced starts a thread that parses it again.

    No thread runs otherwise, so it also works in the children of a prefork pool.
    """

    _finished: threading.Condition
    _reading_since: float | None  # monotonic seconds

    def __init__(self, path: Path, parse_file: Callable[[Path], T]) -> None:
        self._path = path
        self._parse_file = parse_file
        self._signature = read_signature(path)
        self._value = parse_file(path)
        self._forget_reader()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._forget_reader)

    def get(self, timeout: float = inf) -> T:
        """Return the new content, or the previous one once its parsing has lasted `timeout` seconds."""
        if self._is_outdated():
            with self._finished:
                if self._reading_since is None and self._is_outdated():
                    threading.Thread(target=self._read_edits, name="targets-reader", daemon=True).start()
                    self._reading_since = time.monotonic()
                if (since := self._reading_since) is not None:
                    remaining = None if timeout == inf else since + timeout - time.monotonic()
                    self._finished.wait_for(lambda: self._reading_since != since, remaining)
        return self._value

    def _is_outdated(self) -> bool:
        return read_signature(self._path) not in (None, self._signature)

    def _read_edits(self) -> None:
        try:
            while (signature := read_signature(self._path)) not in (None, self._signature):
                try:
                    self._value = self._parse_file(self._path)
                except ConfigurationError as exc:  # a process started by hand may lack a new variable
                    log.warning(_("Este proceso sigue con los destinos anteriores: {why}", why=exc))
                finally:
                    self._signature = signature
        finally:
            with self._finished:
                self._reading_since = None
                self._finished.notify_all()

    def _forget_reader(self) -> None:
        self._finished = threading.Condition()
        self._reading_since = None


class FollowedTargets(Targets):
    """The targets that the supervisor has accepted last. While a long file is parsed, the previous ones stay in use."""

    def __init__(self, path: Path, settings: Settings) -> None:
        """Raises ConfigurationError."""
        super().__init__()
        self._file = _FollowedFile(path, lambda path: load(settings, toml_reader.read(path), is_accepted=True))

    def current(self) -> Targets:
        return self._file.get(SHORT_READ)

    def wait_for_edit(self) -> Targets:
        return self._file.get()

    def named(self, name: str) -> Target | None:
        """Wait for an edit that is being read before refusing a name: the edit may add it."""
        return self.current().named(name) or self.wait_for_edit().named(name)


def load(
    settings: Settings, text: str | None = None, *, is_accepted: bool = False, needed: Collection[str] = ()
) -> Targets:
    """Read the targets of these settings, or parse `text` in place of their file. Raises ConfigurationError.

    `is_accepted` is for the text of a supervisor's copy, in which no value is refused as ambiguous.
    If `needed` names some targets, only those are fit for use: the others may lack their variables.
    """
    if not settings.targets:
        return NO_TARGETS
    from observatorio.watch.target_table import TargetsFile  # noqa: PLC0415 a suite without targets does not load pydantic

    path = Path(settings.targets)
    text = toml_reader.read(path) if text is None else text
    file = TargetsFile(text, path, variable)
    if needed:
        file.require_variables_only_of(needed)
    timeout = settings.receptor_timeout
    deadline = settings.check_deadline
    return file.load_targets(timeout, deadline, is_accepted=is_accepted, now=time.time())


@cache
def load_or_exit(settings: Settings) -> Targets:
    """Return the targets of this process, for a launcher. Exit with a message if the file is invalid."""
    settings = _join_running_suite(settings)
    with exit_if_misconfigured():
        accepted = _find_accepted(settings)
        targets = FollowedTargets(accepted, settings) if accepted else load(settings)
    record_loaded(targets)
    return targets


def read_names(settings: Settings) -> dict[str, str]:
    """Return the targets' names by key, for a process that needs neither the rest nor its secrets. Never raises."""
    return dict(follow_names(settings)())


def follow_names(settings: Settings) -> Callable[[], Mapping[str, str]]:
    """Return a function that gives `read_names` for the version in force: the same object until that changes."""
    settings = _join_running_suite(settings)
    if not settings.targets:
        names: dict[str, str] = {}
        return lambda: names
    return _FollowedFile(_find_accepted(settings) or Path(settings.targets), _read_names).get


def locate_accepted(settings: Settings) -> Path:
    """Return the path at which a supervisor keeps the last valid version of these settings' file."""
    return settings.var_dir / ACCEPTED.format(target_key(ascii(os.path.abspath(settings.targets))))  # noqa: PTH100


def _read_names(path: Path) -> dict[str, str]:
    with suppress(ConfigurationError):
        tables = _read_tables(path)
        texts = (table.get("name") for table in tables if isinstance(table, dict)) if isinstance(tables, list) else ()
        names = (variables.substitute(text, lambda match: variable(match[1])) for text in texts if type(text) is str)
        return {target_key(name): name for name in map(compose_name, names)}
    return {}


def _read_tables(path: Path) -> object:
    """Return the targets' tables. Of a mistyped file, return the names: other parts may run its last valid version."""
    text = toml_reader.read(path)
    try:
        return toml_reader.parse(text, path).get("target")
    except ConfigurationError:
        return [{"name": name} for name in _NAME_LINE.findall(text)]


def _find_accepted(settings: Settings) -> Path | None:
    """Return the running supervisor's copy of the file, if there is one."""
    if not settings.targets or discovery.read_running_addresses(settings.var_dir) is None:
        return None
    return path if (path := locate_accepted(settings)).is_file() else None


def _join_running_suite(settings: Settings) -> Settings:
    """Take over the running suite's file if BROKER_URL names its broker, in which case the settings inherit nothing.

    A receptor without the file would answer "unavailable" for every named target.
    """
    running = None if settings.targets else discovery.read_running_addresses(settings.var_dir)
    if running is None or running.broker_url != settings.broker_url:
        return settings
    return replace(settings, targets=running.receptor.get("TARGETS", ""))
