"""Tell from a frame's module whose code it runs, and what that says about a call."""

from __future__ import annotations

import os
import sys
from collections.abc import Container
from enum import Enum, auto
from functools import cache
from types import FrameType
from typing import Any, NamedTuple


class Role(Enum):
    """What a module's frame on the stack says about the call."""

    APPLICATION = auto()  # the user's code, whose lines are recorded
    LIBRARY = auto()  # an ordinary library, whose frames are skipped
    LOGGING = auto()  # nothing that it calls has effects, not even the application's own handler
    PRIVATE = auto()  # its own work is no effect, but application code that it calls has effects
    IMPORT = auto()  # code that runs during an import belongs to no request
    WORKER = auto()  # Celery's worker: its own work is no effect, and code that it calls belongs to no request
    WATCHED = auto()  # a watcher records its effects, so its sockets and its driver are not reported
    COMMIT_HOOKS = auto()  # a watched module that also runs the callbacks of Django's `on_commit`
    CACHE = auto()  # a backend of Django's or Flask's cache
    SERVER = auto()  # a web request begins here
    TRACER = auto()  # a task begins here
    CELERY_APP = auto()  # what it does inside `send_task` is Celery's own work
    BACKGROUND = auto()  # it runs the background tasks of a Starlette response
    CANVAS = auto()  # it publishes the tasks of a chain, a group or a chord
    LOOP = auto()  # the event loop


# Each name covers its submodules. Telemetry is listed by its exporters: its other modules wrap the application's calls.
_MODULES = {
    Role.LOGGING: """
        logging loguru._handler loguru._file_sink logbook.handlers structlog._output
        celery_accounting.effects.loaded_files celery_accounting.effects.faults.clock""",
    Role.PRIVATE: """
        celery_accounting celery.backends celery.result celery.events celery.beat celery.platforms celery.app.amqp
        celery.app.control django_celery_results.backends django_celery_beat.schedulers redbeat
        sentry_sdk.transport sentry_sdk.worker sentry_sdk.client opentelemetry.exporter opentelemetry.sdk
        ddtrace.internal.writer ddtrace.internal.telemetry ddtrace.internal.remoteconfig ddtrace.internal.periodic
        ddtrace.vendor.dogstatsd ddtrace.profiling datadog.dogstatsd.base newrelic.core newrelic.common.agent_http
        statsd.client.base statsd.client.udp statsd.client.stream elasticapm.transport prometheus_client.exposition
        prometheus_client.mmap_dict prometheus_client.multiprocess
        limits.storage limits.aio.storage django_ratelimit.core
        dns.resolver dns.asyncresolver eventlet.support.greendns gevent.resolver
        tempfile py_compile ctypes.util platform uuid warnings jinja2.bccache coverage
        gunicorn.arbiter gunicorn.pidfile gunicorn.instrument gunicorn.systemd gunicorn.ctl uvicorn.supervisors
        hypercorn.run granian.server django.utils.autoreload werkzeug._reloader""",
    Role.IMPORT: "importlib._bootstrap importlib._bootstrap_external _frozen_importlib _frozen_importlib_external",
    Role.WORKER: "celery.worker celery.concurrency celery.apps celery.utils.timer2 kombu.asynchronous",
    Role.WATCHED: """
        smtplib http.client httpx._transports.default redis.client redis.asyncio.client valkey.client
        valkey.asyncio.client django.db.backends django.contrib.postgres sqlalchemy""",
    Role.COMMIT_HOOKS: "django.db.backends.base.base",
    Role.CACHE: "django.core.cache.backends django_redis.cache cachelib flask_caching.backends",
    Role.SERVER: "gunicorn.workers socketserver uvicorn.server granian.wsgi granian.asgi waitress.task",
    Role.TRACER: "celery.app.trace",
    Role.CELERY_APP: "celery.app.base",
    Role.BACKGROUND: "starlette.background",
    Role.CANVAS: "celery.canvas",
    Role.LOOP: "asyncio",
    Role.LIBRARY: "celery_accounting.effects",
}
_ROLES = {name: role for role, names in _MODULES.items() for name in names.split()}
_ENTRY_ROLES = (Role.SERVER, Role.IMPORT, Role.WORKER)
_FRAMEWORKS = frozenset(("celery", "celery_accounting", "django", "flask", "fastapi", "starlette", "sentry_sdk"))
_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep


class Author(Enum):
    """Whose code a module is. An effect is named by a line of the first of these that led to it."""

    APPLICATION = auto()
    PACKAGE = auto()  # an installed package, such as a reusable Django application
    FRAMEWORK = auto()  # the parts of a web framework that decide to write, such as Django's admin
    PLUMBING = auto()  # it only carries out a call: the standard library, an ORM, a driver, a client or a tracer


