"""Recover the command line and the environment that `setproctitle` has replaced with a title."""

import glob
import os
import re
from collections import ChainMap
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import psutil

from celery_accounting.launch import ENVIRONMENT_COPY, parse_environment
from celery_accounting.secret_patterns import MASK
from experimento.journal.workers import Launch
from experimento.processes.command_line import is_needed_variable
from experimento.processes.machine import DENIED, LocalProcess
from experimento.processes.setup_files import list_self_loaded_variables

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


class RecoveredProcess(NamedTuple):
    """A process with the words and the environment that it was started with, as far as they are known."""

    process: LocalProcess
    unknown_variables: Sequence[str] = ()  # it has them, but their values were found nowhere
    can_start: bool = True
    is_guess: bool = True  # the agent has kept no copy of the environment


def recover_process(
    process: LocalProcess, launch: Launch | None, environments: Sequence[Mapping[str, str]]
) -> RecoveredProcess | None:
    """Undo a title with the agent's record, or else by guessing. Return None if the command stays unknown.

    Without a kept copy, the values that the agent has masked come from the first of the `environments` that has them.
    """
    # Only an environment that enables the journal is known to be the application's.
    similar = next((environment for environment in environments if "CELERY_LOADER" in environment), None)
    words = launch.command if launch else ()
    title = parse_title(process.words)
    # A worker's title shows even its secret arguments.
    if title and (not words or (MASK in words and _has_same_arguments(title, words))):
        words = rebuild_command(process.pid, title) or words
    if not words:
        return None
    if launch is None:
        return RecoveredProcess(replace(process, words=words, environment=dict(similar))) if similar else None

    recording_pid = int(launch.process.partition(".")[0])  # a server's master may not load the agent
    if kept := read_kept_environment([process.pid, recording_pid]):
        restored = replace(process, words=words, environment=kept)
        return RecoveredProcess(restored, can_start=MASK not in words, is_guess=False)

    self_loaded = list_self_loaded_variables(launch.variables, process.cwd)
    recorded = {name: value for name, value in launch.variables.items() if value != MASK or name not in self_loaded}
    known = ChainMap(*map(dict, [process.environment or {}, *environments]))
    variables = {name: known.get(name, MASK) if value == MASK else value for name, value in recorded.items()}
    unknown = sorted(name for name, value in variables.items() if value == MASK and is_needed_variable(name))
    environment = {name: value for name, value in variables.items() if value != MASK}
    # What an environment of the application lacks, the process has probably read from its own `.env` file.
    can_start = MASK not in words and (similar is not None or not unknown)
    return RecoveredProcess(replace(process, words=words, environment=environment), unknown, can_start)


def _has_same_arguments(title: ProcessTitle, words: Sequence[str]) -> bool:
    """Return whether a title splits into the recorded words. It does not if one of them has a space."""
    recorded = words[-len(title.arguments) :]
    return all(word in (MASK, argument) for word, argument in zip(recorded, title.arguments, strict=False))


def read_kept_environment(pids: Iterable[int]) -> dict[str, str]:
    """Return the copy of its environment that one of these processes keeps in memory; empty if none does."""
    for pid in pids:
        for descriptor in glob.iglob(f"/proc/{pid}/fd/*"):  # noqa: PTH207 - it raises nothing if the process ends
            with suppress(OSError):
                if os.readlink(descriptor).startswith(f"/memfd:{ENVIRONMENT_COPY} "):  # noqa: PTH115
                    return parse_environment(Path(descriptor).read_bytes())
    return {}


def rebuild_command(pid: int, title: ProcessTitle) -> tuple[str, ...]:
    """Return a command that is equivalent to the worker's, or () if it cannot be deduced."""
    python = find_interpreter(pid)
    # celery.platforms.strargv drops the first argument if the program's path contains "manage".
    if "worker" not in title.arguments or not python or "manage" in python:
        return ()
    return python, "-m", "celery", *title.arguments


def find_interpreter(pid: int) -> str:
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
