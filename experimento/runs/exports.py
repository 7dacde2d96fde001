"""Recognise the suite's own exports, which are no part of the system in whose folder they are saved.

A file of `--out` is remembered by its content, so it may be moved. A file that takes a command's output, through `>`
or `tee`, is remembered by its path. Reports are also recognised by how they begin, as in a copy of
`report.html`.
"""

import hashlib
import json
import os
import re
import stat
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from comun import files
from comun.config.settings import Settings
from comun.errors import ConfigurationError

STATE_FILE = "exports.json"  # in VAR_DIR: the time until which each path was written, or when a digest was noted
_MOST_NOTES = 1_000
_STILL_OPEN = 1e18  # stands for that time while the command runs
_FLUSH_TIME = 2.0  # seconds in which `tee` writes a command's last lines
_STREAMS = (1, 2)
_BEGINNING = re.compile(
    rb"""\s*<!doctype html>\s.{0,300}content="default-src 'none'; style-src 'sha256-[^>]*form-action 'none'">"""
    rb"|## [^\n]{1,300} \xc2\xb7 [^\n]{1,300}\s+- \xe2.. `"  # Markdown: a verdict, `·`, a name, and a requirement
    rb"|(?:Peticiones|Requests): \d[^\n=]{0,20} = (?:aceptadas|accepted) "
    rb"|section,subject,figure,value\r?\n"
    rb'|<\?xml [^>]*>\s*<testsuite [^>]*>\s*<testcase classname="(?:experimento\.\w+|diagnose)"'
    rb'|\{\s*"version": \d+,\s*"name": "[^"]*",\s*"verdict": "\w+",\s*"exit": '
    rb'|\{\s*(?:"faults": \{\s*"[^"]*": \{\s*)?"a": "[^"]*",\s*"b": "[^"]*",\s*"figures": ',
    re.DOTALL,
)


class KnownExports:
    """The exports that were made with one VAR_DIR."""

    def __init__(self, var_dir: Path) -> None:
        self._notes = _read_notes(var_dir)

    def includes(self, path: Path, content: bytes) -> bool:
        """Return whether a file is an export. `path` must be resolved. Raises OSError."""
        if _BEGINNING.match(content) or hashlib.sha256(content).hexdigest() in self._notes:
            return True
        written_until = self._notes.get(str(path))
        return written_until is not None and path.stat().st_mtime <= written_until


def note_export(path: Path) -> None:
    """Remember a file that the suite has just written."""
    with suppress(OSError):
        if path.is_file():  # unlike /dev/stdout or a FIFO
            with path.open("rb") as file:
                _add_notes({hashlib.file_digest(file, "sha256").hexdigest(): time.time()})


@contextmanager
def note_redirected_output() -> Iterator[None]:
    """Remember the files that take this process's output."""
    paths = _find_output_files()
    _add_notes(dict.fromkeys(paths, _STILL_OPEN))
    try:
        yield
    finally:
        _add_notes(dict.fromkeys(paths, time.time() + _FLUSH_TIME))


def _find_output_files() -> list[str]:
    modes = [os.fstat(descriptor).st_mode for descriptor in _STREAMS]
    has_file = any(map(stat.S_ISREG, modes))
    has_pipe = any(map(stat.S_ISFIFO, modes))
    if sys.platform == "win32" or not (has_file or has_pipe):  # Windows does not say which file a descriptor has
        return []
    import psutil  # noqa: PLC0415 a command in a terminal starts faster without it

    paths = []
    with suppress(psutil.Error, OSError):
        paths += [file.path for file in psutil.Process().open_files() if file.fd in _STREAMS]
    for pid in psutil.pids() if has_pipe else ():
        with suppress(psutil.Error, OSError):
            is_in_pipeline = os.getpgid(pid) == os.getpgrp()
            if is_in_pipeline and (process := psutil.Process(pid)).name() == "tee":
                paths += [file.path for file in process.open_files()]
    return paths


def _add_notes(new_notes: Mapping[str, float]) -> None:
    """Store notes if VAR_DIR allows it. No command fails for their sake."""
    if not new_notes:
        return
    with suppress(OSError, ConfigurationError):
        var_dir = Settings.load(checks_edits=False).var_dir
        var_dir.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
        with files.lock_directory(var_dir):
            earlier_notes = {name: moment for name, moment in _read_notes(var_dir).items() if name not in new_notes}
            notes = [*earlier_notes.items(), *new_notes.items()]
            files.replace(var_dir / STATE_FILE, json.dumps(dict(notes[-_MOST_NOTES:])))


def _read_notes(var_dir: Path) -> dict[str, float]:
    try:
        notes = files.read_state(var_dir / STATE_FILE)
        return {name: float(moment) for name, moment in notes.items()}
    except OSError, ValueError, TypeError, AttributeError, RecursionError:
        return {}
