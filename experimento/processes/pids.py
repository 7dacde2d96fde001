"""Find the PIDs of the `[[process]]` entries of an experiment file."""

import json
import re
import subprocess
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import psutil

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs import quantities, text_reader
from comun.inputs.text_reader import UnreadableText
from comun.process_start import read_start_time
from experimento.journal.containers import ProcessId
from experimento.journal.worker_records import read_workers
from experimento.processes.machine import find_pid
from experimento.processes.spared import NamesProtectedProcess, is_spared, list_spared_matches
from experimento.supervision.protection import list_descendants
from experimento.system.file.fault_tables import Process
from experimento.system.reading import System

_CLOCK_TOLERANCE = 60.0  # seconds a process may appear younger than its PID file, to allow for clock changes
_TIMEOUT = 10.0  # seconds to wait for systemctl or docker
_IDENTITY = "{{.Id}} {{json .State.StartedAt}}"
_SHORT_ID = 12  # characters of the shortest form of a container's id
_START_TOLERANCE = 5.0  # seconds between a container's start and that of its process
_WORKER_HINT = re.compile("celery|worker")
MAX_WRAPPERS = 4  # ancestors among which a `wrapper` is sought


def find_pids(process: Process, folder: Path, journals: Sequence[Path] = ()) -> list[int]:
    """Return the PIDs that a fault targets: the main process, one child or the whole tree, according to `part`.

    If the table names a protected process, the worker of `journals` takes its place. Raises SuiteError if the
    process is not running.
    """
    try:
        main = psutil.Process(_find_target_pid(process, folder, journals))
        if main.status() == psutil.STATUS_ZOMBIE:  # exited but not yet reaped
            raise psutil.NoSuchProcess(main.pid)
        children = [] if process.part == "main" else list_descendants(main)  # it scans every process
    except (psutil.Error, OSError, OverflowError, UnreadableText, ValueError, subprocess.SubprocessError) as exc:
        raise SuiteError(_("«{name}» no está en marcha.", name=process.name)) from exc
    if process.part == "child":
        if not children:
            raise SuiteError(_("«{name}» no tiene ningún proceso hijo.", name=process.name))
        return [children[0].pid]
    if process.part == "group":
        return [main.pid, *(child.pid for child in children)]
    return [main.pid]


def find_main_pids(process: Process, folder: Path, journals: Sequence[Path] = ()) -> list[int]:
    """Return the main PID of each running instance. Only a `command` can match several."""
    with suppress(SuiteError):
        if process.command and (pids := _find_matching_pids(process, folder)):
            return pids
        return find_pids(process.model_copy(update={"part": "main"}), folder, journals)
    return []


def find_top_pid(process: Process, main: int) -> int:
    """Return the process that a deploy signals: the `wrapper` above `main`, or else `main` itself."""
    with suppress(psutil.Error):
        main_process = psutil.Process(main)
        if process.wrapper:
            for parent in main_process.parents()[:MAX_WRAPPERS]:
                if is_spared(parent):  # and so is everything above it
                    break
                if re.search(process.wrapper, " ".join(parent.cmdline())):
                    return int(parent.pid)
        # The shell in which the suite ran `start` may match `command` too, and is no part of the application.
        if process.command and main_process.cmdline() == ["/bin/sh", "-c", process.start]:
            children = main_process.children()
            return int(children[0].pid) if children else main
    return main


def shares_pid_namespace(pid: int) -> bool:
    """Return whether a process is in the suite's PID namespace. Raises OSError."""
    return Path(f"/proc/{pid}/ns/pid").readlink() == Path("/proc/self/ns/pid").readlink()


def describe_missing_wrapper(process: Process, top: int) -> str:
    """Explain that `wrapper` does not match the PID that `find_top_pid` gave; "" if it does, or there is none."""
    with suppress(psutil.Error):
        if process.wrapper and not re.search(process.wrapper, " ".join(psutil.Process(top).cmdline())):
            return _(
                "«wrapper» de «{name}» no coincide con ningún proceso por encima de él: corríjalo, o quítelo si ya no "
                "hay envoltorio",
                name=process.name,
            )
    return ""


def names_spared_process(process: Process, folder: Path) -> bool:
    """Return whether a table's `command`, `pid_file` or `unit` leads only to a process that must get no signal."""
    try:
        find_pids(process, folder)
    except SuiteError as exc:
        return isinstance(exc, NamesProtectedProcess)
    return False


def _find_target_pid(process: Process, folder: Path, journals: Sequence[Path]) -> int:
    """Return a table's main PID. If that is spared, return the application's worker, provided that it has only one."""
    with suppress(NamesProtectedProcess):
        main = _find_main_pid(process, folder)
        if not is_spared(psutil.Process(main)):
            return main
    is_worker_table = "worker" in process.name or re.search(r"celery\b.*\sworker\b", process.start)
    worker_pids = [pid for worker in read_workers(journals) if (pid := find_pid(worker.host, worker.process))]
    if not is_worker_table or len(worker_pids) != 1:
        raise NamesProtectedProcess(process)
    return worker_pids[0]


