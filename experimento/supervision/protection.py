"""The guard through which faults, proofs and undo records signal a process.

A protected process gets no signal, whatever an experiment file says: an interactive shell, a multiplexer, a terminal,
an editor, this process or one of its ancestors.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import cache

import psutil

from experimento.supervision.terminals import is_editor, is_terminal


def is_protected(process: psutil.Process) -> bool:
    """Return whether a process must get no signal."""
    return is_terminal(process) or is_editor(process) or process.pid in list_own_pids()


def signal_process(process: psutil.Process, send: Callable[[psutil.Process], object]) -> None:
    """Call `send`, such as `psutil.Process.kill`, unless the process is protected. Raises psutil's errors."""
    if not is_protected(process):
        send(process)


def list_descendants(process: psutil.Process) -> list[psutil.Process]:
    """Return a process's descendants, parents first, without the protected ones and theirs. Raises psutil's errors."""
    if is_protected(process):
        return []
    descendants = []
    spared_pids = set()
    for child in process.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if child.ppid() in spared_pids or is_protected(child):
                spared_pids.add(child.pid)
            else:
                descendants.append(child)
    return descendants


def list_own_pids() -> frozenset[int]:
    """Return the PIDs of this process and of its ancestors."""
    return _list_lineage(os.getpid())


@cache  # a process can lose an ancestor, but never gains one
def _list_lineage(pid: int) -> frozenset[int]:
    return frozenset([pid, *(parent.pid for parent in psutil.Process(pid).parents())])
