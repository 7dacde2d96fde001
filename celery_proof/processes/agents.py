"""Refuse to direct a `celery_accounting` that is too old for the proof.

A process's record has its agent's version, except up to 1.9.5. A web server has no record until it publishes. In both
cases, the process's own Python is asked which agent it finds.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psutil

from celery_accounting.settings import PAUSES_VARIABLE
from celery_proof.processes.services import find_services
from comun.errors import ConfigurationError, SuiteError
from comun.i18n.language import _
from comun.installation import accounting_install_command, shell_join
from experimento.journal.worker_records import read_agents
from experimento.journal.workers import AgentRecord
from experimento.processes.find import find_instances, list_application_tables
from experimento.processes.instance import Instance
from experimento.processes.local import LocalInstance
from experimento.processes.machine import DENIED, find_pid
from experimento.processes.titles import find_interpreter, read_kept_environment
from experimento.system import containers
from experimento.system.reading import System

OLDEST_AGENT = "1.9.5"
START_TIME_ERROR = 2.0  # seconds; Linux rounds its boot time, from which a process's start is counted
_TIMEOUT = 30.0  # seconds
# It imports neither the agent nor the application.
_LOCATE = """
import importlib.util, json, pathlib
folder = pathlib.Path(importlib.util.find_spec("celery_accounting").origin).absolute().parent
project = folder / "pyproject.toml"
text = project.read_text("utf-8") if project.exists() else ""
print(json.dumps([str(folder.parent), text, (folder / "__init__.py").stat().st_ctime]))
"""


class _Installation(NamedTuple):
    """The agent that a process would load if it started now."""

    folder: Path  # the one that holds the package
    version: tuple[int, ...]  # empty if it states none
    installed_at: float  # epoch seconds
    python: str = ""  # empty in a container, which cannot read the suite's files
    is_newer_than_process: bool = False  # known only outside a container


def check_agents(system: System) -> None:
    """Raise ConfigurationError, with the remedy, if a running process of the application has too old an agent."""
    names_by_remedy: dict[str, list[str]] = {}
    for name, records, locate in _list_processes(system):
        if remedy := _choose_remedy(records, locate):
            names_by_remedy.setdefault(remedy, []).append(name)
    if not names_by_remedy:
        return
    lines = [_("la prueba necesita celery_accounting {version} o posterior.", version=OLDEST_AGENT)]
    lines += [f"{', '.join(dict.fromkeys(names))}: {remedy}" for remedy, names in names_by_remedy.items()]
    raise ConfigurationError("\n".join(lines))


def _list_processes(system: System) -> Iterator[tuple[str, list[AgentRecord], Callable[[], _Installation | None]]]:
    """Yield the name and the records of whatever runs an agent, with a function that finds its installation."""
    records = read_agents(system.journals)
    service_keys = {service.key for service in find_services(system)}
    for process in list_application_tables(system):
        for instance in find_instances(system, process.name):
            own_records = [record for record in records if instance.has(record.process)]
            records = [record for record in records if record not in own_records]
            if own_records or instance.key in service_keys:
                yield _("«{name}»", name=process.name), own_records, partial(_locate_in_instance, instance)

    # A process that the file does not name reads the same requests from the journal's folder.
    for record in records:
        if pid := find_pid(record.host, record.process):
            yield f"PID {pid}", [record], partial(_locate_locally, [pid])


def _choose_remedy(records: Sequence[AgentRecord], locate: Callable[[], _Installation | None]) -> str:
    """Return what the user has to do about a process; "" if nothing shows that its agent is too old."""
    oldest = _parse_version(OLDEST_AGENT)
    if records and all(_parse_version(record.agent_version) >= oldest for record in records):
        return ""
    installed = locate()
    # A newer agent would have recorded its version, so these processes still run the one that it replaced.
    if installed and installed.version > oldest:
        has_older_record = any(record.started < installed.installed_at for record in records)
        if has_older_record or installed.is_newer_than_process:
            return _("reinícielo, para que cargue el que ya está instalado.")
    is_installed_old = installed is not None and installed.version < oldest
    if installed and is_installed_old and installed.python:
        return _("ejecute esto, y reinícielo:\n    {command}", command=_spell_upgrade(installed))
    if is_installed_old or any(record.is_outdated for record in records):
        return _(
            "instale esta carpeta en su entorno o en su imagen, y reinícielo:\n    {command}",
            command=accounting_install_command(),
        )
    return ""


def _spell_upgrade(installed: _Installation) -> str:
    command = accounting_install_command(installed.python)
    if installed.folder.name in ("site-packages", "dist-packages"):
        return command
    # A copy in the project or on PYTHONPATH would hide one in site-packages.
    return f"{command} {shell_join('--upgrade', '--target', str(installed.folder))}"


def _locate_in_instance(instance: Instance) -> _Installation | None:
    if isinstance(instance, LocalInstance):
        # Children come first, because a wrapper such as Poetry may have another Python.
        return _locate_locally(reversed(instance.pids)) if instance.shares_namespace() else None
    script = f'{PAUSES_VARIABLE}=0 "$(command -v python || command -v python3)" -c {shlex.quote(_LOCATE)}'
    with suppress(SuiteError, ValueError):
        return _parse_installation(containers.run_script(instance.process, instance.system.folder, script))
    return None


def _locate_locally(pids: Iterable[int]) -> _Installation | None:
    """Return the installation of the first of these processes whose Python can be run, and has an agent."""
    for pid in pids:
        with suppress(*DENIED, ValueError, subprocess.SubprocessError):
            process = psutil.Process(pid)
            if process.uids().real != os.getuid():  # never run another user's program
                continue
            environment = {**(read_kept_environment([pid]) or process.environ()), PAUSES_VARIABLE: "0"}
            python = _find_python(process, environment.get("PATH"))
            if not python:
                continue
            output = subprocess.check_output(
                [python, "-c", _LOCATE], cwd=process.cwd(), env=environment, stderr=subprocess.DEVNULL, timeout=_TIMEOUT
            )
            installed = _parse_installation(output.decode(errors="replace"), python)
            latest_start = process.create_time() + START_TIME_ERROR
            return installed._replace(is_newer_than_process=latest_start < installed.installed_at)
    return None


def _find_python(process: psutil.Process, path: str | None) -> str:
    """Return the Python of a process's virtual environment, or "". Its executable is only the target of that link."""
    program = next(iter(process.cmdline()), "")
    if not Path(program).name.lower().startswith(("python", "pypy")):  # a title may have replaced it
        return find_interpreter(process.pid)
    if os.sep in program:
        return str(Path(process.cwd(), program))
    return shutil.which(program, path=path) or ""


def _parse_installation(output: str, python: str = "") -> _Installation:
    """Parse the last line of an output, which `_LOCATE` has printed. Raises ValueError."""
    folder, project, installed_at = json.loads(output.strip().rpartition("\n")[2])
    version = re.search(r'^version = "(.*)"', project, re.MULTILINE)
    return _Installation(Path(folder), _parse_version(version[1] if version else ""), installed_at, python)


def _parse_version(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"[0-9]{1,9}", text)))
