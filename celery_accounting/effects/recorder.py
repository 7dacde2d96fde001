"""Write the two lines of each operation, and pause before it when the suite asks for that.

No error of the agent reaches the application. It is recorded as an unseen effect, since an effect may be missing.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import _socket
import inspect
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import wraps
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from celery_accounting import pause
from celery_accounting.effects.digests import Digests
from celery_accounting.effects.origin import Origin, find_origin
from celery_accounting.effects.record import SUFFIX, Action, Effect, EffectKind, Operation, compose
from celery_accounting.effects.runs import OUTSIDE, RUNS, Run, current_run
from celery_accounting.process_name import PROCESS_NAME
from celery_accounting.settings import read_folder

MAX_SIZE = 8 * 1024 * 1024  # bytes after which the file is begun again, outside a proof
AGENT = "celery_accounting"  # the target of an unseen effect that stands for what the agent itself missed
_SIZE_CHECKED_AFTER = 64  # operations
_FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CREAT
for _flag in ("O_NOFOLLOW", "O_NONBLOCK", "O_BINARY"):
    _FLAGS |= getattr(os, _flag, 0)
_NO_DIGESTS = Digests(b"")
_COMPARED_CACHE_METHODS = ("add", "incr", "decr", "incr_version", "decr_version")

_combined: dict[tuple[type, type], type] = {}

_Result = TypeVar("_Result")
Conclude = Callable[[Any, "BaseException | None"], Sequence[Effect]]

is_driven: ContextVar[bool] = ContextVar("is_driven", default=False)
"""Whether a watched call is in progress, which accounts for what its sockets and its driver do."""


class Intent(NamedTuple):
    """An operation that is about to begin."""

    effect: Effect
    conclude: Conclude | None = None  # the effects that happened, given the call's result or exception
    uncommitted: Effect | None = None


class Caller(NamedTuple):
    """The application's code that is causing an effect."""

    origin: Origin
    digests: Digests

    def make_effect(
        self,
        kind: EffectKind,
        target: str,
        action: Action,
        item: str = "",
        values: Mapping[str, Sequence[str]] | None = None,
    ) -> Effect:
        if self.origin.cache_method and self.origin.cache_method not in _COMPARED_CACHE_METHODS and kind.is_seen:
            action = Action.CACHE
        return Effect(kind, target, self.origin.stack, action, item, values or {})


class Begun:
    """An operation that has its first line."""

    def __init__(self, number: int, run: Run, intent: Intent) -> None:
        self._number, self._run, self._intent = number, run, intent
        self._has_ended = False

    def end(self, result: Any = None, error: BaseException | None = None) -> None:
        """Write the second line, once."""
        if self._has_ended:
            return
        self._has_ended = True
        effect, conclude, uncommitted = self._intent
        effects = guard(conclude, result, error) if conclude else [effect]
        effects = doubt([effect]) if effects is None else effects
        guard(RECORDER.write, self._number, self._run, effects, uncommitted, has_ended=True)


class _Paths(NamedTuple):
    folder: Path
    effects: str
    lease: str
    request: str


