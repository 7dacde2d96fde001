"""Read the call stack: find the application's lines behind a call, and whether it counts as an effect."""

from __future__ import annotations

import sys
from contextvars import ContextVar
from types import FrameType
from typing import NamedTuple

from celery_accounting.effects.modules import (
    KNOWN_MODULES,
    Module,
    Role,
    classify_module,
    find_outer_frame,
    get_module_name,
    is_application,
    is_entry_point,
)
from celery_accounting.effects.record import CALLBACK_RUN, WORKER_LOST_RUN, Effect
from celery_accounting.effects.runs import Run
from celery_accounting.effects.trail import OVERRIDDEN_METHODS, Trail, read_trail

MAX_FRAMES = 8
_MAX_REGISTRATIONS = 1_024
_AUTOFLUSHES = {"_autoflush": "sqlalchemy.orm.session", "session": "sqlalchemy.orm.dynamic"}  # function: its module


class Origin(NamedTuple):
    """What the stack says about a call."""

    stack: tuple[str, ...] = ()
    files: tuple[str, ...] = ()  # the full paths of the application's files on the call's own stack
    is_private: bool = False  # logging, telemetry or Celery is doing its own work
    is_background: bool = False  # an import, or a worker outside its tasks
    is_watched: bool = False  # a watched library is making the call
    is_callback: bool = False  # the event loop is continuing an earlier call, such as a buffered send
    is_canvas: bool = False  # Celery is continuing a canvas after a task's body
    cache_method: str = ""  # the method of Django's cache that is making the call
    trail: Trail = Trail()
    own_line: str = ""  # see `Effect.own_line`
    is_indirect: bool = False  # see `Effect.is_indirect`

    def locate(self, effect: Effect) -> Effect:
        """Return an effect with the lines of this call."""
        return effect._replace(
            stack=self.stack,
            own_line=self.own_line,
            is_indirect=self.is_indirect,
            is_in_receiver=self.trail.is_in_receiver,
        )


NO_ORIGIN = Origin()

carried_origin: ContextVar[Origin | None] = ContextVar("carried_origin", default=None)
"""Set by a library that makes the application's calls in a thread of its own."""

scheduling_origin: ContextVar[Origin | None] = ContextVar("scheduling_origin", default=None)
"""Where the running function was scheduled. It replaces an empty stack, as after `add_task(task.delay)`."""

_registrations: dict[int, Origin] = {}  # by the id of a callback, which its connection keeps alive until it runs


def add_callback(callback: object, origin: Origin) -> None:
    """Remember where a callback of `on_commit` is registered. It runs later, when that line is off the stack."""
    if len(_registrations) >= _MAX_REGISTRATIONS:
        oldest = next(iter(_registrations))
        _registrations.pop(oldest, None)
    _registrations.pop(id(callback), None)  # so that it is the newest
    _registrations[id(callback)] = origin


def find_calling_module(*, skipping: tuple[str, ...]) -> str:
    """Return the innermost module on the stack whose name has none of these prefixes; empty if none."""
    frame: FrameType | None = sys._getframe(1)
    while frame:
        module_name = get_module_name(frame)
        if not module_name.startswith(skipping):
            return module_name
        frame = frame.f_back
    return ""


def find_calling_frame() -> FrameType:
    """Return the innermost frame outside this package."""
    frame = sys._getframe(1)
    while frame.f_back and get_module_name(frame).startswith("celery_accounting.effects."):
        frame = frame.f_back
    return frame


def find_library_call(run: Run) -> FrameType:
    """Return the frame of the function that the application's innermost line is calling."""
    frame = sys._getframe(1)
    while frame.f_back:
        namespace = frame.f_back.f_globals
        if is_application(KNOWN_MODULES.get(namespace.get("__file__")) or classify_module(namespace), run.package):
            break
        frame = frame.f_back
    return frame


def find_origin(run: Run) -> Origin:
    """Return the origin of the current call, which belongs to `run`."""
    if origin := carried_origin.get():
        return origin
    return _StackReader().read(sys._getframe(1), run)


