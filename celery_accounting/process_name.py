"""Name this process: its PID, its start time, its PID namespace and a random part.

Each journal numbers its lines from 1, so each needs a name of its own. Effects may be recorded before there is a
journal: the first journal then takes the name that they used.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

MASKS_VALUES = "m"  # ends the name of a process whose errors quote no values; earlier names end in a hexadecimal digit


class ProcessName:
    """The latest name of this process. A forked child gets another."""

    def __init__(self) -> None:
        self._pid = 0
        self._name = ""
        self._is_taken = False

    def get(self) -> str:
        if self._pid != os.getpid():
            self._renew()
        return self._name

    def take(self) -> str:
        """Return a name that no other journal has."""
        if self._is_taken:
            self._renew()
        name = self.get()
        self._is_taken = True
        return name

    def _renew(self) -> None:
        name = f"{os.getpid()}.{_read_start_time()}-{_read_namespace()}-{os.urandom(4).hex()}{MASKS_VALUES}"
        self._pid = os.getpid()
        self._name = name
        self._is_taken = False


PROCESS_NAME = ProcessName()


def _read_start_time() -> str:
    """Return this process's start time in clock ticks since boot (proc(5), field 22); empty without /proc."""
    with suppress(OSError):
        return Path("/proc/self/stat").read_text("utf-8", errors="replace").rpartition(")")[2].split()[19]
    return ""


def _read_namespace() -> str:
    """Return this process's PID namespace (pid_namespaces(7)); empty without /proc."""
    with suppress(OSError):
        return str(Path("/proc/self/ns/pid").stat().st_ino)
    return ""