class Recorder:
    """This process's writer of `<host>.effects.jsonl`. Threads and forked children share it without a lock."""

    def __init__(self) -> None:
        self.journal: Any = None
        self._numbers = count(1)
        self._pauses = pause.Pauses(self)
        self._file = ("", -1, (0, 0))  # path, descriptor, and inode and device
        self._paths: dict[object, _Paths] = {}
        self._lease: tuple[object, Digests] = (None, _NO_DIGESTS)
        self._open_ends: dict[object, tuple[Effect, Callable[[], bool]]] = {}

    @property
    def folder(self) -> Path:
        return self._get_paths().folder

    @property
    def process(self) -> str:
        return str(self.journal.process) if self.journal else PROCESS_NAME.get()

    def find_caller(self, origin: Origin | None = None) -> Caller | None:
        """Return who is calling, or None if what it does is no effect."""
        origin = origin or locate()
        return None if origin.is_private or origin.is_background else Caller(origin, self.read_digests())

    def read_digests(self) -> Digests:
        """Return the digests of the proof in progress."""
        if not (info := self._stat_lease()):
            return _NO_DIGESTS
        version = (info.st_ino, info.st_mtime_ns, info.st_size)
        if version != self._lease[0]:
            try:
                self._lease = (version, Digests(Path(self._get_paths().lease).read_bytes()))
            except OSError:
                return _NO_DIGESTS
        return self._lease[1]

    def begin(self, intent: Intent | None, run: Run | None = None) -> Begun | None:
        """Pause if the suite asks for that, and write an operation's first line."""
        if not intent or not (run := run or guard(self._choose_run, intent.effect)):
            return None
        self._pause_before(intent.effect, run)
        number, run.last_effect = next(self._numbers), intent.effect
        guard(self.write, number, run, [intent.effect], intent.uncommitted, has_ended=False)
        return Begun(number, run, intent)

    def record(self, intent: Intent | None, run: Run | None = None) -> None:
        """Write both lines of an operation whose end cannot be seen."""
        if begun := self.begin(intent, run):
            begun.end()

    def note(self, effect: Effect, run: Run) -> None:
        """Write both lines of something that has no moment of its own, in this run or in another."""
        if run is (current_run.get() or OUTSIDE):
            self._pause_before(effect, run)
        number = next(self._numbers)
        self.write(number, run, [effect], None, has_ended=False)
        self.write(number, run, [effect], None, has_ended=True)

    def add_open_end(self, key: object, effect: Effect, is_open: Callable[[], bool]) -> None:
        """Record an unseen effect in every run while something is open whose uses cannot be seen."""
        self._drop_closed_ends()
        self._open_ends[key] = (effect._replace(stack=effect.stack[:1]), is_open)
        for run in list(RUNS.running):
            if run is not current_run.get() or locate().is_background:  # otherwise the opening itself is recorded
                self.note(effect, run)

    def note_open_ends(self, run: Run) -> None:
        self._drop_closed_ends()
        for effect in {effect.site: effect for effect, _is_open in list(self._open_ends.values())}.values():
            self.note(effect, run)

    def write(
        self, number: int, run: Run, effects: Sequence[Effect], uncommitted: Effect | None, *, has_ended: bool
    ) -> None:
        now = time.time_ns() // 1000
        line = compose(
            Operation(self.process, number, now, has_ended, effects, run.task, run.name, run.id, uncommitted)
        )
        path = self._get_paths().effects
        try:
            if not has_ended and number % _SIZE_CHECKED_AFTER == 1:
                self._limit_size(path)
            if os.write(self._open(path), line) < len(line):
                raise OSError("the disk is full")
        except OSError as exc:
            if self.journal and self._stat_lease():  # the gap keeps the proof from trusting what is left
                self.journal.miss(exc)

    def _open(self, path: str) -> int:
        """Return the file's descriptor. The suite may have removed the file, and the application may have closed it."""
        opened_path, descriptor, identity = self._file
        try:
            info = os.fstat(descriptor)
        except OSError:
            info = None
        is_ours = info is not None and (info.st_ino, info.st_dev) == identity
        if info and is_ours and info.st_nlink and opened_path == path:
            return descriptor
        opened = os.open(path, _FLAGS, 0o600)
        info = os.fstat(opened)
        if is_ours:  # keep the number, which another thread may be about to write to
            os.dup2(opened, descriptor, inheritable=False)
            os.close(opened)
        self._file = (path, descriptor if is_ours else opened, (info.st_ino, info.st_dev))
        return self._file[1]

    def _choose_run(self, effect: Effect) -> Run | None:
        runs = RUNS.find()
        if len(runs) != 1:
            for run in runs:
                self.note(make_unseen(EffectKind.DRIVER, "threading", effect.stack), run)
            return None
        if runs[0] is OUTSIDE and self._open_ends and effect.kind.is_seen:  # a request has no start to record them at
            self.note_open_ends(OUTSIDE)
        return runs[0]

    def _drop_closed_ends(self) -> None:
        for key, (_effect, is_open) in list(self._open_ends.items()):
            if not is_open():
                self._open_ends.pop(key, None)

    def _pause_before(self, effect: Effect, run: Run) -> None:
        """Not guarded: a time limit must be able to end the pause."""
        try:
            is_requested = os.access(self._get_paths().request, os.F_OK)
        except OSError:  # the working directory is gone
            return
        if is_requested:
            self._pauses.pause_before_effect(run.task, effect.site)

    def _limit_size(self, path: str) -> None:
        with suppress(FileNotFoundError):
            if os.stat(path).st_size > MAX_SIZE and not self._stat_lease():
                os.unlink(path)

    def _stat_lease(self) -> os.stat_result | None:
        try:
            info = os.stat(self._get_paths().lease)
        except OSError:
            return None
        return info if abs(time.time() - info.st_mtime) < pause.LEASE_SECONDS else None

    def _get_paths(self) -> _Paths:
        """Until there is a journal, the application may still change its directory or load its `.env` file."""
        key = self.journal or os.path.abspath(read_folder())
        if key not in self._paths:
            folder = self.journal.folder if self.journal else Path(key)
            host = _socket.gethostname().replace(os.sep, "_")
            request = pause.get_path(folder, pause.EFFECT, "request")
            self._paths[key] = _Paths(folder, str(folder / f"{host}{SUFFIX}"), str(folder / pause.LEASE), str(request))
        return self._paths[key]


RECORDER = Recorder()


def locate() -> Origin:
    """Return the origin of the current call."""
    runs = RUNS.find()
    return find_origin(runs[0].package if runs else "")


