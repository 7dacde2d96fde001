"""Look inside the container of a `[[process]]`, and signal its processes, through the table's `exec` command.

The scripts need only `sh` and /proc: slim images have no `ps`, and `kill` is built into the shell.
"""

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from celery_accounting.worker_record import SUFFIX
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.journal.containers import Container, ContainerProcess, ProcessId
from experimento.system.commands import CommandFailed, run_fault_command
from experimento.system.file.fault_tables import Process
from experimento.system.reading import System

EXEC_TIMEOUT = 30.0  # seconds
# Linux shows a namespace's inode in fdinfo from 5.14 on; before that it takes `readlink`.
_LOOK = r"""
echo "self $$"
echo "broker $BROKER_URL"
read -r line </proc/sys/kernel/hostname && echo "host $line"
while read -r key line; do [ "$key" = btime ] && echo "booted $line"; done </proc/stat
echo "namespace $(readlink /proc/self/ns/pid 2>/dev/null)"
{
    while read -r key line; do [ "$key" = ino: ] && echo "namespace $line"; done </proc/self/fdinfo/3
} 3</proc/self/ns/pid
for file in /proc/[0-9]*/stat; do read -r line 2>/dev/null <"$file" && printf 'stat %s\n' "$line"; done
exit 0
"""
_STAT = re.compile(r"^stat (\d+) \((.*)\) ([^ZX\s]) (\d+)(?: \S+){17} (\d+)", re.MULTILINE)  # proc(5): 1 to 4, and 22
_LIVES = r"""
lives() { read -r line 2>/dev/null </proc/$1/stat && set -- $2 ${line##*) } && [ $2 != Z ] && [ $1 = "${21}" ]; }
"""
# The parent is suspended meanwhile, as a local worker is; PID 1 cannot be. The script ends even if the suite dies.
_KILL_CHILD = r"""
lives $pid $start || { echo gone; exit 0; }
trap 'kill -s CONT $parent' EXIT
trap exit HUP INT TERM
kill -s STOP $parent && kill -s KILL $pid || exit
turns=0
while [ $((turns += 1)) -lt 50000 ] && lives $pid $start; do :; done
"""


class NotRunning(SuiteError):
    """Raised when `exec` fails, which it does for a container that has stopped."""


def inspect_container(process: Process, folder: Path, *, timeout: float = EXEC_TIMEOUT) -> Container:
    """Return what runs in a table's container. Raises NotRunning, or SuiteError if `exec` hangs or shows no /proc."""
    try:
        output = run_script(process, folder, _LOOK, timeout)
    except CommandFailed as exc:
        raise NotRunning(
            _("«{name}» no está en marcha, o no se puede entrar: {why}", name=process.name, why=exc)
        ) from exc
    values = {key: value.strip() for key, _space, value in (line.partition(" ") for line in output.splitlines())}
    found = {pid: ContainerProcess(name, parent, start) for pid, name, _state, parent, start in _STAT.findall(output)}
    own = found.pop(values.get("self", ""), None)
    if own is None or "host" not in values:
        raise SuiteError(
            _(
                "«exec» de «{name}» no ejecutó «sh -c …» en un sistema con /proc. Debe ser un prefijo, como «docker "
                "compose exec -T worker».",
                name=process.name,
            )
        )
    namespace, booted = (re.sub(r"\D", "", values.get(key, "")) for key in ("namespace", "booted"))
    return Container(values["host"], namespace, int(own.start), float(booted or 0), found, values.get("broker", ""))


def list_containers(system: System) -> list[Container]:
    """Return a look inside each container that can be entered now."""
    containers = []
    for process in system.tables.process:
        with suppress(SuiteError):
            containers += [inspect_container(process, system.folder)] if process.exec else []
    return containers


def build_signal_command(process: Process, target: str, signal: str) -> str:
    """Return a shell command that signals the process that a journal calls `target`, if that one is still alive."""
    pid, start, _namespace = ProcessId.of(target)
    return _enter(process, f"{_LIVES}if lives {int(pid)} {int(start)}; then kill -s {signal} {int(pid)}; fi")


def send_signal(process: Process, folder: Path, target: str, signal: str) -> None:
    """Run the command of `build_signal_command`. Raises SuiteError."""
    run_fault_command(build_signal_command(process, target, signal), folder, key="exec", timeout=EXEC_TIMEOUT)


def kill_child(process: Process, folder: Path, target: str, parent: str) -> bool:
    """Kill a pool process whose worker has the PID `parent`. Return False if it had ended. Raises SuiteError."""
    pid, start, _namespace = ProcessId.of(target)
    script = f"pid={int(pid)} start={int(start)} parent={int(parent)}{_LIVES}{_KILL_CHILD}"
    return "gone" not in run_script(process, folder, script).splitlines()


def describe_unreadable_journals(system: System) -> str:
    """Explain that a journal's folder or a worker's record belongs to another user; "" if all can be read."""
    path = next((path for folder in system.journals for path in _find_unreadable(folder)), None)
    return (
        _(
            "no hay permiso para leer {path}: los diarios son privados del usuario del trabajador. Ejecute ambos con "
            'el mismo usuario; en Compose, con user: "{uid}:{gid}" y una carpeta de diarios nueva, creada por usted '
            "(celery_proof/docs/es/diagnose.md)",
            path=path,
            uid=os.getuid(),
            gid=os.getgid(),
        )
        if path and hasattr(os, "getuid")
        else ""
    )


def _find_unreadable(folder: Path) -> Iterator[str]:
    errors: list[OSError] = []
    for directory, _folders, names in os.walk(folder, onerror=errors.append):
        records = (f"{directory}{os.sep}{name}" for name in names if name.endswith(SUFFIX))
        yield from (record for record in records if not os.access(record, os.R_OK) and os.path.lexists(record))
    denied = (error.filename for error in errors if isinstance(error, PermissionError))
    yield from (path for path in denied if Path(path).name != "lost+found")


def _enter(process: Process, script: str) -> str:
    return f"{process.exec.strip()} sh -c {shlex.quote(script)}"


def run_script(process: Process, folder: Path, script: str, timeout: float = EXEC_TIMEOUT) -> str:
    """Run a shell script in a table's container, and return its output. Raises SuiteError."""
    return run_fault_command(_enter(process, script), folder, key="exec", timeout=timeout)
