"""Read the call stack: find the application's lines behind a call, and whether it counts as an effect."""

from __future__ import annotations

import os
import sys
from contextvars import ContextVar
from enum import Enum, auto
from functools import cache
from types import FrameType
from typing import Any, NamedTuple

MAX_FRAMES = 8
_MAX_REGISTRATIONS = 1_024
_OVERRIDDEN_METHODS = ("save", "apply_async")  # the line that calls them says more than their `super()` line


class _Role(Enum):
    """What a module's frame on the stack says about the call."""

    APPLICATION = auto()  # the user's code, whose lines are recorded
    LIBRARY = auto()  # an ordinary library, whose frames are skipped
    LOGGING = auto()  # nothing that it calls has effects, not even the application's own handler
    PRIVATE = auto()  # its own work is no effect, but application code that it calls has effects
    IMPORT = auto()  # code that runs during an import belongs to no request
    WORKER = auto()  # Celery's worker: its own work is no effect, and code that it calls belongs to no request
    WATCHED = auto()  # a watcher records its effects, so its sockets and its driver are not reported
    COMMIT_HOOKS = auto()  # a watched module that also runs the callbacks of Django's `on_commit`
    CACHE = auto()  # a backend of Django's cache
    SERVER = auto()  # a web request begins here
    TRACER = auto()  # a task begins here
    CELERY_APP = auto()  # what it does inside `send_task` is Celery's own work
    CANVAS = auto()  # it publishes the tasks of a chain, a group or a chord
    LOOP = auto()  # the event loop


# Each name covers its submodules. Telemetry is listed by its exporters: its other modules wrap the application's calls.
_MODULES = {
    _Role.LOGGING: "logging loguru._handler loguru._file_sink logbook.handlers structlog._output",
    _Role.PRIVATE: """
        celery_accounting celery.backends celery.result celery.events celery.beat celery.platforms celery.app.amqp
        celery.app.control django_celery_results.backends django_celery_beat.schedulers redbeat
        sentry_sdk.transport sentry_sdk.worker sentry_sdk.client opentelemetry.exporter opentelemetry.sdk
        ddtrace.internal.writer ddtrace.internal.telemetry ddtrace.internal.remoteconfig ddtrace.internal.periodic
        ddtrace.vendor.dogstatsd ddtrace.profiling datadog.dogstatsd.base newrelic.core newrelic.common.agent_http
        statsd.client.base statsd.client.udp statsd.client.stream elasticapm.transport prometheus_client.exposition
        prometheus_client.mmap_dict prometheus_client.multiprocess
        dns.resolver dns.asyncresolver eventlet.support.greendns gevent.resolver
        tempfile py_compile ctypes.util platform uuid warnings jinja2.bccache coverage
        gunicorn.arbiter gunicorn.pidfile gunicorn.instrument gunicorn.systemd gunicorn.ctl uvicorn.supervisors
        hypercorn.run granian.server django.utils.autoreload werkzeug._reloader""",
    _Role.IMPORT: "importlib._bootstrap importlib._bootstrap_external _frozen_importlib _frozen_importlib_external",
    _Role.WORKER: "celery.worker celery.concurrency celery.apps celery.utils.timer2 kombu.asynchronous",
    _Role.WATCHED: """
        smtplib http.client httpx._transports.default redis.client redis.asyncio.client valkey.client
        valkey.asyncio.client django.db.backends django.contrib.postgres sqlalchemy""",
    _Role.COMMIT_HOOKS: "django.db.backends.base.base",
    _Role.CACHE: "django.core.cache.backends django_redis.cache",
    _Role.SERVER: "gunicorn.workers socketserver uvicorn.server granian.wsgi granian.asgi waitress.task",
    _Role.TRACER: "celery.app.trace",
    _Role.CELERY_APP: "celery.app.base",
    _Role.CANVAS: "celery.canvas",
    _Role.LOOP: "asyncio",
    _Role.LIBRARY: "celery_accounting.effects",
}
_ROLES = {name: role for role, names in _MODULES.items() for name in names.split()}
_ENTRY_ROLES = (_Role.SERVER, _Role.IMPORT, _Role.WORKER)
_FRAMEWORKS = frozenset(("celery", "celery_accounting", "django", "flask", "fastapi", "starlette", "sentry_sdk"))
_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep


class _Module(NamedTuple):
    role: _Role
    package: str  # its top package if it is installed, since the application may be installed too
    label: str  # its path from the parent of that package
    file: str


