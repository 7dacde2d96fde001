"""Start and end users' commands.

A string runs in the system's shell, and a list of words runs without one. A command has no input and inherits the
user's environment, unless the caller says otherwise. It shares our process group, so it keeps the terminal and receives
Ctrl-C. A `detached` one has its own session, or on Windows its own hidden console, so the programs that it starts
outlive ours.
"""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any

from celery_accounting.masking import list_secrets
from comun.config.settings import get_user_environment
from comun.secrets import mask

_NO_WINDOW = getattr(subprocess, "CREATE_NO_WINDOW", 0)  # Windows only
_EXIT_TIMEOUT = 5.0  # seconds for killed processes to disappear


def start_command(
    command: str | Sequence[str], folder: Path | None = None, *, detached: bool = False, **options: Any
) -> subprocess.Popen[bytes]:
    """Start a command in `folder`. `options` are those of `Popen`; output is discarded by default. Raises OSError."""
    return subprocess.Popen(command, shell=isinstance(command, str), **_default_options(folder, detached) | options)


@contextmanager
def running_command(
    command: str | Sequence[str], folder: Path | None = None, **options: Any
) -> Iterator[subprocess.Popen[bytes]]:
    """Start a command as `start_command` does, and end it on leaving the block if it is still running."""
    process = start_command(command, folder, **options)
    try:
        yield process
    finally:
        end_command(process)


def end_command(process: subprocess.Popen[bytes]) -> None:
    """Kill a running command and its descendants. What a finished command left in the background keeps running."""
    if process.poll() is None:
        _kill_tree(process.pid)
        process.wait()


async def start_command_async(command: str, folder: Path) -> asyncio.subprocess.Process:
    """Start a detached shell command for `read_output_async`. Raises OSError."""
    return await asyncio.create_subprocess_shell(command, **_default_options(folder, detached=True) | {"stdout": PIPE})


async def read_output_async(process: asyncio.subprocess.Process) -> bytes:
    """Wait for a command and return its output. On cancellation, end it as `end_command` does."""
    try:
        return (await process.communicate())[0]
    finally:
        if process.returncode is None:
            _kill_tree(process.pid)
            await process.wait()


def kill_session(leader: int) -> None:
    """Kill every process group of the session that `leader` started. POSIX only.

    The leader's own group is not enough: in `sh -c "timeout 900 server; true"`, `timeout` starts another.
    """
    import psutil  # noqa: PLC0415 see `kill_descendants`

    for pid in psutil.pids():
        with suppress(ProcessLookupError, PermissionError):
            if pid and os.getsid(pid) == leader:
                os.killpg(os.getpgid(pid), signal.SIGKILL)


def kill_descendants(pid: int, *, with_root: bool = True) -> None:
    """Kill a process and its descendants. What an exited descendant has left running is no longer one of them."""
    import psutil  # noqa: PLC0415 the monitor needs it only when an alert command hangs

    try:
        root = psutil.Process(pid)
    except psutil.Error:
        return
    # Suspend each before its children are listed, so that none starts another or goes on to its next command.
    tree = [root]
    try:
        for process in tree:
            with suppress(psutil.Error):
                if with_root or process is not root:
                    process.suspend()
            with suppress(psutil.Error):
                tree += process.children()
    finally:  # a second Ctrl-C must not leave them suspended
        victims = tree if with_root else tree[1:]
        for process in victims:
            with suppress(psutil.Error):
                process.kill()
    if sys.platform == "win32":  # there, a process keeps its files and its PID for a moment
        with suppress(psutil.Error):
            psutil.wait_procs(victims, _EXIT_TIMEOUT)


def mask_output(output: str) -> str:
    """Mask a command's output. It inherits variables that no file mentions, so their secrets are masked too."""
    return mask(output, list_secrets(get_user_environment()))


def _default_options(folder: Path | None, detached: bool) -> dict[str, Any]:
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), DEVNULL)
    detachment = {"start_new_session": True, "creationflags": _NO_WINDOW} if detached else {}
    return {"cwd": folder, "env": get_user_environment(), **detachment, **streams}


def _kill_tree(pid: int) -> None:
    """Kill the session that `pid` leads, and otherwise each descendant."""
    if sys.platform != "win32":
        with suppress(ProcessLookupError, PermissionError):  # it leads no group, or has just exited
            os.killpg(pid, signal.SIGKILL)
            kill_session(pid)
            return
    kill_descendants(pid)
