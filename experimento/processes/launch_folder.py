"""Find the folder in which a process was launched. It may have left that folder since, as `celery --workdir` does."""

import os
import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

from comun.i18n.language import _
from comun.text import clean
from experimento.processes.machine import LocalProcess, make_relative
from experimento.system.commands import split_commands

# Those of Celery, gunicorn, uWSGI, granian, uv and `start-stop-daemon`, and that of a shell's script.
_FOLDER_CHANGES = ("--workdir", "--chdir", "--chdir2", "--working-dir", "--directory", "cd")
_MODULE_OPTIONS = ("-A", "--app", "-m")


def find_launch_folder(process: LocalProcess) -> Path | None:
    """Return the folder from which a process's command works again; None if its present folder cannot be read.

    The system shows only the present folder. `PWD` is that of the last shell, which is wrong if a program launched the
    process elsewhere. So it counts only where the command bears it out.
    """
    if process.cwd is None:
        return None
    words = _split_words(process.words)
    shell_folder = _read_shell_folder(process) or process.cwd
    destination = _find_destination(words)
    if destination:
        has_not_moved = _is_same(shell_folder, process.cwd) and os.path.isdir(process.cwd / destination)  # noqa: PTH112 never raises
        candidates = [process.cwd] if has_not_moved else [shell_folder, process.cwd, *process.cwd.parents]
        for candidate in candidates:
            if _is_same(candidate / destination, process.cwd):
                return candidate
    # A configuration file or the application's own code may have changed the folder.
    return shell_folder if _list_missed_inputs(process, shell_folder) else process.cwd


def explain_wrong_folder(start: str, folder: Path, running: LocalProcess) -> str:
    """Return why a `start` cannot run in the folder to which its process has moved; "" if it may work.

    An example is `cd src && celery --workdir src …`. `folder` is that of the experiment file.
    """
    start_folder, start_words = _parse_start(start, folder)
    if not (running.cwd and _is_same(start_folder, running.cwd)):
        return ""
    successor = replace(running, words=start_words)
    launch_folder = find_launch_folder(successor) or start_folder
    missing = _list_missed_inputs(successor, launch_folder)
    destination = _find_destination(_split_words(start_words))
    if destination and not os.path.isdir(start_folder / destination):  # noqa: PTH112 never raises
        missing = [destination]
    if _is_same(launch_folder, start_folder) or not missing:
        return ""
    return _(
        "se ejecuta en «{folder}», donde no existe «{path}», y el proceso se lanzó en «{launch}». Corrija su «cd», o "
        "repita «init»",
        folder=clean(make_relative(start_folder, folder)),
        path=clean(missing[0]),
        launch=clean(make_relative(launch_folder, folder)),
    )


def _parse_start(start: str, folder: Path) -> tuple[Path, tuple[str, ...]]:
    """Return the folder and the words of a plain `cd FOLDER && COMMAND`, or of `COMMAND`. Any other has no words."""
    commands = [shlex.split(" ".join(command.words)) for command in split_commands(start)]
    match commands:
        case [["cd", destination], words]:
            return folder / destination, tuple(words)
        case [words]:
            return folder, tuple(words)
    return folder, ()


def _split_words(words: Sequence[str]) -> list[str]:
    """Return a command's words with each option apart from its value, also inside the script of `sh -c`."""
    parts = []
    for previous, word in pairwise(["", *words]):
        is_script = bool(re.fullmatch(r"-\w*c", previous))
        for part in _split_script(word) if is_script else [word]:
            parts += part.split("=", 1) if part.startswith("--") else [part]
    return parts


def _split_script(script: str) -> list[str]:
    with suppress(ValueError):  # a quote is not closed
        lexer = shlex.shlex(script, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        return list(lexer)
    return [script]


def _find_destination(words: Sequence[str]) -> str:
    """Return the first folder to which a command changes, as it spells it; "" if it names none."""
    return next((value for option, value in pairwise(words) if option in _FOLDER_CHANGES), "")


def _read_shell_folder(process: LocalProcess) -> Path | None:
    path = (process.environment or {}).get("PWD", "")
    return Path(path).resolve() if Path(path).is_absolute() and os.path.isdir(path) else None  # noqa: PTH112 never raises


def _list_missed_inputs(process: LocalProcess, launch_folder: Path) -> list[str]:
    """Return the files and modules that a command finds in a folder, and would not find in its process's present one.

    Examples are `venv/bin/celery`, and the module of `-A shop` unless PYTHONPATH has it.
    """
    present_folder = process.cwd or launch_folder
    search_path = (process.environment or {}).get("PYTHONPATH", "").split(os.pathsep)
    import_folders = [present_folder, *(present_folder / entry for entry in search_path)]
    inputs = []
    for option, word in pairwise(["", *_split_words(process.words)]):
        is_module = option in _MODULE_OPTIONS
        exists = _has_module if is_module else _has_file
        other_folders = import_folders if is_module else [present_folder]
        if exists(launch_folder, word) and not any(exists(folder, word) for folder in other_folders):
            inputs.append(word)
    return inputs


def _has_file(folder: Path, path: str) -> bool:
    return os.path.isfile(folder / path)  # noqa: PTH113 - Path.is_file raises for a long name


def _has_module(folder: Path, name: str) -> bool:
    """Return whether a folder has a module such as `shop.celery:app`."""
    path = name.partition(":")[0].replace(".", "/")
    return _has_file(folder, f"{path}.py") or _has_file(folder, f"{path}/__init__.py")


def _is_same(folder: Path, other: Path) -> bool:
    with suppress(OSError, ValueError):
        return folder.samefile(other)
    return False