# Each name covers its submodules. A module that has a role is plumbing too.
_INSTALLED_MODULES = {
    Author.FRAMEWORK: """
        django.contrib django.views django.middleware django.core.handlers django.core.management rest_framework
        flask fastapi starlette""",
    Author.PLUMBING: """
        django werkzeug jinja2 blinker click asgiref anyio starlette.concurrency fastapi.concurrency
        celery kombu amqp billiard vine gevent eventlet greenlet uvloop twisted
        gunicorn uvicorn hypercorn daphne granian waitress
        psycopg psycopg2 psycopg_pool pymysql MySQLdb mysql asyncpg aiomysql asyncmy aiosqlite pg8000 oracledb
        flask_sqlalchemy sqlalchemy_utils sqlmodel peewee pymongo motor redis valkey django_redis pymemcache pika
        requests urllib3 httpx httpcore httplib2 aiohttp aiosmtplib flask_mail boto3 botocore s3transfer storages
        stripe twilio sendgrid python_http_client slack_sdk elasticsearch elastic_transport grpc google azure
        sentry_sdk opentelemetry ddtrace newrelic elasticapm django_prometheus debug_toolbar silk.sql cachalot cacheops
        wrapt decorator pluggy tenacity backoff""",
}
_AUTHORS = {name: author for author, names in _INSTALLED_MODULES.items() for name in names.split()}


class Module(NamedTuple):
    role: Role
    package: str  # its top package if it is installed, since the application may be installed too
    label: str  # its path from the parent of that package
    file: str
    author: Author = Author.PLUMBING  # unless `is_application` holds


KNOWN_MODULES: dict[object, Module] = {}
_packages: set[str] = set()  # the installed packages that are the application's code
FILES_BY_LABEL: dict[str, str] = {}


def add_package(module_name: object) -> None:
    """Count a module's top package as the application's, although it is installed like a library."""
    if package := get_package(module_name):
        _packages.add(package)


def get_package(module_name: object) -> str:
    """Return a module's top package; empty if it cannot be an application."""
    package = str(module_name or "").partition(".")[0]
    return "" if package in _FRAMEWORKS else package


def get_module_name(frame: FrameType) -> str:
    """Return the name of the module whose code a frame runs, or ""."""
    return str(frame.f_globals.get("__name__", ""))


def is_application(module: Module, task_package: str) -> bool:
    """Return whether a module is the application's code. The package that defines the running task is."""
    if module.package:
        return module.package in _packages or module.package == task_package
    return module.role is Role.APPLICATION


def is_entry_point(frame: FrameType, role: Role) -> bool:
    """Return whether a task, a web request, an import or the worker's own work begins at a frame."""
    if role is Role.TRACER:
        return frame.f_code.co_name == "trace_task" and not _is_eager(frame)
    if role is Role.PRIVATE:  # a lock that a library takes in `apply_async` is not the agent's own work
        return frame.f_code.co_name == "_publish_tick"
    return role in _ENTRY_ROLES


def _is_eager(tracer: FrameType) -> bool:
    """Return whether Celery is running a task inside its caller, through `Task.apply`."""
    return tracer.f_back is not None and tracer.f_back.f_code.co_name == "apply"


def find_outer_frame(frame: FrameType) -> FrameType | None:
    """Return the frame that led to this one."""
    return frame.f_back or _find_awaiting_frame(frame)


def _find_awaiting_frame(outermost: FrameType) -> FrameType | None:
    """Return the caller of SQLAlchemy's asyncio layer, which runs each call in a greenlet."""
    if "greenlet" not in sys.modules or not get_module_name(outermost).startswith("sqlalchemy."):
        return None
    parent = sys.modules["greenlet"].getcurrent().parent
    frame: FrameType | None = parent.gr_frame if parent else None
    if frame and frame.f_code.co_name == "greenlet_spawn":
        return frame
    return None


def classify_module(namespace: dict[str, Any]) -> Module:
    """Decide from a module's globals whether it is the application or a library, and cache the answer."""
    name = str(namespace.get("__name__"))
    file = namespace.get("__file__")
    listed_name = _find_listed_name(name, _ROLES)
    role = _ROLES.get(listed_name, Role.LIBRARY)
    if not isinstance(file, str):  # generated code, a frozen module or `python -c`
        if name == "__main__":
            role = Role.APPLICATION
        return Module(role, package="", label="<string>", file="")

    if name in ("__main__", "__mp_main__"):
        name = getattr(namespace.get("__spec__"), "name", name)
    label = _make_label(name, file)
    top_package = name.partition(".")[0]
    package = ""
    author = Author.PLUMBING
    if _is_installed(file, label, top_package):
        if not listed_name:
            package = get_package(name)
            author = _AUTHORS.get(_find_listed_name(name, _AUTHORS), Author.PACKAGE)
    elif not _is_library(file, top_package, listed_name):
        role = Role.APPLICATION
    KNOWN_MODULES[file] = Module(role, package, label, file, author)
    FILES_BY_LABEL[label] = file
    return KNOWN_MODULES[file]


def _find_listed_name(module_name: str, names: Container[str]) -> str:
    """Return the module, or its nearest parent, that is among `names`; empty if none is."""
    while module_name and module_name not in names:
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
