"""Notice that a task reads a file, lists a folder or asks whether a file exists.

None of these is an effect. But a task that has no effect, and has looked for an upload, may have found it gone.
`os.stat` and `os.access` are not watched: they raise no audit event, and `shutil` recognises them by identity.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from types import FrameType, ModuleType
from typing import Any

from celery_accounting.effects.lookups import note_reads
from celery_accounting.effects.patching import wrap
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import RECORDER, guard
from celery_accounting.effects.runs import current_run

_PATH_FUNCTIONS = ("exists", "lexists", "isfile", "isdir", "getsize", "getmtime")
_PATH_METHODS = ("exists", "is_file", "is_dir", "stat")
_SOURCE_SUFFIXES = (".py", ".pyc")
_SYSTEM_FOLDERS = ("/proc/", "/sys/", "/dev/")


def watch_os(module: ModuleType) -> None:
    for name in _PATH_FUNCTIONS:
        wrap(module.path, name, _look_up)


def watch_pathlib(module: ModuleType) -> None:
    for name in _PATH_METHODS:
        wrap(module.Path, name, _look_up)


def _look_up(function: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    if args and current_run.get():
        guard(note_read, args[0])
    return function(*args, **options)


def note_read(file: object) -> None:
    """Note that the running task has read a path, unless that is code, the system's or the agent's own."""
    run = current_run.get()
    if not run or not run.lookups or not isinstance(file, (str, bytes, os.PathLike)):
        return
    path = os.path.abspath(os.fsdecode(file))
    is_in_journal = (path + os.sep).startswith(f"{RECORDER.folder}{os.sep}")
    if is_in_journal or path.endswith(_SOURCE_SUFFIXES) or path.startswith(_SYSTEM_FOLDERS) or _is_agents_own_read():
        return
    note_reads(EffectKind.FILE, [path])


def _is_agents_own_read() -> bool:
    """Return whether the agent is reading, as when it checks if a written file is new. Its `guard` is then nested."""
    guard_count = 0
    frame: FrameType | None = sys._getframe(1)
    while frame:
        guard_count += frame.f_code is guard.__code__
        frame = frame.f_back
    return guard_count > 1


AUDITED: dict[str, Callable[..., Any]] = {"os.listdir": note_read, "os.scandir": note_read}
