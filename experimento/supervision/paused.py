"""Decide whether a supervised process is paused, even if it is only a wrapper of the one that does the work."""

from contextlib import suppress
from pathlib import Path

import psutil

_SHELLS = frozenset(("sh", "ash", "bash", "dash", "fish", "ksh", "zsh", "busybox"))
# These run one command and wait for it, but not always in the kernel's `wait`.
_LAUNCHERS = frozenset(
    (
        *("timeout", "time", "flock", "setsid", "xargs", "make", "sudo", "su", "runuser", "tini", "dumb-init"),
        *("uv", "uvx", "poetry", "pipenv", "pdm", "hatch", "conda", "mamba", "micromamba", "dotenv", "watchfiles"),
        *("npm", "npx", "pnpm", "yarn", "go"),
    )
)


def is_paused(pid: int) -> bool:
    """Return whether a signal has stopped a process, or the descendants that do its work.

    In `sh -c "server | tee log"`, either child counts. A pool that has a worker left is not paused, and neither is a
    server that has stopped a helper of its own.
    """
    try:
        process = psutil.Process(pid)
        family = [process, *process.children(recursive=True)]
    except psutil.Error:
        return False
    return any(map(_is_stopped, family)) and _is_work_paused(process)


def _is_work_paused(process: psutil.Process) -> bool:
    if _is_stopped(process):
        return True
    try:
        children = [child for child in process.children() if child.status() != psutil.STATUS_ZOMBIE]
        if _list_names(process) & _SHELLS:
            return any(map(_is_work_paused, children))
        workers = children if _is_wrapper(process) else _select_forks(process, children)
    except psutil.Error:
        return False
    return bool(workers) and all(map(_is_work_paused, workers))


def _is_stopped(process: psutil.Process) -> bool:
    try:
        return bool(process.status() == psutil.STATUS_STOPPED)
    except psutil.Error:
        return False


def _is_wrapper(process: psutil.Process) -> bool:
    """Return whether a process only waits for its children, like `timeout` or a script in `subprocess.run`."""
    with suppress(OSError):  # only Linux shows where a process sleeps
        if Path(f"/proc/{process.pid}/wchan").read_text(encoding="ascii") == "do_wait" and process.num_threads() == 1:
            return True
    return bool(_list_names(process) & _LAUNCHERS)


def _select_forks(process: psutil.Process, children: list[psutil.Process]) -> list[psutil.Process]:
    """Return the children that have their parent's command line, like the pool of Celery or gunicorn."""
    command_line = process.cmdline()
    return [child for child in children if child.cmdline() == command_line]


def _list_names(process: psutil.Process) -> set[str]:
    """Return a process's name and its program's. A script has its own name, and npm's title is `npm run start`."""
    programs = [Path(word).name for word in process.cmdline()[:1]]
    return {name.partition(" ")[0] for name in (process.name(), *programs)}
