"""How the latest suite in VAR_DIR was started, and what it watched. The record outlasts it, and holds no secret."""

import json
import os
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import fields
from pathlib import Path
from typing import NamedTuple, Protocol

from comun import files
from comun.config.settings import Settings, get_user_environment, is_configured
from comun.i18n import language
from comun.i18n.figures import count, list_names
from comun.i18n.language import _, ngettext
from comun.installation import shell_join

FILE = "last-run.json"  # in VAR_DIR
_SYSTEM_UNIT = re.compile(r":/system\.slice/(?:[^/\n]+\.slice/)*([^/\n]+\.service)$", re.MULTILINE)
_TRANSIENT_UNITS = Path("/run/systemd/transient")  # those of `systemd-run`, which cannot be started again


class _StoppedSuite(Protocol):
    @property
    def pid(self) -> int | None: ...
    @property
    def receptor(self) -> Mapping[str, str]: ...


class LastRun(NamedTuple):
    """One run of `up` or `broker`."""

    pid: int  # the supervisor's
    arguments: list[str]  # the command and its options, with absolute paths and without `--targets`
    targets_file: str  # empty if it had none
    targets: list[str]  # their names
    variables: list[str]  # the names of the settings and targets' variables that its environment gave
    service_command: str = ""  # starts its systemd unit, if it had one

    def format_command(self) -> str:
        """Return the command that repeats this run."""
        if self.service_command:
            return self.service_command
        targets = ("--targets", self.targets_file) if self.targets_file else ()
        return f"{language.command()} {shell_join(*self.arguments, *targets)}"


def list_configured_variables(file_variables: Collection[str] = ()) -> list[str]:
    """Return the settings and `file_variables` that this environment gives. `--targets` stands for TARGETS."""
    setting_names = [item.metadata["variable"] for item in fields(Settings)]
    names = dict.fromkeys([*setting_names, *file_variables])
    environment = get_user_environment()
    return [name for name in names if name != "TARGETS" and is_configured(name, environment)]


def find_service_command(cgroup_file: Path = Path("/proc/self/cgroup")) -> str:
    """Return the command that starts the system unit whose main process this is, or ""."""
    if get_user_environment().get("SYSTEMD_EXEC_PID") != str(os.getpid()):  # a unit's other processes inherit it
        return ""
    with suppress(OSError, ValueError):
        unit = _SYSTEM_UNIT.search(cgroup_file.read_text(encoding="utf-8"))
        if unit and not (_TRANSIENT_UNITS / unit[1]).exists():
            return shell_join("systemctl", "start", unit[1])
    return ""


def write(var_dir: Path, run: LastRun) -> None:
    """Replace the record. A full disk is no reason to stop."""
    with suppress(OSError):
        files.replace(var_dir / FILE, json.dumps(run._asdict()))


def read(var_dir: Path) -> LastRun | None:
    """Return the record; None if it is missing or damaged."""
    with suppress(OSError, ValueError, LookupError, TypeError, RecursionError):
        values = files.read_state(var_dir / FILE)
        arguments, targets, variables = (list(map(str, values[key])) for key in ("arguments", "targets", "variables"))
        service_command = str(values.get("service_command", ""))
        return LastRun(int(values["pid"]), arguments, str(values["targets_file"]), targets, variables, service_command)
    return None


def describe_restart(var_dir: Path, suite: _StoppedSuite) -> str:
    """Return the message for a suite that has been stopped: how to start it again as it was."""
    run = read(var_dir)
    if run is None or run.pid != suite.pid:  # its record could not be written
        run = LastRun(0, ["up"], suite.receptor.get("TARGETS", ""), [], [])
    return _("La suite se ha detenido. Se arranca de nuevo con: {command}", command=_describe_command(run))


def advise_start(var_dir: Path, *, needs_api: bool = False) -> str:
    """Return the advice for a suite that is not running. It repeats the last run: a bare `up` drops the targets."""
    run = read(var_dir) or LastRun(0, ["up"], "", [], [])
    if needs_api and run.arguments[:1] == ["broker"]:
        run = run._replace(arguments=["up"], service_command="")
    return _("Se arranca con: {command}", command=_describe_command(run))


def _describe_command(run: LastRun) -> str:
    """Return the command that repeats a run, and the variables that this terminal lacks for it."""
    text = run.format_command()
    environment = get_user_environment()
    unset = [name for name in run.variables if not is_configured(name, environment)]
    if unset and not run.service_command:
        text += "\n" + _("Tenía además estas variables, que esta terminal no define: {names}", names=", ".join(unset))
    return text


def describe_unwatched(run: LastRun | None, targets_file: str, watched: Collection[str]) -> str:
    """Return a warning if the last run had targets that are not among the `watched` names, else ""."""
    if run is None or not (names := [name for name in run.targets if name not in watched]):
        return ""
    text = ngettext(
        "Aviso: queda sin vigilar {n} destino de la ejecución anterior: {names}.",
        "Aviso: quedan sin vigilar {n} destinos de la ejecución anterior: {names}.",
        len(names),
        n=count(len(names)),
        names=list_names(names, len(names)),
    )
    if targets_file == run.targets_file:
        return text
    return text + "\n" + _("Aquella se arrancó con: {command}", command=run.format_command())
