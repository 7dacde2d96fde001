"""Record changes to files, from Python's audit events.

An event comes before its call, and there is none after it. So whether the call will succeed is checked beforehand.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any

from celery_accounting.effects.record import SUFFIX, Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Caller, Intent, locate
from celery_accounting.effects.runs import RUNS, Run
from celery_accounting.effects.targets import generalise_path

_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_NOT_FILES = ("/proc/", "/sys/", "/dev/fd/", "/dev/std")
_DESCRIPTORS = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"
_MAX_OPENED = 1_024  # paths that are remembered until the next run starts

_temporary: set[str] = set()  # the files and directories that `tempfile` made
_opened: dict[str, Effect] = {}  # the files opened for writing since a run last started
_held: dict[int, tuple[os.stat_result, Effect]] = {}  # those that were still open then, by descriptor
_opening: ContextVar[tuple[str, int, int] | None] = ContextVar("opening", default=None)
"""The path, frame and instruction of the latest `open`, which reports again if its opener is `os.open`."""


def _on_open(file: Any, mode: str | None, flags: int) -> Intent | None:
    if isinstance(file, int) or (isinstance(file, str) and file.endswith(SUFFIX)):
        return None
    if not flags & _WRITING:
        if RUNS.running:
            for run in RUNS.find():
                run.read_paths.add(_resolve(file))
        return None
    path = _resolve(file)
    if _is_repeated(path, is_low_level=mode is None) or is_exempt(path) or (origin := locate()).is_private:
        return None
    if flags & (os.O_APPEND | os.O_EXCL):
        action = Action.ADD
    else:
        action = Action.UNSURE if flags & os.O_RDWR and not flags & os.O_TRUNC else _judge_overwrite(path)
    effect = _describe(Caller(origin, RECORDER.read_digests()), path, action)
    if len(_opened) < _MAX_OPENED:
        _opened[path] = effect
    if origin.is_background:  # a module that a task imports may keep it open
        size = info.st_size if not flags & os.O_TRUNC and (info := _stat(path)) else 0
        for run in list(RUNS.running):
            run.at_end[path] = partial(_check_new_file, run, path, size)
        return None

    def will_open() -> bool:
        if os.path.lexists(path):
            return not flags & os.O_EXCL and os.access(path, os.W_OK)
        return bool(flags & os.O_CREAT) and _can_create(path)

    return _expect([effect], will_open)


def _on_rename(source: Any, destination: Any, source_directory: int, destination_directory: int) -> Intent | None:
    old, new = _resolve(source, source_directory), _resolve(destination, destination_directory)
    changes = [(new, _judge_overwrite(new)), (old, Action.REMOVE)]
    return _change(changes, lambda: os.path.lexists(old) and _can_create(new) and _share_device(old, new))


def _on_link(_source: Any, destination: Any, *directories: int) -> Intent | None:
    path = _resolve(destination, directories[-1])
    return _change([(path, Action.ADD)], lambda: not os.path.lexists(path) and _can_create(path))


def _on_remove(file: Any, directory: int) -> Intent | None:
    path = _resolve(file, directory)
    intent = _change([(path, Action.REMOVE)], lambda: os.path.lexists(path) and _can_create(path))
    _temporary.discard(path)
    return intent


def _on_truncate(file: Any, _length: int) -> Intent | None:
    if isinstance(file, int):  # its opening was recorded
        return None
    return _change([(_resolve(file), Action.SET)], partial(os.access, file, os.W_OK))


def _on_temporary(path: Any) -> None:
    _temporary.add(_resolve(path))


AUDITED: dict[str, Callable[..., Any]] = {
    "open": _on_open,
    "os.rename": _on_rename,
    "os.link": _on_link,
    "os.symlink": _on_link,
    "os.remove": _on_remove,
    "os.truncate": _on_truncate,
    "os.rmdir": lambda path, directory: _temporary.discard(_resolve(path, directory)),
    "tempfile.mkstemp": _on_temporary,
    "tempfile.mkdtemp": _on_temporary,
}


def watch_held_files(run: Run) -> None:
    """Record at a run's end the files that it changed through a handle that was opened before it."""
    if _opened:
        _find_held_files()
    for descriptor, (opened, effect) in list(_held.items()):
        if (before := _stat(descriptor)) and os.path.samestat(before, opened):
            run.at_end[descriptor] = partial(_check_held_file, run, descriptor, before, effect)
        else:
            _held.pop(descriptor, None)


