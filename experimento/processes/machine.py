"""Inspect the processes of this machine. Whatever the system does not let us read counts as missing."""

import os
import re
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from comun.config.addresses import is_loopback
from experimento.journal.containers import ProcessId
from experimento.journal.worker_records import is_running
from experimento.supervision.protection import list_own_pids

JOURNALS = "celery-accounting"
DENIED = (psutil.Error, OSError, NotImplementedError)
_WORKER = re.compile(r"celery\S* (?:.* )?worker\b|^\[celeryd")


@dataclass(frozen=True, slots=True)
class LocalProcess:
    """A process of this machine."""

    pid: int
    words: tuple[str, ...] = ()
    cwd: Path | None = None
    environment: dict[str, str] | None = None

    @classmethod
    def of(cls, pid: int) -> LocalProcess:
        try:
            facts = psutil.Process(pid).as_dict(["cmdline", "cwd", "environ"])
        except DENIED:
            return cls(pid)
        words = tuple(facts["cmdline"] or ())
        cwd = Path(facts["cwd"]) if facts["cwd"] else None
        return cls(pid, words, cwd, facts["environ"])

    def journals(self) -> Iterator[Path]:
        """Yield the folders in which it may keep its journal: the configured one, and those of its open segments."""
        configured = (self.environment or {}).get("CELERY_ACCOUNTING_DIR") or JOURNALS
        if self.cwd or Path(configured).is_absolute():
            yield ((self.cwd or Path()) / configured).resolve()
        with suppress(*DENIED):
            paths = [Path(file.path) for file in psutil.Process(self.pid).open_files()]
            yield from (path.parent for path in paths if re.fullmatch(r".+\.\d+\.tsv", path.name))

    def is_in(self, folder: Path) -> bool:
        return self.cwd is not None and self.cwd.is_relative_to(folder)


def find_workers() -> list[LocalProcess]:
    """Return the main processes of the Celery workers."""
    own_pids = list_own_pids()
    parents = {}
    for process in psutil.process_iter(["cmdline", "ppid"]):
        words = process.info["cmdline"] or [""]
        is_shell_command = words[1:2] == ["-c"]
        if process.pid not in own_pids and not is_shell_command and _WORKER.search(" ".join(words)):
            parents[process.pid] = process.info["ppid"]
    # A wrapper such as `uv run celery …` matches too; it has the same folder and does no harm.
    return [
        LocalProcess.of(pid) for pid, parent in parents.items() if parent not in parents or not _is_fork(pid, parent)
    ]


def find_server(port: int) -> list[LocalProcess]:
    """Return the processes that listen on a port, the master first, and their forks.

    Another program that the server has started is no part of it.
    """
    family: list[int] = []
    for pid in _find_owners(lambda connection: _is_listening(connection, port)):
        with suppress(*DENIED):
            process = _find_master(psutil.Process(pid), port)
            family += [process.pid, *_list_forks(process)]
            family += [child.pid for child in process.children(recursive=True) if _has_listener(child, port)]
    return [LocalProcess.of(pid) for pid in dict.fromkeys(family)]


def _find_master(process: psutil.Process, port: int) -> psutil.Process:
    """Climb from a process through the parents that also listen on a port, and return the highest."""
    parent = process.parent()
    if parent and _has_listener(parent, port):
        return _find_master(parent, port)
    return process


def find_clients(port: int) -> set[int]:
    """Return the PIDs of the processes that are connected to a port of this machine, except for this one's."""

    def is_client(connection: object) -> bool:
        host, remote_port = getattr(connection, "raddr", None) or ("", 0)
        return remote_port == port and is_loopback(host.removeprefix("::ffff:"))

    return _find_owners(is_client) - list_own_pids()


def find_pid(host: str, process: str) -> int | None:
    """Return the PID of a process that a journal names; None if it has ended, or is in another host or container."""
    if host != socket.gethostname() or not is_running(process):
        return None
    return int(ProcessId.of(process).pid)


