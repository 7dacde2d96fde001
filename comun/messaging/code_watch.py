"""Watch a role's code for exceptions, wrong results, endless loops and endless retries, and store where they are."""

import inspect
import os
import sys
import sysconfig
import threading
import time
import traceback
from bdb import BdbQuit
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import wraps
from itertools import takewhile
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

import redis
from celery.exceptions import TaskPredicate

from celery_accounting import error_text
from comun.errors import FileUnwritable, MalformedMessage, StoreUnavailable, SuiteError, TaskMistake, WrongResult
from comun.installation import ROOT
from comun.messages import Role
from comun.messaging.missing_module import find_import_cure
from comun.secrets import mask
from comun.store import role_errors
from comun.store.outbox import Outbox
from comun.store.retry import Loop, find_endless_error
from comun.store.role_errors import STUCK_SECONDS, ErrorKind, RoleError

Stack = list[FrameType]  # the outermost frame first

_TICK = 1.0  # seconds between two samples of the stacks
_STUCK_LIFETIME = 15  # seconds; time for a killed worker's replacement to get stuck too
_WAIT_SECONDS = 3.0  # after which a retry is reported; one that only waited for the store has succeeded by then
_RECOVERY = 60  # seconds for which an error stays after a success, so that an intermittent one does not flicker
_MAX_TEXT = 2_000  # characters of an exception
_PACKAGES = {"comun", "observatorio", *(role.module.partition(".")[0] for role in Role)}
# These modules only call a role's code.
_PLUMBING = (
    "comun.messaging.",
    "comun.middleware",
    "comun.store.",
    "monitor.check_view",
    "experimento.",
    "__main__",
)
# These modules explain a role's mistakes in translated sentences, which no source spells whole.
_EXPLAINING = (
    *("comun.config.", "comun.errors", "comun.inputs.", "comun.messaging.", "log_manager.ledger"),
    *("receptor_de_callcenter.dispatcher", "receptor_de_callcenter.registered"),
)
# These functions of the suite wait on purpose, each up to a limit of its own.
_WAITS = frozenset(("wait_for_result", "Intake._wait", "ProbeQueue.run_all", "Background.wait_for_room"))


