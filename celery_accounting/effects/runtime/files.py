"""Record changes to files, from Python's audit events.

An event comes before its call, and there is none after it. So whether the call will succeed is checked beforehand.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from types import FrameType
from typing import Any, NamedTuple

from celery_accounting.effects import loaded_files
from celery_accounting.effects.injection import Injection
from celery_accounting.effects.lookups import note_change, note_reads
from celery_accounting.effects.origin import find_calling_frame
from celery_accounting.effects.record import SUFFIX, Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Caller, Intent, locate_call
from celery_accounting.effects.runs import RUNS, Run, get_thread
from celery_accounting.effects.runtime.file_reads import note_read
from celery_accounting.effects.runtime.file_texts import remember_write
from celery_accounting.effects.targets import name_file
from celery_accounting.faults import FAULT, Fault

_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_NOT_FILES = ("/proc/", "/sys/", "/dev/fd/", "/dev/std")
_DESCRIPTORS = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"
_NEEDING_SPACE = ("open", "os.rename", "os.link", "os.symlink")  # audit events
_FAULT_FILES = f"{os.sep}pause-{FAULT}."
_STDOUT_AND_STDERR = (1, 2)
_MAX_OPENED = 1_024  # paths that are remembered until the next run starts


class _OpenCall(NamedTuple):
    """A call that opens a file, identified by its place in the running code."""

    path: str
    frame_id: int
    instruction: int


class _Opening(NamedTuple):
    """The opening of a file for writing."""

    effect: Effect
    run: Run | None  # the run whose own code opened it; None for an import
    thread: object  # the thread that opened it

    def may_be_in_use_beside(self, run: Run) -> bool:
        """Return whether other code may be using it while a run goes on: another task, or the worker's own thread."""
        if self.run is None:
            return self.thread is not get_thread()
        return self.run is not run and self.run in RUNS.running


_temporary: set[str] = set()  # the files and directories that `tempfile` made
_opened: dict[str, _Opening] = {}  # the files opened for writing since a run last started
_held: dict[int, tuple[os.stat_result, _Opening]] = {}  # the files that stay open across runs, by descriptor
_latest_open: ContextVar[_OpenCall | None] = ContextVar("latest_open", default=None)


def _on_open(file: Any, mode: str | None, flags: int) -> Intent | None:
    """Describe the opening of a file for writing. For reading, only remember its path."""
    is_descriptor = isinstance(file, int)
    if is_descriptor or (isinstance(file, str) and file.endswith(SUFFIX)):
        return None
    if flags & _WRITING:
        return _on_open_for_writing(_resolve_path(file), mode, flags)
    if RUNS.running:
        for run in RUNS.find():
            run.read_paths.add(_resolve_path(file))
        note_read(file)
    return None


def _on_open_for_writing(path: str, mode: str | None, flags: int) -> Intent | None:
    if mode is not None:  # the built-in `open`; `os.open` has no mode
        _latest_open.set(_identify_open_call(path, find_calling_frame()))
    elif _is_opener_of_latest_open(path):
        return None
    if is_exempt(path):
        return None
    origin = locate_call()
    if origin.is_private:
        return None

    caller = Caller(origin, RECORDER.read_digests())
    is_append = bool(flags & os.O_APPEND)
    effect = _make_effect(caller, path, _judge_open(path, flags), is_append=is_append)
    if len(_opened) < _MAX_OPENED:
        _opened[path] = _Opening(effect, None if origin.is_background else _find_only_run(), get_thread())
    if origin.is_background:
        _watch_new_file(path, flags)
        return None
    return _make_intent([(path, effect)], partial(_can_open, path, flags), is_append=is_append)


def _find_only_run() -> Run | None:
    runs = RUNS.find()
    return runs[0] if len(runs) == 1 else None


def _on_rename(source: Any, destination: Any, source_directory: int, destination_directory: int) -> Intent | None:
    old_path = _resolve_path(source, source_directory)
    new_path = _resolve_path(destination, destination_directory)
    changes = [(new_path, _judge_overwrite(new_path)), (old_path, Action.REMOVE)]
    return _describe_changes(changes, partial(_can_rename, old_path, new_path))


def _on_link(_source: Any, destination: Any, *directories: int) -> Intent | None:
    path = _resolve_path(destination, directories[-1])

    def can_link() -> bool:
        return not os.path.lexists(path) and _is_folder_writable(path)

    return _describe_changes([(path, Action.ADD)], can_link)


def _on_remove(file: Any, directory: int) -> Intent | None:
    path = _resolve_path(file, directory)

    def can_remove() -> bool:
        return os.path.lexists(path) and _is_folder_writable(path)

    intent = _describe_changes([(path, Action.REMOVE)], can_remove)
    _temporary.discard(path)
    return intent