def list_family(pids: Iterable[int]) -> set[int]:
    """Return these processes, the masters that forked them, and all their forks."""
    family: set[int] = set()
    for pid in pids:
        with suppress(*DENIED):
            process = psutil.Process(pid)
            parent = process.parent()
            if parent and parent.cmdline() == process.cmdline():
                process = parent
            family |= {pid, process.pid, *_list_forks(process)}
    return family


def make_relative(path: Path, folder: Path) -> str:
    """Return a path as the experiment file in `folder` should spell it: relative, unless it is far away."""
    with suppress(ValueError):  # another drive
        text = Path(os.path.relpath(path, folder)).as_posix()
        if not text.startswith("../../"):
            return text
    return str(path)


def _list_forks(process: psutil.Process) -> list[int]:
    return [child.pid for child in process.children(recursive=True) if _is_fork(child.pid, process.pid)]


def _is_fork(pid: int, parent: int) -> bool:
    """Return whether a process runs its parent's program. A process that cannot be read is assumed to."""
    with suppress(*DENIED):
        words = psutil.Process(pid).cmdline()
        return words == psutil.Process(parent).cmdline() or "PoolWorker" in " ".join(words)
    return True


def list_listeners() -> dict[int, set[int]]:
    """Return the TCP ports that are being listened on, each with the PIDs that the system shows for it."""
    listeners: dict[int, set[int]] = {}
    for pid, connection in _list_sockets():
        if connection.status == psutil.CONN_LISTEN:
            listeners.setdefault(connection.laddr.port, set()).update([pid] if pid else [])
    return listeners


def find_servers(main: psutil.Process) -> list[psutil.Process]:
    """Return those of a process and its descendants that serve a port. Raises psutil.Error.

    A master or a reloader that has handed its port to its children serves nobody.
    """
    listening = [process for process in (main, *main.children(recursive=True)) if list_ports([process])]
    masters = {process.ppid() for process in listening}
    return [process for process in listening if process.pid not in masters]


def list_ports(processes: Iterable[psutil.Process]) -> set[int]:
    """Return the TCP ports on which these processes listen. `list_listeners` names only one of those that share one."""
    connections: list[Any] = [connection for process in processes for connection in _list_connections(process)]
    return {connection.laddr.port for connection in connections if connection.status == psutil.CONN_LISTEN}


def read_status(process: psutil.Process) -> str:
    """Return a process's status. One whose PID has been reused is dead, and one that cannot be read is running."""
    try:
        return str(process.status()) if process.is_running() else psutil.STATUS_DEAD
    except psutil.NoSuchProcess:
        return psutil.STATUS_DEAD
    except DENIED:
        return psutil.STATUS_RUNNING


def _find_owners(matches: Callable[[object], bool]) -> set[int]:
    """Return the PIDs of the processes that have a matching TCP socket."""
    return {pid for pid, connection in _list_sockets() if pid and matches(connection)}


def _list_sockets() -> list[tuple[int | None, Any]]:
    """Return each TCP socket with its PID, which is None for another user's."""
    try:
        return [(connection.pid, connection) for connection in psutil.net_connections("tcp")]
    except DENIED:  # macOS shows the whole table only to root
        processes = psutil.process_iter()
        return [(process.pid, connection) for process in processes for connection in _list_connections(process)]


def _has_listener(process: psutil.Process, port: int) -> bool:
    return any(_is_listening(connection, port) for connection in _list_connections(process))


def _list_connections(process: psutil.Process) -> list[object]:
    with suppress(*DENIED):
        return list(process.net_connections("tcp"))
    return []


def _is_listening(connection: object, port: int) -> bool:
    _host, local_port = getattr(connection, "laddr", None) or ("", None)
    return getattr(connection, "status", "") == psutil.CONN_LISTEN and local_port == port
