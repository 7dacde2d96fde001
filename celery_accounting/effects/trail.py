"""Follow a call back to its task or view, across threads and coroutines, and choose the lines that describe it."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from inspect import CO_VARARGS, CO_VARKEYWORDS
from types import CodeType, CoroutineType, FrameType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from celery_accounting.effects.methods import find_class
from celery_accounting.effects.modules import (
    KNOWN_MODULES,
    Author,
    Module,
    Role,
    classify_module,
    find_outer_frame,
    is_application,
    is_entry_point,
)
from celery_accounting.effects.names import has_wrapped_function, is_adapter_name
from celery_accounting.effects.runs import Run, get_thread, get_thread_run

OVERRIDDEN_METHODS = ("save", "apply_async")  # the line that calls them says more than their `super()` line
_MAX_END_LINES = 64  # kept at each end of a trail, which a coroutine that starts itself again would grow for ever
_THREAD_TRAIL = "_celery_accounting_trail"  # an attribute of a thread
_ANY_ARGUMENTS = CO_VARARGS | CO_VARKEYWORDS
_SIGNAL_SENDER = ("celery/utils/dispatch/signal.py", "send")

# The functions that call a view, by their file and name.
_VIEW_CALLERS = {
    ("django/core/handlers/base.py", "_get_response"),
    ("django/core/handlers/base.py", "_get_response_async"),
    ("django/views/generic/base.py", "dispatch"),
    ("rest_framework/views.py", "dispatch"),
    ("flask/app.py", "dispatch_request"),
    ("flask/views.py", "dispatch_request"),
    ("fastapi/routing.py", "run_endpoint_function"),
    ("starlette/routing.py", "app"),
    ("starlette/endpoints.py", "dispatch"),
}
# Any code outside these functions only passes a request or a command on, as a middleware or `manage.py` does.
_DISPATCHERS = _VIEW_CALLERS | {
    ("django/core/handlers/exception.py", "inner"),
    ("django/core/handlers/wsgi.py", "__call__"),
    ("django/core/handlers/asgi.py", "__call__"),
    ("django/core/management/__init__.py", "execute"),
    ("flask/app.py", "wsgi_app"),
    ("starlette/routing.py", "handle"),
    ("starlette/applications.py", "__call__"),
}


class Line(NamedTuple):
    """One frame of a trail. It keeps none of the frame's variables alive."""

    place: str  # `file:line`
    author: Author
    code: CodeType
    callee: CodeType  # the function that it is calling
    namespace: dict[str, Any]  # its module's globals

    @property
    def is_override(self) -> bool:
        """Whether it calls a function of its own name, as through `super()`."""
        return self.code.co_name == self.callee.co_name

    @property
    def is_wrapper(self) -> bool:
        """Whether its function looks like one that a decorator puts around another."""
        takes_anything = self.code.co_flags & _ANY_ARGUMENTS == _ANY_ARGUMENTS
        if self.code.co_name == "__call__":
            return takes_anything
        enclosed_names = set(self.code.co_freevars) - {"__class__"}
        if takes_anything:
            return bool(enclosed_names)
        return has_wrapped_function(enclosed_names)

    @property
    def passes_request_on(self) -> bool:
        """Whether it is a decorator or an override that is calling the real view."""
        calls_view = _takes_request(self.callee) or self.callee.co_filename.endswith("views.py")
        return calls_view and (self.is_override or self.is_wrapper)

    @property
    def is_adapter(self) -> bool:
        """Whether it only stands in front of a task or a view, as a decorator, `as_view` or an override does."""
        enclosed_names = self.code.co_freevars
        if "__class__" in enclosed_names and self.passes_request_on:
            return True
        is_named_so = bool(enclosed_names and is_adapter_name(self.code.co_name))
        return is_named_so or "cls" in enclosed_names or self.is_wrapper

    def routes_to(self, inner: Line) -> bool:
        """Return whether it hands the request to a function that it does not name, as in `VIEWS[name](request)`."""
        name = inner.code.co_name
        own_names = (*self.code.co_names, *self.code.co_varnames, *self.code.co_freevars)
        # `client.post(…)` may end in the application's own transport, which also takes a `request`.
        is_named = name in own_names or self.callee.co_name in own_names
        is_implicit = name.startswith("__")  # such as a constructor
        return not (is_named or is_implicit) and _takes_request(inner.code)


class Trail(NamedTuple):
    """The lines that led to a call, from the innermost to its task, view or middleware."""

    lines: tuple[Line, ...] = ()
    reaches_handler: bool = False  # it ends at a task's function or at a view
    is_detached: bool = False  # it crosses the start of a coroutine or a thread, which may outlive its request
    is_in_receiver: bool = False  # it crosses the sending of one of Celery's signals

    def choose_stack(self) -> tuple[str, ...]:
        """Return the application's lines, or else an installed package's, or else the framework's."""
        lines = self._select_telling_lines() or self._select_lines(Author.FRAMEWORK)
        for index, line in enumerate(lines):
            if not (line.is_override and line.code.co_name in OVERRIDDEN_METHODS):
                return tuple(line.place for line in lines[index:])
        return tuple(line.place for line in lines)

    def find_own_line(self) -> str:
        """Return the line in the task's own function or in the view; empty if the call came through neither."""
        if not self.reaches_handler:
            return ""
        lines = [line for line in reversed(self._select_telling_lines()) if not line.is_adapter]
        while dispatcher_count := _count_dispatchers(lines):
            del lines[:dispatcher_count]
        return lines[0].place if lines else ""

    def _select_telling_lines(self) -> Sequence[Line]:
        application_lines = self._select_lines(Author.APPLICATION)
        if not all(line.passes_request_on for line in application_lines):
            return application_lines
        package_lines = [line for line in self._select_lines(Author.PACKAGE) if not line.passes_request_on]
        plain_lines = [line for line in package_lines if not line.is_wrapper]
        return plain_lines or application_lines or package_lines

    def _select_lines(self, author: Author) -> list[Line]:
        return [line for line in self.lines if line.author is author]