class Origin(NamedTuple):
    """What the stack says about a call."""

    stack: tuple[str, ...] = ()
    files: tuple[str, ...] = ()  # the full paths of the stack's files
    is_private: bool = False  # logging, telemetry or Celery is doing its own work
    is_background: bool = False  # an import, or a worker outside its tasks
    is_watched: bool = False  # a watched library is making the call
    is_callback: bool = False  # the event loop is continuing an earlier call, such as a buffered send
    is_canvas: bool = False  # Celery is continuing a canvas after a task's body
    cache_method: str = ""  # the method of Django's cache that is making the call


carried_origin: ContextVar[Origin | None] = ContextVar("carried_origin", default=None)
"""Set by a library that makes the application's calls in a thread of its own."""

scheduling_origin: ContextVar[Origin | None] = ContextVar("scheduling_origin", default=None)
"""Where the running function was scheduled. It replaces an empty stack, as after `add_task(task.delay)`."""

_modules: dict[object, _Module] = {}
_packages: set[str] = set()  # the installed packages that are the application's code
_registrations: dict[int, Origin] = {}  # by the id of a callback, which its connection keeps alive until it runs


def add_callback(callback: object, origin: Origin) -> None:
    """Remember where a callback of `on_commit` is registered. It runs later, when that line is off the stack."""
    if len(_registrations) >= _MAX_REGISTRATIONS:
        oldest = next(iter(_registrations))
        _registrations.pop(oldest, None)
    _registrations.pop(id(callback), None)  # so that it is the newest
    _registrations[id(callback)] = origin


def add_package(module_name: object) -> None:
    """Count a module's top package as the application's, although it is installed like a library."""
    if package := get_package(module_name):
        _packages.add(package)


def get_package(module_name: object) -> str:
    """Return a module's top package; empty if it cannot be an application."""
    package = str(module_name or "").partition(".")[0]
    return "" if package in _FRAMEWORKS else package