def _find_main_pid(process: Process, folder: Path) -> int:
    if process.has_commands:
        raise SuiteError(_("«{name}» se maneja con órdenes, y no tiene ningún PID en esta máquina.", name=process.name))
    if process.pid_file:
        path = folder / process.pid_file
        pid = quantities.count(text_reader.read_text(path))
        if psutil.Process(pid).create_time() > path.stat().st_mtime + _CLOCK_TOLERANCE:
            raise SuiteError(
                _(
                    "{path} es de antes de que empezara el proceso {pid}: otro tiene ahora ese número. "
                    "Si es el mismo y solo cambió el reloj, basta con un touch.",
                    path=path,
                    pid=pid,
                )
            )
        return pid
    if process.unit:
        return _query_pid("systemctl", "show", "--property", "MainPID", "--value", process.unit)
    if process.container:
        return _find_container_pid(process)
    pids = _find_matching_pids(process, folder)
    # While a worker is down, its pattern may still match the `tmux new celery …` that started it.
    if not pids and not _WORKER_HINT.search(process.command) and list_spared_matches(process.command):
        raise NamesProtectedProcess(process)
    return min(pids)  # ValueError if there is none


def _find_matching_pids(process: Process, folder: Path) -> list[int]:
    """Return the matching processes whose parent does not match: forked children share its command line."""
    pattern = re.compile(process.command)
    parent_by_pid = {}
    for candidate in psutil.process_iter(["cmdline"]):
        command_line = " ".join(candidate.info["cmdline"] or ())
        if not pattern.search(command_line) or is_spared(candidate):
            continue
        with suppress(psutil.Error, OSError):  # it has ended, or belongs to another user
            if not process.cwd or (folder / process.cwd).samefile(candidate.cwd()):
                parent_by_pid[candidate.pid] = candidate.ppid()
    return sorted(pid for pid, parent in parent_by_pid.items() if parent not in parent_by_pid)


def _find_container_pid(process: Process) -> int:
    """Return a container's PID if it is one of this machine's. A remote engine has PIDs of its own."""
    pid = _query_pid("docker", "inspect", "--format", "{{.State.Pid}}", process.container)
    identity, _space, started = _query("docker", "inspect", "--format", _IDENTITY, process.container).partition(" ")
    with suppress(OSError, ValueError, psutil.Error):
        if len(identity) >= _SHORT_ID and identity in Path(f"/proc/{pid}/cgroup").read_text("utf-8"):
            return pid
        is_isolated = not shares_pid_namespace(pid)
        container_start = datetime.fromisoformat(json.loads(started)).timestamp()
        delay = psutil.Process(pid).create_time() - container_start
        if is_isolated and abs(delay) < _START_TOLERANCE:
            return pid
    raise SuiteError(
        _(
            "el PID {pid} del contenedor «{name}» no es suyo en esta máquina, como ocurre con Docker Desktop o un "
            "motor remoto. En lugar de «container», ponga «stop», «kill», «start» y «exec» "
            "(celery_proof/docs/es/diagnose.md).",
            pid=pid,
            name=process.container,
        )
    )


def _query(*argv: str) -> str:
    return subprocess.run(argv, capture_output=True, text=True, check=True, timeout=_TIMEOUT).stdout.strip()


def _query_pid(*argv: str) -> int:
    pid = int(_query(*argv))
    if pid <= 0:
        raise ValueError(pid)
    return pid


def match_pid(process: str, pids: Iterable[int]) -> int | None:
    """Return which of these PIDs is the process that a journal calls `PID.START_TIME-…`, also inside a container."""
    wanted = ProcessId.of(process)
    for pid in pids:
        has_same_start = read_start_time(pid) in ("", wanted.start)  # "" if the system does not show it
        if has_same_start and str(_read_innermost_pid(pid)) == wanted.pid:
            return pid
    return None


def _read_innermost_pid(pid: int) -> int:
    """Return the PID that a process has in its own PID namespace (proc(5), NSpid)."""
    with suppress(OSError):
        for line in Path(f"/proc/{pid}/status").read_text("utf-8", errors="replace").splitlines():
            if line.startswith("NSpid:"):
                return int(line.split()[-1])
    return pid


def list_process_tree(system: System, name: str) -> list[int]:
    """Return the PIDs of a process of the experiment file and of its descendants. Raises SuiteError."""
    process = next(process for process in system.tables.process if process.name == name)
    return find_pids(process.model_copy(update={"part": "group"}), system.folder, system.journals)