def make_unseen(kind: EffectKind, target: str, stack: tuple[str, ...] = ()) -> Effect:
    return Effect(kind, target, stack, Action.UNSURE)


def doubt(effects: Sequence[Effect]) -> list[Effect]:
    """Return effects that may or may not have happened."""
    return [effect if effect.action is Action.CACHE else effect._replace(action=Action.UNSURE) for effect in effects]


def was_never_sent(error: BaseException | None) -> bool:
    """Return whether an error, or one of its causes, is a failure to connect."""
    for _depth in range(8):
        if error is None:
            break
        if isinstance(error, ConnectionRefusedError) or type(error).__name__ in ("gaierror", "ConnectError"):
            return True
        error = error.__cause__ or error.__context__
    return False


def guard(function: Callable[..., _Result], /, *args: Any, **kwargs: Any) -> _Result | None:
    """Call the agent's own code. If it fails, record an unseen effect and return None."""
    try:
        return function(*args, **kwargs)
    except Exception as exc:
        if _comes_from_signal(exc):
            raise
        with suppress(Exception):
            for run in RUNS.find():
                RECORDER.note(make_unseen(EffectKind.DRIVER, f"{AGENT} ({type(exc).__name__})"), run)
        return None


def _comes_from_signal(error: Exception) -> bool:
    """Return whether a signal handler raised it, as for a soft time limit. Such an exception is the application's."""
    handlers = [
        getattr(_signal.getsignal(number), "__code__", None) for number in range(1, 32 if os.name != "nt" else 1)
    ]
    traceback = error.__traceback__
    while traceback and traceback.tb_frame.f_code not in handlers:
        traceback = traceback.tb_next
    return traceback is not None or type(error).__name__ == "SoftTimeLimitExceeded"


def perform(intent: Intent | None, function: Callable[..., _Result], /, *args: Any, **kwargs: Any) -> _Result:
    """Make a library's call between the two lines of its operation."""
    begun = RECORDER.begin(intent)
    token = is_driven.set(True)
    try:
        result = function(*args, **kwargs)
    except BaseException as exc:
        if begun:
            begun.end(None, exc)
        raise
    finally:
        is_driven.reset(token)
    if begun:
        begun.end(result)
    return result


def replace(owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
    """Replace a function or a method, once. `wrapper` receives the original before the call's arguments."""
    original = getattr(owner, name)
    if getattr(original, "_celery_accounting", None) is wrapper:
        return

    def call(*args: Any, **kwargs: Any) -> Any:
        return wrapper(original, *args, **kwargs)

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await wrapper(original, *args, **kwargs)

    replacement: Any = wraps(original)(call_async if _is_async(original) else call)
    replacement._celery_accounting = wrapper
    setattr(owner, name, replacement)


def combine(factory: Any, watcher: Any) -> Any:
    """Return a class that is named like `factory`, in which the watcher lies between it and the driver's C class."""
    if issubclass(factory, watcher):
        return factory
    if (factory, watcher) not in _combined:
        bases = (watcher,) if issubclass(watcher, factory) else (factory, watcher)
        _combined[factory, watcher] = type(factory.__name__, bases, {"__module__": factory.__module__})
    return _combined[factory, watcher]


def watch_call(owner: Any, name: str, describe: Callable[..., Intent | None]) -> None:
    """Make each call of a method an operation. `describe` receives its arguments, and returns None for no effect."""

    def call(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return perform(guard(describe, *args, **kwargs), original, *args, **kwargs)

    async def call_async(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        begun = RECORDER.begin(guard(describe, *args, **kwargs))
        was_driven = is_driven.get()
        is_driven.set(True)
        try:
            result = await original(*args, **kwargs)
        except BaseException as exc:
            if begun:
                begun.end(None, exc)
            raise
        finally:
            is_driven.set(was_driven)  # no token: an abandoned coroutine is closed in another context
        if begun:
            begun.end(result)
        return result

    replace(owner, name, call_async if _is_async(getattr(owner, name)) else call)


def watch_before(owner: Any, name: str, observe: Callable[..., Intent | None]) -> None:
    """Show each call's arguments to `observe` first, and record the operation that it returns, if any."""

    def call(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        if intent := guard(observe, *args, **kwargs):
            RECORDER.record(intent)
        return original(*args, **kwargs)

    replace(owner, name, call)


def describe_unseen(kind: EffectKind, target: str, origin: Origin) -> Intent | None:
    """Return an unseen operation, unless it only continues the run's previous one."""
    if origin.is_private or origin.is_background:
        return None
    effect, run = make_unseen(kind, target, origin.stack), current_run.get()
    return None if run and run.last_effect == effect and kind is EffectKind.CONNECTION else Intent(effect)


def _is_async(function: object) -> bool:
    return inspect.iscoroutinefunction(function)
