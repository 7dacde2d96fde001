"""Read the title with which `setproctitle` replaces a Celery worker's command line."""

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from experimento.processes.machine import DENIED

# celery.apps.worker.Worker.set_process_status: `[celeryd: NODE:MainProcess] -active- (ARGUMENTS)`
_TITLE = re.compile(r"(\[celeryd: [^\]]*\])(?: \S+ \((.*)\)$)?")


class ProcessTitle(NamedTuple):
    """A worker's process title. It has no `arguments` if it is truncated, and it keeps no quoting."""

    name: str
    arguments: tuple[str, ...]


def parse_title(words: Iterable[str]) -> ProcessTitle | None:
    """Return the title that a process shows in place of its command line, if any."""
    match = _TITLE.match(" ".join(words).strip())
    if not match:
        return None
    name, arguments = match.groups(default="")
    return ProcessTitle(name, tuple(arguments.split()))


def rebuild_command(pid: int, title: ProcessTitle) -> tuple[str, ...]:
    """Return a command that is equivalent to the worker's, or () if it cannot be deduced."""
    python = _find_interpreter(pid)
    # celery.platforms.strargv drops the first argument if the program's path contains "manage".
    if "worker" not in title.arguments or not python or "manage" in python:
        return ()
    return python, "-m", "celery", *title.arguments


def _find_interpreter(pid: int) -> str:
    """Return the Python of a process's virtual environment, or "".

    The process's executable is only the target of that link, so the search starts from a library that it has loaded.
    """
    with suppress(*DENIED, AttributeError):  # macOS has no memory_maps
        process = psutil.Process(pid)
        for mapping in process.memory_maps():
            library = Path(mapping.path)
            if not library.name.startswith("_setproctitle."):
                continue
            for prefix in library.parents[3:5]:  # PREFIX/lib/python3.X/site-packages/setproctitle/…
                python = prefix / "bin" / "python"
                if python.exists() and python.samefile(process.exe()):
                    return str(python)
    return ""