class CodeWatch:
    """Reports the errors of one role from a background thread, so that no task or request waits for the store."""

    def __init__(self, client: redis.Redis, role: Role, *, tick: float = _TICK) -> None:
        self._client = client
        self._role = role
        self._tick = tick
        self._loaded = time.time()
        self._entry_points: set[CodeType] = set()
        self._loops: dict[int, Loop] = {}  # by PID: a pool child needs a thread of its own
        self._samples: deque[dict[int, Stack]] = deque(maxlen=STUCK_SECONDS + 1)  # each by thread
        self._sampled_at = 0.0  # monotonic seconds
        self._error: tuple[RoleError, int] | None = None  # the latest, with its lifetime
        self._written_error: tuple[RoleError, int] | None = None
        self._has_polled = False
        self._is_stuck = False
        self._retrying_since: float | None = None  # monotonic seconds; only time with a working store counts
        self._is_waiting = False
        self.find_file_error: Callable[[], FileUnwritable | None] = lambda: None  # asked at each poll

    def start(self) -> Loop:
        """Start this process's thread, unless it runs already."""
        pid = os.getpid()
        if pid not in self._loops:
            self._loops.setdefault(pid, Loop("code-watch", self._poll, lambda: self._tick)).wake()
        return self._loops[pid]

    @contextmanager
    def watch_import(self, importer: Callable[..., object]) -> Iterator[None]:
        """Report an exception or an endless loop while `importer` loads the role's modules."""
        self.add_entry_point(importer)
        timer = threading.Timer(STUCK_SECONDS * self._tick, self.start)  # an import is usually over by then
        timer.daemon = True
        timer.start()
        try:
            yield
        except (Exception, SystemExit) as exc:
            if isinstance(exc, SystemExit) and isinstance(exc.code, str):  # it says which setting is wrong
                raise
            with suppress(StoreUnavailable):
                role_errors.write_error(self._client, build_error(self._role, exc, self._loaded, ErrorKind.START))
            raise
        finally:
            timer.cancel()
            timer.join()
            for loop in self._loops.values():
                loop.stop()

    def add_entry_point(self, function: Callable[..., object]) -> None:
        """Report a call of this function that does not return."""
        if code := getattr(inspect.unwrap(function), "__code__", None):
            self._entry_points.add(code)

    def watch_task[**P, T](self, task: Callable[P, T]) -> Callable[P, T]:
        """Decorate a task's function, to report its exceptions and the calls that do not return."""
        self.add_entry_point(task)
        own_error = None

        @wraps(task)
        def run(*args: P.args, **kwargs: P.kwargs) -> T:
            nonlocal own_error
            self.start()
            try:
                result = _call_role_code(task, *args, **kwargs)
            except MalformedMessage, TaskPredicate:  # the sender's mistake, or Celery's `Retry` and the like
                raise
            except Exception as exc:
                self.report(exc)
                own_error = self._error
                raise
            if own_error and own_error is self._error:
                self._error = own_error[0], _RECOVERY
            return result

        return run

    def report(self, exc: BaseException, kind: ErrorKind | None = None, function: object = None) -> None:
        """Store an exception as the role's error, as `build_error` describes it. Does not block."""
        self._error = build_error(self._role, exc, self._loaded, kind, function), role_errors.LIFETIME
        self.start().wake()

    def report_at(
        self, kind: ErrorKind, places: Sequence[str], detail: str = "", lifetime: int = role_errors.LIFETIME
    ) -> None:
        """Store a mistake that raises nothing. It is written once the role has started."""
        self._error = RoleError(self._role.id, kind, detail, places, time.time(), self._loaded), lifetime

    def _poll(self) -> None:
        if not self._has_polled:
            self._forget_earlier_error()
            self._has_polled = True
        if (error := self._error) and error is not self._written_error:
            role_errors.write_error(self._client, *error)
            self._written_error = error
        if time.monotonic() - self._sampled_at >= self._tick:
            self._sampled_at = time.monotonic()
            self._report_stuck_call()
            with suppress(StoreUnavailable):  # other threads report that
                self.report_wait(self.find_file_error() or self._find_lasting_error())

    def report_wait(self, cause: SuiteError | None) -> None:
        """Store what the role waits for, or remove that once it is None. Raises StoreUnavailable."""
        if cause is None:
            if self._is_waiting:
                role_errors.remove_error(self._client, self._role)
                self._is_waiting = False
            return
        error = RoleError(self._role.id, ErrorKind.WAITING, mask(str(cause)), [], time.time(), self._loaded)
        if isinstance(cause, FileUnwritable):
            error = error._replace(kind=ErrorKind.UNWRITABLE, detail=cause.why, places=[cause.path])
        role_errors.write_error(self._client, error, _STUCK_LIFETIME)
        self._is_waiting = True

    def _find_lasting_error(self) -> SuiteError | None:
        """Return an error that is being retried although the store works. Raises StoreUnavailable."""
        error = find_endless_error()
        retrying_since = self._retrying_since or time.monotonic()
        self._retrying_since = None
        if error is None or isinstance(error, FileUnwritable):
            return error
        Outbox(self._client).check()
        self._retrying_since = retrying_since
        return error if time.monotonic() - retrying_since >= _WAIT_SECONDS * self._tick else None

    def _forget_earlier_error(self) -> None:
        """A new process may have new code. But `up` also restarts a stuck worker whose files nobody has edited."""
        for error in role_errors.read_errors(self._client):
            is_earlier = error.role == self._role.id and error.at < self._loaded
            if is_earlier and (error.kind is not ErrorKind.STUCK or _was_edited(error)):
                role_errors.remove_error(self._client, self._role)

    def _report_stuck_call(self) -> None:
        self._samples.append(self._sample_stacks())
        if places := next(filter(None, map(self._find_stuck_places, self._samples[-1])), None):
            self._is_stuck = True
            error = RoleError(self._role.id, ErrorKind.STUCK, "", places, time.time(), self._loaded)
            role_errors.write_error(self._client, error, _STUCK_LIFETIME)
        elif self._is_stuck:
            role_errors.remove_error(self._client, self._role)
            self._is_stuck = False

    def _sample_stacks(self) -> dict[int, Stack]:
        return {thread: self._cut_stack(frame) for thread, frame in sys._current_frames().items()}

    def _cut_stack(self, frame: FrameType | None) -> Stack:
        """Return a thread's frames from an entry point inwards; none if it is not in one."""
        frames = []
        while frame:
            frames.append(frame)
            if frame.f_code in self._entry_points:
                return frames[::-1]
            frame = frame.f_back
        return []

    def _find_stuck_places(self, thread: int) -> list[str]:
        """Locate the innermost call that is in every sample. For `while True: step()` that is the loop, not `step`."""
        if len(self._samples) != self._samples.maxlen:
            return []
        pairs = zip(self._samples[0].get(thread, []), self._samples[-1][thread], strict=False)
        lasting = [first for first, _last in takewhile(lambda pair: pair[0] is pair[1], pairs)]
        own = [frame for frame in lasting if not _is_library(frame)]
        if not own or _is_plumbing(own[-1]):  # it waits for the broker or the disk
            return []
        if any(frame.f_code.co_qualname in _WAITS for frame in own):
            return []
        latest = self._samples[-1][thread]
        if any("importlib" in frame.f_code.co_filename for frame in latest[latest.index(own[-1]) :]):  # a slow import
            return []
        return _list_places(
            [(frame, frame.f_lineno or frame.f_code.co_firstlineno) for frame in own if not _is_plumbing(frame)]
        )