def _on_truncate(file: Any, _length: int) -> Intent | None:
    if isinstance(file, int):  # a descriptor, whose opening was recorded
        return None
    can_truncate = partial(os.access, file, os.W_OK)
    return _describe_changes([(_resolve_path(file), Action.SET)], can_truncate)


def _on_temporary(path: Any) -> None:
    _temporary.add(_resolve_path(path))


AUDITED: dict[str, Callable[..., Any]] = {
    "open": _on_open,
    "os.rename": _on_rename,
    "os.link": _on_link,
    "os.symlink": _on_link,
    "os.remove": _on_remove,
    "os.truncate": _on_truncate,
    "os.rmdir": lambda path, directory: _temporary.discard(_resolve_path(path, directory)),
    "tempfile.mkstemp": _on_temporary,
    "tempfile.mkdtemp": _on_temporary,
}


def take_disk_error(injection: Injection, intent: Intent, event: str, arguments: tuple[Any, ...]) -> OSError | None:
    """Return the error of a full disk, if an audited call has to fail.

    It comes from `open`, as on a disk with no room for another file. To fail at `write`, as a disk without free blocks
    does, the file would first have to be created or emptied, and a refused operation must change nothing.
    """
    if injection.fault is not Fault.REFUSED or event not in _NEEDING_SPACE or intent.effect.action is Action.REMOVE:
        return None
    would_succeed = intent.conclude and intent.conclude(None, None)
    if not would_succeed or not injection.take():
        return None
    destination = None if event == "open" else os.fspath(arguments[1])
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), os.fspath(arguments[0]), None, destination)


def watch_held_files(run: Run) -> None:
    """Arrange to record, when a run ends, its writes to files that were open before it began."""
    if _opened:
        _update_held_files()
    for descriptor, (held_info, opening) in list(_held.items()):
        info = _stat(descriptor)
        if info and os.path.samestat(info, held_info):
            check = _check_if_still_open if opening.may_be_in_use_beside(run) else _check_held_file
            run.at_end[descriptor] = partial(check, run, descriptor, info, opening.effect)
        else:  # it has been closed
            _held.pop(descriptor, None)


def _update_held_files() -> None:
    """Move the files that are still open from `_opened` to `_held`, except stdout and stderr. Drop the rest."""
    opening_by_inode = {}
    while _opened:
        path, opening = _opened.popitem()
        if info := _stat(path):
            effect = opening.effect
            unsure_write = Effect(effect.kind, effect.target, effect.stack[:1], Action.UNSURE)
            opening_by_inode[info.st_dev, info.st_ino] = opening._replace(effect=unsure_write)
    if not opening_by_inode:
        return
    for descriptor in _STDOUT_AND_STDERR:
        if info := _stat(descriptor):
            opening_by_inode.pop((info.st_dev, info.st_ino), None)
    for descriptor in _list_descriptors():
        info = _stat(descriptor)
        if info and (info.st_dev, info.st_ino) in opening_by_inode:
            _held[descriptor] = (info, opening_by_inode[info.st_dev, info.st_ino])


def list_open_files() -> list[os.stat_result]:
    return list(filter(None, map(_stat, _list_descriptors())))


def _list_descriptors() -> list[int]:
    try:
        return [int(name) for name in os.listdir(_DESCRIPTORS)]
    except OSError:
        return []


def _check_held_file(run: Run, descriptor: int, before: os.stat_result, effect: Effect) -> None:
    """Record a write if an open file was changed or closed during a run."""
    after = _stat(descriptor)
    if not after or after.st_size != before.st_size or after.st_mtime_ns != before.st_mtime_ns:
        RECORDER.note(effect, run)


def _check_if_still_open(run: Run, descriptor: int, before: os.stat_result, effect: Effect) -> None:
    """Check a file that concurrent code opened. If it is closed by now, only that code used it."""
    after = _stat(descriptor)
    if after and os.path.samestat(before, after):
        _check_held_file(run, descriptor, before, effect)


def _watch_new_file(path: str, flags: int) -> None:
    """Check a file when the running tasks end. A module that a task imports may keep it open."""
    info = None if flags & os.O_TRUNC else _stat(path)
    initial_size = info.st_size if info else 0
    for run in list(RUNS.running):
        run.at_end[path] = partial(_check_new_file, run, path, initial_size)


