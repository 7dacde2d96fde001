"""Stop the processes that outlive a killed supervisor. Linux does that by itself (prctl); macOS does not."""

import os
import signal
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import psutil

from comun.i18n.language import _
from comun.text import clean
from experimento.supervision.running import LOCK, Process, is_alive, read_creation_time

GRACE = 12.0  # seconds between SIGTERM and SIGKILL


def stop(var_dir: Path, recorded: Mapping[str, Process], report: Callable[[str], object], grace: float = GRACE) -> None:
    """Shut down what is left of the `recorded` processes and their children, the broker last."""
    orphans = find(var_dir, recorded)
    if not orphans:
        return
    names = ", ".join(f"{clean(name)} (PID {recorded[name].pid})" for name in orphans)
    report(_("Se detienen los procesos que dejó un supervisor anterior: {names}.", names=names))
    broker = orphans.pop("broker", [])
    _terminate([process for session in orphans.values() for process in session], grace)
    _terminate(broker, grace)


def find(var_dir: Path, recorded: Mapping[str, Process]) -> dict[str, list[psutil.Process]]:
    """Return the live processes in the session of each recorded one, by its name.

    Each supervised process leads a session. Its PID may have been reused since, so a session counts only with proof:
    its leader has the recorded creation time, or a member still has the inherited lock file open.
    """
    sessions: dict[int | None, list[psutil.Process]] = {}
    for process in psutil.process_iter():
        with suppress(OSError):
            if is_alive(process.pid):
                sessions.setdefault(os.getsid(process.pid), []).append(process)
    sessions.pop(os.getsid(0), None)
    return {
        name: members
        for name, leader in recorded.items()
        if (members := sessions.get(leader.pid))
        and (_is_same(leader) or any(_holds_lock(member, var_dir) for member in members))
    }


def find_lock_holders(var_dir: Path) -> list[str]:
    """Return the name and PID of each process that has the directory's lock file open."""
    holders = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if _holds_lock(process, var_dir):
                holders.append(f"{clean(process.name())} (PID {process.pid})")
    return holders


def _is_same(recorded: Process) -> bool:
    return (
        recorded.pid is not None
        and recorded.created is not None
        and read_creation_time(recorded.pid) == recorded.created
    )


def _holds_lock(process: psutil.Process, var_dir: Path) -> bool:
    try:
        return str((var_dir / LOCK).resolve()) in (file.path for file in process.open_files())
    except psutil.Error, OSError:
        return False


def _terminate(processes: list[psutil.Process], grace: float) -> None:
    _signal(processes, signal.SIGTERM)
    _signal(processes, signal.SIGCONT)  # a stopped process handles no signal
    deadline = time.monotonic() + grace
    while any(is_alive(process.pid) for process in processes) and time.monotonic() < deadline:
        time.sleep(0.05)
    _signal(processes, signal.SIGKILL)


def _signal(processes: Iterable[psutil.Process], number: signal.Signals) -> None:
    for process in processes:
        with suppress(psutil.Error):  # psutil refuses a PID that was reused since it was listed
            process.send_signal(number)