def _find_held_files() -> None:
    opened = {}
    while _opened:
        path, effect = _opened.popitem()
        if info := _stat(path):
            opened[info.st_dev, info.st_ino] = Effect(effect.kind, effect.target, effect.stack[:1], Action.UNSURE)
    with suppress(OSError):
        descriptors = {int(name): _stat(int(name)) for name in os.listdir(_DESCRIPTORS)} if opened else {}
        outputs = [(info.st_dev, info.st_ino) for number in (1, 2) if (info := descriptors.get(number))]
        for descriptor, info in descriptors.items():
            if info and (identity := (info.st_dev, info.st_ino)) in opened and identity not in outputs:
                _held[descriptor] = (info, opened[identity])


def _check_held_file(run: Run, descriptor: int, before: os.stat_result, effect: Effect) -> None:
    after = _stat(descriptor)
    if not after or (after.st_size, after.st_mtime_ns) != (before.st_size, before.st_mtime_ns):
        RECORDER.note(effect, run)


def _check_new_file(run: Run, path: str, size: int) -> None:
    _find_held_files()
    if (after := _stat(path)) and after.st_size != size:
        for opened, effect in list(_held.values()):
            if os.path.samestat(opened, after):
                RECORDER.note(effect, run)


def _change(changes: list[tuple[str, Action]], will_succeed: Callable[[], bool]) -> Intent | None:
    changes = [(path, action) for path, action in changes if not is_exempt(path)]
    if not changes or not (caller := RECORDER.find_caller()):
        return None
    return _expect([_describe(caller, path, action) for path, action in changes], will_succeed)


def _expect(effects: list[Effect], will_succeed: Callable[[], bool]) -> Intent:
    return Intent(effects[0], lambda _result, _error: effects if will_succeed() else [])


def _describe(caller: Caller, path: str, action: Action) -> Effect:
    target = generalise_path(path, caller.origin.files)
    return caller.make_effect(EffectKind.FILE, target, action, caller.digests.identify(path))


def _judge_overwrite(path: str) -> Action:
    """What a run writes to a file that it has read may depend on what was there, as with a counter."""
    return Action.UNSURE if any(path in run.read_paths for run in RUNS.find()) else Action.SET


def _is_repeated(path: str, *, is_low_level: bool) -> bool:
    frame: Any = sys._getframe()
    while frame.f_back and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    if not is_low_level:
        _opening.set((path, id(frame), frame.f_lasti))
        return False
    return any(_opening.get() == (path, id(one), one.f_lasti) for one in (frame, frame.f_back) if one)


def is_exempt(path: str) -> bool:
    """Return whether an absolute path is temporary, a device, bytecode or the agent's own."""
    if path.startswith(_NOT_FILES) or path.endswith((SUFFIX, ".pyc")) or "\0" in path:
        return True
    parent = path
    while _temporary and parent:
        if parent in _temporary:
            return True
        parent = parent.rpartition(os.sep)[0]
    info = _stat(path)
    return info is not None and stat.S_ISCHR(info.st_mode)


def _resolve(file: Any, directory: int | None = None) -> str:
    path = os.fsdecode(file)
    if directory is not None and directory >= 0:
        with suppress(OSError):
            path = os.path.join(os.readlink(f"{_DESCRIPTORS}/{directory}"), path)
    return os.path.abspath(path)


def _can_create(path: str) -> bool:
    return os.access(os.path.dirname(path), os.W_OK)


def _share_device(source: str, destination: str) -> bool:
    return os.lstat(source).st_dev == os.stat(os.path.dirname(destination)).st_dev


def _stat(file: str | int) -> os.stat_result | None:
    try:
        return os.stat(file)
    except OSError:
        return None
