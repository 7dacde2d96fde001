"""Find a syntax error in the files that were edited after a process started, since it would not start again."""

import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import islice
from pathlib import Path

import psutil

from comun import files
from experimento.journal.loaded_files import list_loaded_files
from experimento.processes.instance import Instance
from experimento.processes.local import LocalInstance
from experimento.processes.machine import DENIED
from experimento.processes.paths import walk_project

_MAX_ENTRIES = 20_000  # files and folders that are examined before each restart
_START_PRECISION = 1.0  # seconds by which the system may misdate a process
_TIMEOUT = 60.0  # seconds
# It only compiles: no code of the application runs, and no bytecode is written.
_COMPILE = """
import sys
for index, path in enumerate(sys.stdin.buffer.read().split(b"\\0")):
    try:
        with open(path, "rb") as file:
            compile(file.read(), path, "exec")
    except (SyntaxError, ValueError) as error:
        print(index, getattr(error, "lineno", None) or 1)
    except OSError:
        pass
"""


def find_syntax_error(instance: Instance, environment: Mapping[str, str]) -> str:
    """Return the `file:line` of an error in an edited file that the instance may import; "" if there is none."""
    folders = [instance.system.folder]
    starts = [worker.started for worker in instance.workers]
    python = sys.executable
    if process := _find_python_process(instance):
        with suppress(*DENIED):
            starts.append(process.create_time() - _START_PRECISION)
            entries = ["", *environment.get("PYTHONPATH", "").split(os.pathsep)]
            folders[:0] = [Path(process.cwd(), entry) for entry in entries]
            python = process.exe()  # the application's syntax may be newer than the suite's
    if not starts:
        return ""
    loaded = list_loaded_files(instance.system.journals)
    sources = {*loaded, *(path for path in islice(walk_project(folders), _MAX_ENTRIES) if path.endswith(".py"))}
    task_names = [name for worker in instance.workers for name in worker.tasks]
    launch_text = " ".join([instance.process.start, *environment.values(), *task_names])
    for path, line in _compile(python, tuple(_list_edits(sources, since=min(starts)))):
        if path in loaded or _may_be_imported(Path(path), launch_text, sources - {path}):
            return f"{path}:{line}"
    return ""


def _find_python_process(instance: Instance) -> psutil.Process | None:
    """Return a process of the instance that runs Python on this machine's own files."""
    if isinstance(instance, LocalInstance) and instance.shares_namespace():
        for member in reversed(instance.tree):  # a wrapper such as Poetry may have another Python
            with suppress(*DENIED):
                is_own = member.uids().real == os.getuid()  # never run another user's program
                if is_own and Path(member.exe()).name.lower().startswith(("python", "pypy")):
                    return member
    return None


def _list_edits(paths: Iterable[str], since: float) -> Iterator[tuple[str, float]]:
    """Yield each file that has changed, with that time. Unlike its mtime, that also shows a file moved into place."""
    for path in sorted(paths):
        with suppress(OSError, ValueError):
            changed_at = Path(path).stat().st_ctime
            if changed_at > since and Path(path).is_file():
                yield path, changed_at


@cache  # a restart is planned several times
def _compile(python: str, edits: Sequence[tuple[str, float]]) -> list[tuple[str, int]]:
    """Return the files that do not compile, each with the line of its error."""
    paths = [path for path, _changed_at in edits]
    if not paths:
        return []
    names = b"\0".join(map(os.fsencode, paths))
    try:
        argv = [python, "-I", "-S", "-c", _COMPILE]
        result = subprocess.run(argv, input=names, capture_output=True, timeout=_TIMEOUT, check=False)
    except OSError, subprocess.SubprocessError:
        return []
    return [(paths[int(index)], int(line)) for index, line in map(bytes.split, result.stdout.splitlines())]


def _may_be_imported(path: Path, launch_text: str, other_sources: Iterable[str]) -> bool:
    """Return whether the launch or another file names a module. A half-written script that none names stops nothing."""
    name = re.escape(path.parent.name if path.stem in ("__init__", "__main__") else path.stem)
    if re.search(rf"\b{name}\b(?![/-])", launch_text):
        return True
    # `import name`, a line of `import (…)`, `shop.name` or `"name"`
    reference = re.compile(rf"""(?m)(?:^\s*(?:from|import) .*\b|^\s+|[."']){name}\b(?!\.py)""".encode())
    for source in other_sources:
        with suppress(OSError):
            if reference.search(files.read_bytes(Path(source))):
                return True
    return False
