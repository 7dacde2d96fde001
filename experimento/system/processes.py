"""The processes of another system that faults may be done to, as its file says how to find them."""

import re
import subprocess
from pathlib import Path

import psutil

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs import quantities, text_reader
from comun.inputs.text_reader import UnreadableText
from experimento.system.schema import Process

_WRITTEN = 60.0  # seconds after its file in which a process may seem to begin: clocks are set
_PATIENCE = 10.0  # seconds for whoever knows the number of a unit or a container


def find(process: Process, folder: Path) -> list[int]:
    """Return the numbers of those that a fault hits: the process itself, one that it started, or all of them.

    Raises SuiteError if it is not there.
    """
    try:
        main = psutil.Process(_main(process, folder))
        if main.status() == psutil.STATUS_ZOMBIE:  # it was killed, and nobody has asked for it
            raise psutil.NoSuchProcess(main.pid)
        children = main.children(recursive=True)
    except (psutil.Error, OSError, OverflowError, UnreadableText, ValueError, subprocess.SubprocessError) as exc:
        raise SuiteError(_("«{name}» no está en marcha.", name=process.name)) from exc
    if process.part == "child":
        if not children:
            raise SuiteError(_("«{name}» no tiene ningún proceso hijo.", name=process.name))
        return [children[0].pid]
    return [main.pid, *(child.pid for child in children if process.part == "group")]


def _main(process: Process, folder: Path) -> int:
    if process.pid_file:
        path = folder / process.pid_file
        number = quantities.count(text_reader.read_text(path))
        if psutil.Process(number).create_time() > path.stat().st_mtime + _WRITTEN:
            raise SuiteError(
                _(
                    "{path} es de antes de que empezara el proceso {pid}: otro tiene ahora ese número. "
                    "Si es el mismo y solo cambió el reloj, basta con un touch.",
                    path=path,
                    pid=number,
                )
            )
        return number
    if process.unit:
        return _asked("systemctl", "show", "--property", "MainPID", "--value", process.unit)
    if process.container:
        return _asked("docker", "inspect", "--format", "{{.State.Pid}}", process.container)
    own = {os_process.pid for os_process in (psutil.Process(), *psutil.Process().parents())}
    shape = re.compile(process.command)
    for each in psutil.process_iter(["cmdline"]):  # in the order of their numbers: a parent comes before its children
        if each.pid not in own and shape.search(" ".join(each.info["cmdline"] or ())):
            return int(each.pid)
    raise ValueError(process.command)


def _asked(*argv: str) -> int:
    number = int(subprocess.run(argv, capture_output=True, text=True, check=True, timeout=_PATIENCE).stdout)
    if number <= 0:
        raise ValueError(number)
    return number
