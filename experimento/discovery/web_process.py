"""Find the application's web server on this machine, and the relay of its outbox if it has one."""

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from experimento.journal.workers import Launch
from experimento.processes.machine import DENIED, LocalProcess
from experimento.supervision.protection import list_own_pids

_INTERPRETER = re.compile(r"(?i:python|pypy|uwsgi)")  # not a proxy, nor a server that other applications share
_RELOADED = ("RUN_MAIN", "WERKZEUG_RUN_MAIN")  # set by the reloaders of Django and Flask in their child
_SPAWNED = re.compile(r"from multiprocessing\.(?:spawn|forkserver) import")


class Services(NamedTuple):
    """The top processes. `is_sure`: the journals or its environment show that `web` is the application's."""

    web: LocalProcess | None
    is_sure: bool = False
    relay: LocalProcess | None = None


def find_services(server: Sequence[LocalProcess], publishers: Sequence[int], journals: Collection[Path]) -> Services:
    """Choose among the processes at the request's port, and the PIDs that published its first tasks.

    A publisher that accepts connections is the web server, also behind a proxy. Any other is a relay.
    """
    at_port = next(filter(None, (_find_top(process.pid) for process in server)), None)
    root_pid_by_publisher = {pid: top for pid in publishers if (top := _find_top(pid))}
    if at_port and at_port in root_pid_by_publisher.values():
        return Services(LocalProcess.of(at_port), is_sure=True)
    if listening := [top for pid, top in root_pid_by_publisher.items() if _list_addresses(pid) or _list_addresses(top)]:
        # It may also be a relay that serves its own metrics, unless what holds the port is plainly no application.
        is_doubted = bool(at_port and _keeps_journal(LocalProcess.of(at_port), journals))
        return Services(LocalProcess.of(listening[0]), is_sure=not is_doubted)
    web = LocalProcess.of(at_port) if at_port else None
    relay = next(map(LocalProcess.of, root_pid_by_publisher.values()), None)
    return Services(web, bool(web and _keeps_journal(web, journals)), relay)


def has_title(process: LocalProcess) -> bool:
    """Return whether a server has replaced its command line, as gunicorn does if `setproctitle` is installed."""
    return bool(process.words) and not _INTERPRETER.match(Path(process.words[0]).name)


def find_launch(top: LocalProcess, launches: Mapping[int, Launch]) -> Launch | None:
    """Return the launch that a server has recorded, or one of its workers. `launches` is by PID."""
    return next((launch for pid, launch in launches.items() if _find_top(pid) == top.pid), None)


def _keeps_journal(process: LocalProcess, journals: Collection[Path]) -> bool:
    has_loader = "celery_accounting" in (process.environment or {}).get("CELERY_LOADER", "")
    return has_loader and any(folder.is_relative_to(own) for folder in process.journals() for own in journals)


def _find_top(pid: int) -> int | None:
    """Return the master or reloader above a process, or else itself; None if it does not run Python, or runs us."""
    with suppress(*DENIED):
        process = psutil.Process(pid)
        own_pids = list_own_pids()
        if pid in own_pids or not _INTERPRETER.match(Path(process.exe()).name):
            return None
        while (parent := process.parent()) and parent.pid not in own_pids and _is_master(parent, process):
            process = parent
        return int(process.pid)
    return None


def _is_master(parent: psutil.Process, child: psutil.Process) -> bool:
    """Return whether a process runs the same server as its child. A supervisor that is written in Python does not."""
    with suppress(*DENIED):
        if parent.exe() != child.exe():
            return False
        if parent.cmdline() == child.cmdline() or _SPAWNED.search(" ".join(child.cmdline())):
            return True
        if " ".join(child.cmdline()).startswith(" ".join(parent.cmdline()).strip() + " worker-"):  # granian's titles
            return True
        is_reloader = any(name in child.environ() and name not in parent.environ() for name in _RELOADED)
        return is_reloader or bool(_list_addresses(parent.pid) & _list_addresses(child.pid))
    return False


def _list_addresses(pid: int) -> set[object]:
    """Return the ports at which a process listens, and the paths of its Unix sockets."""
    with suppress(*DENIED):
        sockets = psutil.Process(pid).net_connections("all")
        bound = (
            connection.laddr
            for connection in sockets
            if connection.status == psutil.CONN_LISTEN or isinstance(connection.laddr, str)
        )
        return set(filter(None, bound))
    return set()