def get_module_name(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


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
    while frame.f_back and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    return frame


def find_origin(task_package: str = "") -> Origin:
    """Return the origin of the current call. `task_package` counts as the application's code."""
    if origin := carried_origin.get():
        return origin
    return _StackReader().read(sys._getframe(1), task_package)


class _StackReader:
    """Collects the fields of one `Origin`, from the innermost frame outwards."""

    def __init__(self) -> None:
        self._stack: list[str] = []
        self._files: list[str] = []
        self._override_count = 0  # how many innermost frames only forward a call, such as `super().save()`
        self._is_private = False
        self._is_background = False
        self._is_watched = False
        self._is_canvas = False
        self._is_in_task = False
        self._cache_method = ""

    def read(self, innermost: FrameType, task_package: str) -> Origin:
        """Walk the stack outwards, as far as the start of the task or the request."""
        # This loop runs for each frame of each effect, and looking up an enum's member is slow.
        application = _Role.APPLICATION
        library = _Role.LIBRARY
        frame: FrameType | None = innermost
        callee = innermost
        while frame:
            namespace = frame.f_globals
            module = _modules.get(namespace.get("__file__")) or _classify_module(namespace)
            role = module.role
            package = module.package
            is_installed_application = package and (package in _packages or package == task_package)
            if role is application or is_installed_application:
                self._add_application_line(frame, module, callee)
            elif role is not library:
                if role is _Role.LOGGING:
                    return Origin(is_private=True, is_background=True)
                if _is_entry_point(frame, role):
                    self._note_entry_point(role)
                    break
                self._note_library(frame, role)
            callee = frame
            frame = frame.f_back or _find_awaiting_frame(frame)
        return self._build_origin(innermost)

    def _add_application_line(self, frame: FrameType, module: _Module, callee: FrameType) -> None:
        """Add an application's frame to the stack.

        Innermost overrides, such as a `save` that calls `super().save()`, do not count towards MAX_FRAMES.
        """
        function = frame.f_code.co_name
        is_override = function in _OVERRIDDEN_METHODS and function == callee.f_code.co_name
        has_only_overrides = len(self._stack) == self._override_count
        if is_override and has_only_overrides:
            self._override_count += 1
        if len(self._stack) < MAX_FRAMES + self._override_count:
            self._stack.append(f"{module.label}:{frame.f_lineno}")
            self._files.append(module.file)
        self._is_canvas = False  # the walk goes outwards, so the application called any canvas frame seen so far

    def _note_entry_point(self, role: _Role) -> None:
        """Note whether the walk ended at a task, or at work that belongs to no request."""
        if role is _Role.TRACER:
            self._is_in_task = True
        elif role is _Role.IMPORT:
            self._is_background = True
        elif role is _Role.WORKER:
            self._is_background = True
            if not self._stack:
                self._is_private = True

    def _note_library(self, frame: FrameType, role: _Role) -> None:
        """Note what the frame of a library with a special role says about the call."""
        function = frame.f_code.co_name
        if function == "run_and_clear_commit_hooks" and role is _Role.COMMIT_HOOKS:
            callback = frame.f_locals.get("func")
            registration = _registrations.get(id(callback), Origin())
            self._stack += registration.stack
            self._files += registration.files
        elif role is _Role.CANVAS:
            self._is_canvas = function == "apply_async"
        elif self._stack:
            return  # this library only called the application, which made the call
        elif role is _Role.WATCHED or role is _Role.COMMIT_HOOKS:
            self._is_watched = True
        elif role is _Role.PRIVATE or (role is _Role.CELERY_APP and function == "send_task"):
            self._is_private = True
        elif role is _Role.CACHE and not function.startswith("_"):
            self._cache_method = function

    def _build_origin(self, innermost: FrameType) -> Origin:
        stack = tuple(self._stack)
        files = tuple(self._files)
        scheduler = scheduling_origin.get()
        if scheduler and not stack:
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


def _is_entry_point(frame: FrameType, role: _Role) -> bool:
    """Return whether a task, a web request, an import or the worker's own work begins at a frame."""
    if role is _Role.TRACER:
        return frame.f_code.co_name == "trace_task" and not _is_eager(frame)
    return role in _ENTRY_ROLES


def _is_eager(tracer: FrameType) -> bool:
    """Return whether Celery is running a task inside its caller, through `Task.apply`."""
    return tracer.f_back is not None and tracer.f_back.f_code.co_name == "apply"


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


def _find_awaiting_frame(outermost: FrameType) -> FrameType | None:
    """Return the caller of SQLAlchemy's asyncio layer, which runs each call in a greenlet."""
    if "greenlet" not in sys.modules or not get_module_name(outermost).startswith("sqlalchemy."):
        return None
    parent = sys.modules["greenlet"].getcurrent().parent
    frame: FrameType | None = parent.gr_frame if parent else None
    if frame and frame.f_code.co_name == "greenlet_spawn":
        return frame
    return None


def _classify_module(namespace: dict[str, Any]) -> _Module:
    """Decide from a module's globals whether it is the application or a library, and cache the answer."""
    name = str(namespace.get("__name__"))
    file = namespace.get("__file__")
    listed_name = _find_listed_name(name)
    role = _ROLES.get(listed_name, _Role.LIBRARY)
    if not isinstance(file, str):  # generated code, a frozen module or `python -c`
        if name == "__main__":
            role = _Role.APPLICATION
        return _Module(role, package="", label="<string>", file="")

    if name in ("__main__", "__mp_main__"):
        name = getattr(namespace.get("__spec__"), "name", name)
    label = _make_label(name, file)
    top_package = name.partition(".")[0]
    package = ""
    if _is_installed(file, label, top_package):
        package = "" if listed_name else get_package(name)
    elif not _is_library(file, top_package, listed_name):
        role = _Role.APPLICATION
    _modules[file] = _Module(role, package, label, file)
    return _modules[file]


def _find_listed_name(module_name: str) -> str:
    """Return the module, or its nearest parent, that has a role in `_ROLES`; empty if none has."""
    while module_name and module_name not in _ROLES:
        module_name = module_name.rpartition(".")[0]
    return module_name


def _make_label(module_name: str, file: str) -> str:
    """Return a file's path from its top package on: `shop/tasks.py` for the module `shop.tasks`."""
    parts = file.split(os.sep)
    depth = module_name.count(".") + 1
    if parts[-1] == "__init__.py":
        depth += 1
    return "/".join(parts[-depth:])


def _is_installed(file: str, label: str, package: str) -> bool:
    """Return whether a file is in site-packages, or in a folder that `pip install --target` filled."""
    parts = file.split(os.sep)
    if "site-packages" in parts or "dist-packages" in parts:
        return True
    import_root = file[: -len(label)]
    prefixes = (f"{package.lower()}-", f"{package.lower()}_binary-")
    return any(name.startswith(prefixes) for name in _list_distributions(import_root))


def _is_library(file: str, package: str, listed_name: str) -> bool:
    """Return whether a file outside the installed packages is library code, such as the standard library."""
    if file.startswith(_STANDARD_LIBRARY) or package in _FRAMEWORKS:
        return True
    folder_name = os.path.basename(os.path.dirname(file))
    is_launcher = folder_name in ("bin", "Scripts") and not file.endswith(".py")
    # Only a dotted name identifies a library: the application may have its own `platform.py`.
    return is_launcher or "." in listed_name


@cache
def _list_distributions(folder: str) -> list[str]:
    try:
        names = os.listdir(folder or ".")
    except OSError:
        return []
    return [name.lower() for name in names if name.endswith(".dist-info")]
