"""Read a process's start time. PIDs recur, so a PID alone does not identify a process."""

import sys
from pathlib import Path

import psutil

_START_TIME = 19  # its index among the fields that follow the program's name


def read_start_time(pid: int) -> str | None:
    """Return a token that distinguishes a process from a later one with its PID; None if it is gone or a zombie.

    The token is the start time in clock ticks since boot (proc(5), field 22). Undo records and journals store it, and
    unlike psutil's `create_time` it does not move when the clock is set. Without /proc it is empty.
    """
    try:
        if psutil.Process(pid).status() in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
            return None
    except psutil.AccessDenied:
        pass  # it exists, and belongs to another user
    except psutil.NoSuchProcess, ValueError, OverflowError:
        return None
    if sys.platform == "win32":
        return ""
    try:
        status_line = Path(f"/proc/{pid}/stat").read_text("utf-8", errors="replace")
    except OSError:
        return None if Path("/proc/self/stat").exists() else ""  # with /proc, it has just ended
    fields_after_name = status_line.rpartition(")")[2].split()
    return fields_after_name[_START_TIME]


def read_birth_token(pid: int) -> str | None:
    """Like `read_start_time`, but also on Windows, which reuses a PID within seconds. Journals lack this token."""
    start_time = read_start_time(pid)
    if start_time is None or sys.platform != "win32":
        return start_time
    try:
        return str(psutil.Process(pid).create_time())  # fixed at the start, whatever the clock does later
    except psutil.Error:
        return None