class _StackReader:
    """Collects the fields of one `Origin`, from the innermost frame outwards."""

    def __init__(self) -> None:
        self._stack: list[str] = []
        self._files: list[str] = []
        self._override_count = 0  # how many innermost frames only forward a call, such as `super().save()`
        self._callback_count = 0  # how many innermost frames a watched library has called, such as an ORM's hook
        self._is_private = False
        self._is_background = False
        self._is_watched = False
        self._is_canvas = False
        self._is_in_task = False
        self._cache_method = ""
        self._scheduled: dict[FrameType, Trail] = {}  # see `read_trail`

    def read(self, innermost: FrameType, run: Run) -> Origin:
        """Walk the stack outwards, as far as the start of the task or the request."""
        # This loop runs for each frame of each effect, and looking up an enum's member is slow.
        library = Role.LIBRARY
        frame: FrameType | None = innermost
        callee = innermost
        while frame:
            namespace = frame.f_globals
            module = KNOWN_MODULES.get(namespace.get("__file__")) or classify_module(namespace)
            role = module.role
            if is_application(module, run.package):
                self._add_application_line(frame, module, callee)
            elif role is not library:
                if role is Role.LOGGING and not _is_autoflush(innermost, frame):
                    return Origin(is_private=True, is_background=True)
                if is_entry_point(frame, role):
                    is_handler = role is Role.WORKER and run.id in (CALLBACK_RUN, WORKER_LOST_RUN)
                    self._note_entry_point(Role.TRACER if is_handler else role)
                    break
                self._note_library(frame, role)
            callee = frame
            frame = find_outer_frame(frame)
        origin = self._build_origin(innermost)
        if origin.is_background or origin.is_canvas:
            return origin
        return _add_trail(origin, read_trail(innermost, run, self._scheduled))

    def _add_application_line(self, frame: FrameType, module: Module, callee: FrameType) -> None:
        """Add an application's frame to the stack.

        Innermost overrides, such as a `save` that calls `super().save()`, do not count towards MAX_FRAMES.
        """
        function = frame.f_code.co_name
        is_override = function in OVERRIDDEN_METHODS and function == callee.f_code.co_name
        has_only_overrides = len(self._stack) == self._override_count
        if is_override and has_only_overrides:
            self._override_count += 1
        if len(self._stack) < MAX_FRAMES + self._override_count:
            self._stack.append(f"{module.label}:{frame.f_lineno}")
            self._files.append(module.file)
        self._is_canvas = False  # the walk goes outwards, so the application called any canvas frame seen so far

    def _note_entry_point(self, role: Role) -> None:
        """Note whether the walk ended at a task, or at work that belongs to no request."""
        if role is Role.TRACER:
            self._is_in_task = True
        elif role is Role.IMPORT:
            self._is_background = True
        elif role is Role.WORKER:
            self._is_background = True
            if not self._stack:
                self._is_private = True

    def _note_library(self, frame: FrameType, role: Role) -> None:
        """Note what the frame of a library with a special role says about the call."""
        function = frame.f_code.co_name
        if function == "run_and_clear_commit_hooks" and role is Role.COMMIT_HOOKS:
            callback = frame.f_locals.get("func")
            registration = _registrations.get(id(callback), NO_ORIGIN)
            if registration.trail.lines:
                self._scheduled[frame] = registration.trail
            if not registration.is_indirect:
                self._stack += registration.stack
                self._files += registration.files
        elif role is Role.BACKGROUND:
            if scheduler := scheduling_origin.get():
                self._scheduled[frame] = scheduler.trail
        elif role is Role.CANVAS:
            self._is_canvas = function == "apply_async"
        elif role is Role.WATCHED or role is Role.COMMIT_HOOKS:
            self._is_watched = self._is_watched or not self._stack
            self._callback_count = len(self._stack)  # a hook does not make a result backend's write an effect
        elif len(self._stack) > self._callback_count:
            return  # this library only called the application, which made the call
        elif role is Role.PRIVATE or (role is Role.CELERY_APP and function == "send_task"):
            self._is_private = True
        elif role is Role.CACHE and not function.startswith("_"):
            self._cache_method = function

    def _build_origin(self, innermost: FrameType) -> Origin:
        stack = tuple(self._stack)
        files = tuple(self._files)
        scheduler = scheduling_origin.get()
        if scheduler and not scheduler.is_indirect and not stack:
            stack = scheduler.stack
            files = scheduler.files
        if self._override_count < len(stack):  # drop the overrides, unless no line would remain
            stack = stack[self._override_count :]
        return Origin(
            stack=stack[:MAX_FRAMES],
            files=files,
            is_private=self._is_private,
            is_background=self._is_background,
            is_watched=self._is_watched,
            is_callback=not self._is_in_task and _is_loop_callback(innermost),
            is_canvas=self._is_in_task and self._is_canvas,
            cache_method=self._cache_method,
        )


def _add_trail(origin: Origin, trail: Trail) -> Origin:
    """Complete an origin with the lines that the application's frames on this thread's stack do not give."""
    stack = origin.stack
    trail_stack = trail.choose_stack()
    if trail_stack[:1] != stack[:1]:
        outer_lines = [line for line in stack if line not in trail_stack]
        stack = (*trail_stack, *outer_lines)[:MAX_FRAMES]
    own_line = trail.find_own_line()
    if own_line in stack[:1]:
        own_line = ""
    if own_line and own_line not in stack and not trail.is_detached:
        stack = (*stack, own_line)  # so that two calls of one deep helper are two sites
    is_indirect = bool(stack) and not origin.stack
    return origin._replace(stack=stack, trail=trail, own_line=own_line, is_indirect=is_indirect)


def _is_autoflush(innermost: FrameType, logging_frame: FrameType) -> bool:
    """Return whether SQLAlchemy writes the application's pending changes, because a log message loads an attribute."""
    frame: FrameType | None = innermost
    while frame and frame is not logging_frame:
        if _AUTOFLUSHES.get(frame.f_code.co_name) == get_module_name(frame):
            return True
        frame = frame.f_back
    return False


def _is_loop_callback(frame: FrameType | None) -> bool:
    """Return whether asyncio's event loop makes a call by itself, with no other code in between."""
    while frame:
        module_name = get_module_name(frame)
        if module_name == "asyncio.events":
            return True
        if not module_name.startswith(("celery_accounting.", "asyncio.")):
            return False
        if frame.f_code.co_name.startswith("sock_"):  # as after `create_task(loop.sock_sendall(...))`
            return False
        frame = frame.f_back
    return False