def _takes_request(code: CodeType) -> bool:
    parameters = code.co_varnames[: code.co_argcount]
    return "request" in parameters[:2] and parameters[0] != "sender"  # that is a signal's receiver


def _count_dispatchers(lines: Sequence[Line]) -> int:
    """Return how many of these lines, which go inwards, only lead to a more specific handler.

    A router does. So do the methods of a base class that end up calling its subclass: in `Handler.process` →
    `Handler.run` → `Register.post`, only the last line belongs to this view.
    """
    if len(lines) < 2:
        return 0
    if lines[0].routes_to(lines[1]):
        return 1
    base = find_class(lines[0].code, lines[0].namespace)
    if base is None:
        return 0
    for index, line in enumerate(lines):
        owner = find_class(line.code, line.namespace)
        if owner is None:
            break
        if base in owner.__mro__[1:]:
            return index
    return 0


_coroutine_trails: WeakKeyDictionary[Any, Trail] = WeakKeyDictionary()


def call_with_trail(trail: Trail, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a function that another thread has handed over. `read_trail` finds `trail` in this frame."""
    return function(*args, **kwargs)


def add_coroutine(coroutine: object, trail: Trail) -> None:
    """Remember where a coroutine is first handed to an event loop, which runs it without its caller's frames."""
    if isinstance(coroutine, CoroutineType):
        _coroutine_trails.setdefault(coroutine, trail)


def add_thread(thread: object, trail: Trail) -> None:
    """Remember where a task starts a thread."""
    setattr(thread, _THREAD_TRAIL, trail._replace(is_detached=True))


def read_trail(innermost: FrameType, run: Run, scheduled: dict[FrameType, Trail]) -> Trail:
    """Walk outwards from a frame. `scheduled` has the frames that run a callback, each with the trail that added it."""
    continuations = {**_find_running_coroutine(), **scheduled}
    # This loop runs for each frame of each effect, and looking up an enum's member is slow.
    plumbing = Author.PLUMBING
    library = Role.LIBRARY
    lines: list[Line] = []
    frame: FrameType | None = innermost
    callee = innermost.f_code
    is_in_receiver = False
    while frame:
        code = frame.f_code
        module = KNOWN_MODULES.get(frame.f_globals.get("__file__")) or classify_module(frame.f_globals)
        author = Author.APPLICATION if is_application(module, run.package) else module.author
        if author is not plumbing:
            lines.append(_make_line(frame, module, author, callee))
        function = (module.label, code.co_name)
        if function == _SIGNAL_SENDER:
            is_in_receiver = True
        if code is run.code or function in _VIEW_CALLERS:
            return Trail(tuple(lines), reaches_handler=True, is_in_receiver=is_in_receiver)
        if function in _DISPATCHERS or (module.role is not library and is_entry_point(frame, module.role)):
            break
        if code is call_with_trail.__code__:
            return _join(lines, frame.f_locals["trail"], is_in_receiver=is_in_receiver)
        if frame in continuations:
            return _join(lines, continuations[frame], is_in_receiver=is_in_receiver)
        callee = code
        frame = find_outer_frame(frame)
    if run.task and get_thread_run() is run and any(line.author is Author.APPLICATION for line in lines):
        return _join(lines, getattr(get_thread(), _THREAD_TRAIL, Trail()), is_in_receiver=is_in_receiver)
    return Trail(tuple(lines), is_in_receiver=is_in_receiver)


def _make_line(frame: FrameType, module: Module, author: Author, callee: CodeType) -> Line:
    return Line(f"{module.label}:{frame.f_lineno}", author, frame.f_code, callee, frame.f_globals)


def _find_running_coroutine() -> dict[FrameType, Trail]:
    """Return the outermost frame of asyncio's current task, with the trail that started it; empty if unknown."""
    if not _coroutine_trails:
        return {}
    asyncio = sys.modules["asyncio"]
    loop = asyncio._get_running_loop()
    task = asyncio.current_task(loop) if loop else None
    if task is None or task.get_coro() not in _coroutine_trails:
        return {}
    coroutine = task.get_coro()
    return {coroutine.cr_frame: _coroutine_trails[coroutine]}


def _join(inner_lines: Sequence[Line], outer: Trail, *, is_in_receiver: bool) -> Trail:
    lines = (*inner_lines, *outer.lines)
    if len(lines) > 2 * _MAX_END_LINES:
        lines = lines[:_MAX_END_LINES] + lines[-_MAX_END_LINES:]
    return outer._replace(lines=lines, is_in_receiver=is_in_receiver or outer.is_in_receiver)
