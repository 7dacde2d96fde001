"""Split, start and end users' commands.

A string runs in the system's shell, and a list of words runs without one. A command has no input and inherits the
user's environment, unless the caller says otherwise. It shares our process group, so it keeps the terminal and receives
Ctrl-C. A `detached` one has its own session, or on Windows its own hidden console, so the programs that it starts
outlive ours.
"""

import asyncio
import errno
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any

from comun.config.settings import get_user_environment
from comun.i18n.language import _
from comun.quoting import quote_for_cmd

_NO_WINDOW = getattr(subprocess, "CREATE_NO_WINDOW", 0)  # Windows only
_EXIT_TIMEOUT = 5.0  # seconds for killed processes to disappear
_BATCH_SUFFIXES = (".bat", ".cmd")
_PROGRAM_SUFFIXES = (".exe", ".com", *_BATCH_SUFFIXES)  # what Windows can start
_NETWORK_PREFIX = r"""(?<![^\s="])\\\\(?=[^\s\\"']+\\[^\s\\"'])"""  # of \\server\share, but not of \\\\server\\share
_QUOTED_NETWORK_PREFIX = re.compile(_NETWORK_PREFIX)
_WINDOWS_TOKEN = re.compile(
    rf"""
      '[^']*'
    | (?P<folder>"(?:[A-Za-z]:|\.\.?|\\)\\(?:[^"\\]+\\)*"(?!\S))  # "C:\my data\", whose last quote is not escaped
    | (?P<quoted>"(?:[^"\\]|\\.)*+")
    | (?P<path>
        (?: {_NETWORK_PREFIX}
          | (?<![^\s=])(?:[A-Za-z]:|\.\.?)\\(?!\\)  # a drive, or a dot folder
          | \\(?![\s\\"'<>|&;()])                   # a backslash that escapes nothing
        )[^\s"']*
      )
    | \\.
    """,
    re.VERBOSE | re.DOTALL,
)


def split_command(command: str) -> list[str]:
    """Split a command that runs without a shell, as `sh` would. Raises ValueError for an unclosed quote."""
    return shlex.split(escape_windows_paths(command))


def escape_windows_paths(command: str) -> str:
    r"""On Windows, double the backslashes of paths, such as `tools\notify.py`, so that splitting keeps them.

    The spellings of `sh` stay as they are: `tools\\notify.py`, `'tools\notify.py'`, `my\ file` and `\"`.
    """

    def escape_token(token: re.Match[str]) -> str:
        if token["folder"] or token["path"]:
            return token[0].replace("\\", "\\\\")
        if token["quoted"]:  # there, a single backslash is kept anyway
            return _QUOTED_NETWORK_PREFIX.sub(r"\g<0>\g<0>", token[0])
        return token[0]

    return _WINDOWS_TOKEN.sub(escape_token, command) if sys.platform == "win32" else command


def prepend_own_programs(search_path: str) -> str:
    """Return a PATH on which the suite's own `python` and `celery` come first."""
    folders = [sysconfig.get_path("scripts")]
    if sys.platform == "win32":  # outside a virtual environment, python.exe is not among the scripts
        folders.append(str(Path(sys.executable).parent))
    return os.pathsep.join((*dict.fromkeys(folders), search_path))


def find_program(program: str, folder: Path, search_path: str | None) -> str | None:
    """Return the file of a program that is to start in `folder` with this PATH, or None."""
    if sys.platform == "win32":
        return _find_windows_program(program, folder, search_path or "")
    return shutil.which(str(folder / program) if os.sep in program else program, path=search_path)


def _find_windows_program(program: str, folder: Path, search_path: str) -> str | None:
    """`shutil.which` also finds what cannot start, such as `notify.js`."""
    has_suffix = program.lower().endswith(_PROGRAM_SUFFIXES)
    names = [program] if has_suffix else [program + suffix for suffix in _PROGRAM_SUFFIXES]
    is_bare_name = Path(program).name == program
    entries = search_path.split(os.pathsep) if is_bare_name else []
    folders = [*(folder / entry.strip('"') for entry in entries if entry), folder, Path.cwd()]
    candidates = (str(parent.absolute() / name) for parent in folders for name in names)
    return next(filter(os.path.isfile, candidates), None)


def resolve_command(words: Sequence[str], folder: Path, search_path: str | None) -> str | Sequence[str]:
    """Return the command that starts what `find_program` finds, with the other words as its arguments.

    POSIX finds that program by itself. Windows ignores the child's PATH and folder, and so needs the full path.
    A batch file always runs in cmd, so it becomes a shell command in which `a&b` is quoted. Raises OSError.
    """
    if sys.platform != "win32":
        return words
    program = find_program(words[0], folder, search_path) or words[0]
    resolved = (program, *words[1:])
    if not program.lower().endswith(_BATCH_SUFFIXES):
        return resolved
    if any("\n" in word for word in words):  # cmd would drop the rest in silence
        raise OSError(errno.EINVAL, _("un archivo .cmd o .bat no admite argumentos con saltos de línea"))
    return " ".join(map(quote_for_cmd, resolved))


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
    options: dict[str, Any] = {**_default_options(folder, detached=True), "stdout": PIPE}
    return await asyncio.create_subprocess_shell(command, **options)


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