def build_error(
    role: Role, exc: BaseException, loaded: float, kind: ErrorKind | None = None, function: object = None
) -> RoleError:
    """Describe an exception of a role whose code was `loaded` at that time (epoch seconds).

    `function` is blamed if no line of the role raised it, as when Flask rejects what a view has returned.
    """
    detail = describe_exception(exc)
    import_cure = None
    frames = [(frame, line) for frame, line in traceback.walk_tb(exc.__traceback__) if not _is_library(frame)]
    places = _list_places([(frame, line) for frame, line in frames if not _is_plumbing(frame)])
    places = places or locate_function(function) or _list_places(frames[-1:])
    if isinstance(exc, WrongResult):
        kind = kind or ErrorKind.WRONG_RESULT
        detail = str(exc)
        places = locate_function(exc.function) or places
    elif isinstance(exc, TaskMistake):
        detail = str(exc)
        places = locate_function(exc.function) or places
    elif isinstance(exc, SyntaxError | ValueError) and role_errors.NULL_BYTES in str(exc):
        places = _locate_utf16_source() or places
    elif isinstance(exc, SyntaxError) and str(exc.filename).endswith(".py"):
        detail = f"{type(exc).__name__}: {mask(exc.msg)}"
        places = [_format_place(str(exc.filename), exc.lineno or 1)]
    elif isinstance(exc, ModuleNotFoundError) and frames:
        importing_frame, line = frames[-1]
        import_cure = find_import_cure(exc.name or "", Path(importing_frame.f_code.co_filename), line)
    return RoleError(role.id, kind or ErrorKind.RAISED, detail, places, time.time(), loaded, import_cure)


def _locate_utf16_source() -> list[str]:
    """Return a module of the project that has null bytes. Python's error names only the line that imports it."""
    sources = [*ROOT.glob("*.py"), *(path for package in sorted(_PACKAGES) for path in (ROOT / package).rglob("*.py"))]
    for path in sources:
        with suppress(OSError):
            content = path.read_bytes()
            if b"\0" in content:
                return [_format_place(str(path), content.count(b"\n", 0, content.index(b"\0")) + 1)]
    return []


def _call_role_code[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Raises BdbQuit for a `breakpoint()` that finds no keyboard. The debugger would end the whole process."""
    try:
        return function(*args, **kwargs)
    except SystemExit as exc:
        if any(frame.f_globals.get("__name__") == "pdb" for frame, _line in traceback.walk_tb(exc.__traceback__)):
            raise BdbQuit().with_traceback(exc.__traceback__) from None
        raise


def describe_exception(exc: BaseException) -> str:
    """Return an exception's class and message, without the values that edited code puts into it."""
    is_suite_error = type(exc).__module__ == SuiteError.__module__
    if is_suite_error or error_text.find_raising_module(exc).startswith(_EXPLAINING):
        return mask(f"{type(exc).__name__}: {exc}", end=_MAX_TEXT).removesuffix(": ")
    return mask(error_text.describe_exception(exc))


def _list_places(frames: Sequence[tuple[FrameType, int]]) -> list[str]:
    """Return the two innermost lines. A comprehension or a recursive call repeats one."""
    places = (_format_place(frame.f_code.co_filename, line) for frame, line in reversed(frames))
    return list(dict.fromkeys(places))[:2]


def locate_caller() -> list[str]:
    """Return the line of a role that has led to this call, and that of its own caller."""
    frames = reversed(list(traceback.walk_stack(inspect.currentframe())))
    return _list_places([(frame, line) for frame, line in frames if not (_is_library(frame) or _is_plumbing(frame))])


def locate_function(function: Any) -> list[str]:
    """Return the first line of a function, of a partial's function, or of an object's `__call__`."""
    if not callable(function):
        return []
    function = inspect.unwrap(getattr(function, "func", function))
    code = getattr(function, "__code__", None) or getattr(function.__call__, "__code__", None)
    return [_format_place(code.co_filename, code.co_firstlineno)] if code else []


def _format_place(file: str, line: int) -> str:
    path = Path(file).resolve()
    return f"{path.relative_to(ROOT) if path.is_relative_to(ROOT) else path}:{line}"


def _is_library(frame: FrameType) -> bool:
    if frame.f_globals.get("__name__", "").partition(".")[0] in _PACKAGES:  # they may be installed like a library
        return False
    file = frame.f_code.co_filename
    is_installed = "site-packages" in file or "dist-packages" in file
    return is_installed or file.startswith(("<", sysconfig.get_path("stdlib")))


def _is_plumbing(frame: FrameType) -> bool:
    return f"{frame.f_globals.get('__name__')}.".startswith(_PLUMBING)  # the dot lets a package match its own prefix


def _was_edited(error: RoleError) -> bool:
    with suppress(OSError):
        return any((ROOT / place.rpartition(":")[0]).stat().st_mtime > error.loaded for place in error.places)
    return True