def _check_new_file(run: Run, path: str, initial_size: int) -> None:
    """Record a write if a file that was opened during a run is still open, and its size has changed."""
    _update_held_files()
    info = _stat(path)
    if not info or info.st_size == initial_size:
        return
    for held_info, opening in list(_held.values()):
        if os.path.samestat(held_info, info):
            RECORDER.note(opening.effect, run)


def _describe_changes(changes: list[tuple[str, Action]], will_succeed: Callable[[], bool]) -> Intent | None:
    """Describe changes to paths as one operation, leaving out the exempt paths."""
    changes = [(path, action) for path, action in changes if not is_exempt(path)]
    if not changes:
        return None
    caller = RECORDER.find_caller()
    if not caller:
        return None
    return _make_intent([(path, _make_effect(caller, path, action)) for path, action in changes], will_succeed)


def _make_intent(
    changes: list[tuple[str, Effect]], will_succeed: Callable[[], bool], *, is_append: bool = False
) -> Intent:
    """Return an intent whose effects on some paths count only if the coming call is predicted to succeed."""
    effects = [effect for _path, effect in changes]

    def conclude(_result: Any, error: BaseException | None) -> list[Effect]:
        if error or not will_succeed():
            note_reads(EffectKind.FILE, [path for path, _effect in changes])
            return []
        if run := _find_only_run():
            for path, effect in changes:
                note_change(effect, [path])
                remember_write(run, effect, path, is_append=is_append)
        return effects

    return Intent(effects[0], conclude)


def _make_effect(caller: Caller, path: str, action: Action, *, is_append: bool = False) -> Effect:
    target = name_file(path, caller.origin.files, RECORDER.folder)
    effect = caller.make_effect(EffectKind.FILE, target, action, caller.digests.identify(path))
    return effect._replace(is_new=not is_append and not os.path.lexists(path))


def _judge_open(path: str, flags: int) -> Action:
    """Return what a repeat of a write would do, given the flags that open the file."""
    if flags & (os.O_APPEND | os.O_EXCL):  # the modes "a" and "x"
        return Action.ADD
    if flags & os.O_RDWR and not flags & os.O_TRUNC:  # the mode "r+"
        return Action.UNSURE
    return _judge_overwrite(path)


def _judge_overwrite(path: str) -> Action:
    """Return `SET`, or `UNSURE` if the run has read the file: it may be increasing a counter there."""
    was_read = any(path in run.read_paths for run in RUNS.find())
    return Action.UNSURE if was_read else Action.SET


def _identify_open_call(path: str, frame: FrameType) -> _OpenCall:
    return _OpenCall(path, id(frame), frame.f_lasti)


def _is_opener_of_latest_open(path: str) -> bool:
    """Return whether this `os.open` serves an `open(path, opener=...)`, which has had its own event."""
    frame = find_calling_frame()
    # The opener is either `os.open` itself, or a function that calls it.
    calls = [_identify_open_call(path, caller) for caller in (frame, frame.f_back) if caller]
    return _latest_open.get() in calls


def is_exempt(path: str) -> bool:
    """Return whether an absolute path is temporary, a device, bytecode or the agent's own."""
    if path.startswith(_NOT_FILES) or path.endswith((SUFFIX, loaded_files.SUFFIX, ".pyc")) or "\0" in path:
        return True
    if _FAULT_FILES in path or _is_temporary(path):
        return True
    info = _stat(path)
    return info is not None and stat.S_ISCHR(info.st_mode)


def _is_temporary(path: str) -> bool:
    """Return whether `tempfile` made a path or one of its parents."""
    while _temporary and path:
        if path in _temporary:
            return True
        path = path.rpartition(os.sep)[0]
    return False


def _resolve_path(file: Any, directory: int | None = None) -> str:
    """Return a file's absolute path. `directory` is the call's `dir_fd`, negative if it has none."""
    path = os.fsdecode(file)
    if directory is not None and directory >= 0:
        with suppress(OSError):
            path = os.path.join(os.readlink(f"{_DESCRIPTORS}/{directory}"), path)
    return os.path.abspath(path)


def _can_open(path: str, flags: int) -> bool:
    if os.path.lexists(path):
        return not flags & os.O_EXCL and os.access(path, os.W_OK)
    return bool(flags & os.O_CREAT) and _is_folder_writable(path)


def _can_rename(source: str, destination: str) -> bool:
    if not os.path.lexists(source) or not _is_folder_writable(destination):
        return False
    # A rename cannot cross file systems.
    return os.lstat(source).st_dev == os.stat(os.path.dirname(destination)).st_dev


def _is_folder_writable(path: str) -> bool:
    return os.access(os.path.dirname(path), os.W_OK)


def _stat(file: str | int) -> os.stat_result | None:
    try:
        return os.stat(file)
    except OSError:
        return None
