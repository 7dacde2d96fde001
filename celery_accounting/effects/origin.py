"""Read from the call stack who is causing an effect: the application's lines, or something that has no effects."""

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
_OVERRIDDEN = ("save", "apply_async")


class _Role(Enum):
    APPLICATION = auto()
    LIBRARY = auto()
    LOGGING = auto()  # nothing under it is an effect, not even the application's own handler
    PRIVATE = auto()  # what it does is no effect, unless it calls the application back
    IMPORT = auto()  # under it, nothing belongs to a request
    WORKER = auto()  # like PRIVATE; and what it calls back belongs to no request
    WATCHED = auto()  # its effects are recorded, so its sockets and its driver are not unknown
    COMMIT_HOOKS = auto()  # like WATCHED; and it runs the callbacks of Django's `on_commit`
    CACHE = auto()
    SERVER = auto()  # a request begins here
    TRACER = auto()  # a task begins here
    CELERY_APP = auto()  # PRIVATE while it publishes
    CANVAS = auto()
    LOOP = auto()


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
_FRAMEWORKS = frozenset(("celery", "celery_accounting", "django", "flask", "fastapi", "starlette", "sentry_sdk"))
_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep


class _Module(NamedTuple):
    role: _Role
    package: str  # the top one, if it is installed and so may be the application's
    label: str  # its path from the parent of that package
    file: str


class Origin(NamedTuple):
    """What the stack says about a call."""

    stack: tuple[str, ...] = ()
    files: tuple[str, ...] = ()  # those of the stack's frames
    is_private: bool = False  # logging, telemetry or Celery is doing its own work
    is_background: bool = False  # an import, or a worker outside its tasks
    is_watched: bool = False  # a watched library is making the call
    is_callback: bool = False  # only the event loop is, to continue an earlier call
    is_canvas: bool = False  # Celery is continuing a canvas after a task's body
    cache_method: str = ""  # of Django's cache


carried_origin: ContextVar[Origin | None] = ContextVar("carried_origin", default=None)
"""Set by a library that makes the application's calls in a thread of its own."""

scheduling_origin: ContextVar[Origin | None] = ContextVar("scheduling_origin", default=None)
"""Where the running function was scheduled, for one that has no line of its own, as in `add_task(task.delay)`."""

_modules: dict[object, _Module] = {}
_packages: set[str] = set()
_registrations: dict[int, Origin] = {}  # by the id of a callback, which its connection keeps alive until it runs


def add_callback(callback: object, origin: Origin) -> None:
    """Remember where a callback of `on_commit` is registered. It runs later, when that line is off the stack."""
    if len(_registrations) >= _MAX_REGISTRATIONS:
        _registrations.pop(next(iter(_registrations)), None)
    _registrations.pop(id(callback), None)  # so that it is the newest
    _registrations[id(callback)] = origin


def add_package(module_name: object) -> None:
    """Count a module's top package as the application's, although it is installed like a library."""
    _packages.add(get_package(module_name))
    _packages.discard("")


def get_package(module_name: object) -> str:
    """Return a module's top package; empty if it cannot be an application."""
    package = str(module_name or "").partition(".")[0]
    return "" if package in _FRAMEWORKS else package


def find_origin(task_package: str = "") -> Origin:  # noqa: PLR0912 - one for each role
    """Walk the stack outwards, as far as the start of the task or the request."""
    if carried := carried_origin.get():
        return carried
    stack: list[str] = []
    files: list[str] = []
    is_private = is_background = is_watched = is_canvas = False
    cache_method = ""
    library, application = _Role.LIBRARY, _Role.APPLICATION
    frame: FrameType | None = sys._getframe(1)
    inner = frame
    callee: FrameType | None = None
    overrides = 0  # the innermost frames that only pass on a call such as `save`
    while frame:
        names = frame.f_globals
        role, package, label, file = _modules.get(names.get("__file__")) or _classify(names)
        if role is application or (package and (package in _packages or package == task_package)):
            name = frame.f_code.co_name
            overrides += len(stack) == overrides and name in _OVERRIDDEN and name == (callee and callee.f_code.co_name)
            if len(stack) < MAX_FRAMES + overrides:
                stack.append(f"{label}:{frame.f_lineno}")
                files.append(file)
            is_canvas = False
        elif role is library:
            pass
        elif role is _Role.LOGGING:
            return Origin(is_private=True, is_background=True)
        elif role is _Role.SERVER:
            break
        elif role is _Role.COMMIT_HOOKS and frame.f_code.co_name == "run_and_clear_commit_hooks":
            registration = _registrations.get(id(frame.f_locals.get("func")), Origin())
            stack += registration.stack
            files += registration.files
        elif role is _Role.TRACER:
            if frame.f_code.co_name == "trace_task" and not _is_eager(frame):
                inner = None
                break
        elif role is _Role.CANVAS:
            is_canvas = frame.f_code.co_name == "apply_async"
        elif role is _Role.IMPORT or role is _Role.WORKER:
            is_background, is_private = True, is_private or (role is _Role.WORKER and not stack)
            break
        elif not stack:
            is_private |= role is _Role.PRIVATE or (role is _Role.CELERY_APP and frame.f_code.co_name == "send_task")
            is_watched |= role is _Role.WATCHED or role is _Role.COMMIT_HOOKS
            cache_method = frame.f_code.co_name if role is _Role.CACHE and _is_public(frame) else cache_method
        callee, frame = frame, frame.f_back or _find_awaiting_frame(names)
    if not stack and (scheduled := scheduling_origin.get()):
        stack, files = list(scheduled.stack), list(scheduled.files)
    skipped = overrides if overrides < len(stack) else 0
    return Origin(
        tuple(stack[skipped:][:MAX_FRAMES]), tuple(files), is_private, is_background, is_watched, _is_callback(inner),
        is_canvas and inner is None, cache_method,
    )  # fmt: skip


def _is_public(frame: FrameType) -> bool:
    return not frame.f_code.co_name.startswith("_")


def _is_eager(tracer: FrameType) -> bool:
    return tracer.f_back is not None and tracer.f_back.f_code.co_name == "apply"


def _is_callback(frame: FrameType | None) -> bool:
    while frame and str(frame.f_globals.get("__name__")).startswith(("celery_accounting.", "asyncio.")):
        if frame.f_globals["__name__"] == "asyncio.events":
            return True
        if frame.f_code.co_name.startswith("sock_"):  # a coroutine that is a task of its own
            return False
        frame = frame.f_back
    return False


def _find_awaiting_frame(outermost: dict[str, Any]) -> FrameType | None:
    """Return the caller of SQLAlchemy's asyncio layer, which runs each call in a greenlet."""
    if "greenlet" in sys.modules and str(outermost.get("__name__")).startswith("sqlalchemy."):
        greenlet = sys.modules["greenlet"].getcurrent().parent
        frame: FrameType | None = greenlet and greenlet.gr_frame
        if frame and frame.f_code.co_name == "greenlet_spawn":
            return frame
    return None


def _classify(names: dict[str, Any]) -> _Module:
    name, file = str(names.get("__name__")), names.get("__file__")
    prefix = name
    while prefix and prefix not in _ROLES:
        prefix = prefix.rpartition(".")[0]
    role = _ROLES.get(prefix, _Role.LIBRARY)
    if not isinstance(file, str):  # generated code, a frozen module or `python -c`
        return _Module(_Role.APPLICATION if name == "__main__" else role, "", "<string>", "")
    parts = file.split(os.sep)
    if name in ("__main__", "__mp_main__"):
        name = getattr(names.get("__spec__"), "name", name)
    label = "/".join(parts[-(name.count(".") + 1 + (parts[-1] == "__init__.py")) :])
    is_installed = "site-packages" in parts or "dist-packages" in parts
    is_launcher = parts[-2:-1] in (["bin"], ["Scripts"]) and not file.endswith(".py")
    if is_installed or _has_distribution(file[: -len(label)], name.partition(".")[0]):
        module = _Module(role, "" if prefix else get_package(name), label, file)
    elif file.startswith(_STANDARD_LIBRARY) or is_launcher or name.partition(".")[0] in _FRAMEWORKS:
        module = _Module(role, "", label, file)
    else:  # a library outside site-packages keeps its role, but the application may have a `platform.py` of its own
        module = _Module(role if "." in prefix else _Role.APPLICATION, "", label, file)
    _modules[file] = module
    return module


def _has_distribution(folder: str, package: str) -> bool:
    """Return whether a package was installed into an ordinary folder, as by `pip install --target`."""
    return any(
        name.startswith((f"{package.lower()}-", f"{package.lower()}_binary-")) for name in _list_installed(folder)
    )


@cache
def _list_installed(folder: str) -> list[str]:
    try:
        return [name.lower() for name in os.listdir(folder or ".") if name.endswith(".dist-info")]
    except OSError:
        return []
