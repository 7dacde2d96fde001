"""Decide whether `GET /status` may bypass Flask, which is safe only while the application is unmodified.

A "plain check" is a `GET /status` without a query string. The application is compared with an allowlist of harmless
changes, so any unknown change turns the shortcut off.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from types import FunctionType, MethodType
from typing import Any, cast

import flask
from flask import Flask
from flask.ctx import AppContext, RequestContext
from flask.sessions import SecureCookieSessionInterface
from werkzeug.exceptions import HTTPException

from comun.i18n.language import _
from monitor.intake import Intake
from monitor.middleware import CHECKS, Environ, Guard, Start, Wsgi
from monitor.serving.fingerprint import fingerprint, is_library

log = logging.getLogger(__name__)
# Fingerprint of the view, middleware, guard, error handler and `Intake.accept`, whose behaviour `asgi.py` reproduces.
# Update it only if the shortcut still responds as they do. `tests/unit/monitor/test_shortcut.py` shows the new value.
VERIFIED_SOURCE = "830aaea5691d457f"

# Attributes of the application that a plain check does not use, or that are examined separately.
_EXEMPT_ATTRIBUTES = frozenset(
    {
        *("import_name", "name", "root_path", "instance_path", "_static_folder", "_static_url_path", "cli", "logger"),
        *("template_folder", "jinja_env", "jinja_loader", "jinja_options", "template_context_processors"),
        *("shell_context_processors", "url_default_functions", "url_build_error_handlers", "aborter", "json"),
        *("blueprints", "_got_first_request", "config", "url_map", "view_functions", "wsgi_app"),
    }
)
# Settings of Flask that a plain check does not use. Settings that Flask does not define need a hook to take effect.
_EXEMPT_CONFIG = frozenset(
    {
        *("MAX_CONTENT_LENGTH", "MAX_FORM_MEMORY_SIZE", "MAX_FORM_PARTS", "SEND_FILE_MAX_AGE_DEFAULT"),
        *("TEMPLATES_AUTO_RELOAD", "EXPLAIN_TEMPLATE_LOADING"),
    }
)
# Attributes that map a blueprint's name, or None for the whole application, to its callbacks.
_HOOKS = (
    *("url_value_preprocessors", "before_request_funcs", "after_request_funcs", "teardown_request_funcs"),
    "error_handler_spec",
)
_EXEMPT_SIGNALS = ("template_rendered", "before_render_template", "message_flashed")
_SIGNALS = {
    name: signal
    for name, signal in vars(flask.signals).items()
    if isinstance(signal, type(flask.request_started)) and name not in _EXEMPT_SIGNALS
}
# Monitoring agents patch methods of these classes.
_CLASSES = [
    cls
    for leaf in (Flask, flask.Request, flask.Response, RequestContext, AppContext, SecureCookieSessionInterface)
    for cls in leaf.__mro__[:-1]
]


class LateBound:
    """A WSGI application that looks up the real one for each request, so that a user can rebind its name."""

    def __init__(self, resolve: Callable[[], Wsgi]) -> None:
        self.resolve = resolve

    def __call__(self, environ: Environ, start_response: Start) -> Iterable[bytes]:
        return self.resolve()(environ, start_response)


class Shortcut:
    """A predicate on a plain check's WSGI environment: may this request bypass Flask?

    Call it on the event loop. Once it detects a modification, the shortcut stays off. `wsgi` serves all other requests;
    `accept` and `refusal` are the functions that the shortcut calls.
    """

    def __init__(self, wsgi: Wsgi, accept: object, refusal: Guard) -> None:
        self._current_app = wsgi.resolve if type(wsgi) is LateBound else lambda: wsgi
        self._accept, self._refusal = accept, refusal
        self._is_off = self._is_compared = False
        self._app: Any = None
        # The containers that the last inspection depended on, and their contents at that time.
        self._watched: list[Any] = []
        self._contents: list[Any] | None = None
        self._is_routed = lru_cache(256)(self._routes_to_view)
        with suppress(Exception):  # read the source now, before the files can be edited
            source_digest(cast(Flask, self._current_app()))

    def __call__(self, environ: Environ) -> bool:
        if self._is_off:
            return False
        try:
            difference = None if self._is_compared else self._compare()
            if difference is None:
                return self._is_routed(environ.get("HTTP_HOST"))
        except Exception as exc:  # noqa: BLE001 treat an application that cannot be inspected as modified
            difference = repr(exc)
        self._is_off = True
        log.warning(_("GET /status pasa por Flask, sin el atajo: la aplicación cambió ({change}).", change=difference))
        return False

    def _compare(self) -> str | None:
        """Inspect the application if it may have changed. The result holds for this event loop iteration.

        All requests of an iteration arrived before it began, so none of them can depend on a change made during it.
        """
        self._is_compared = True
        asyncio.get_running_loop().call_soon(setattr, self, "_is_compared", False)
        app = self._current_app()
        is_changed = app is not self._app or type(app) is not Flask or self._watched != self._contents
        return self._inspect(app) if is_changed else None

    def _inspect(self, app: Any) -> str | None:
        """Return the first difference from the unmodified application, and record the containers to watch."""
        if type(app) is not Flask:
            return f"app: {type(app).__name__}"
        # Copy first: a change that another thread makes during the inspection then causes another one.
        self._app, self._watched = app, list(self._containers(app))
        self._contents = [container.copy() for container in self._watched]
        self._is_routed.cache_clear()
        return next(self._differences(app), None)

    def _containers(self, app: Flask) -> Iterator[Any]:
        yield from (vars(app), app.config, app.extensions, app.view_functions, app.teardown_appcontext_funcs)
        for name in _HOOKS:
            by_blueprint = getattr(app, name)
            yield by_blueprint
            if None in by_blueprint:
                yield by_blueprint[None]
        yield from list(app.error_handler_spec[None].values())
        yield from (signal.receivers for signal in _SIGNALS.values())
        yield vars(Flask)

    def _differences(self, app: Flask) -> Iterator[str]:
        yield from (f"flask.{name}" for name, signal in _SIGNALS.items() if signal.receivers)
        yield from _patched_methods()
        yield from _changed_attributes(app)
        hooks = {name: _app_wide(getattr(app, name)) for name in _HOOKS}
        guards, handlers = hooks.pop("before_request_funcs"), hooks.pop("error_handler_spec")
        yield from (f"app.{name}" for name, callbacks in hooks.items() if callbacks)
        if len(guards) != 1 or _variable(guards[0], "refusal") is not self._refusal:
            yield "app.before_request_funcs"
        if len(handlers) != 1 or list(handlers[0]) != [Exception]:
            yield "app.error_handler_spec"
        if _variable(app.wsgi_app, "flask") != MethodType(Flask.wsgi_app, app):
            yield "app.wsgi_app"
        if source_digest(app) != VERIFIED_SOURCE:
            yield _("código de la vista")
        intake = _variable(app.view_functions[_endpoint(app, None)], "intake")
        if type(intake) is not Intake or vars(intake).keys() & vars(Intake) or self._accept != intake.accept_async:
            yield "intake"

    def _routes_to_view(self, host: str | None) -> bool:
        """Return whether Flask would dispatch to the view; it refuses some hosts that the guard accepts."""
        try:
            return _endpoint(self._app, host) == _endpoint(self._app, None)
        except HTTPException:
            return False


def source_digest(app: Flask) -> str:
    """Return the fingerprint of the monitor's code that a plain check runs under Flask."""
    view = app.view_functions[_endpoint(app, None)]
    handler = app.error_handler_spec[None][None][Exception]
    roots = (view, handler, app.wsgi_app, *app.before_request_funcs[None], Intake.accept, Intake.accept_async)
    return fingerprint(roots)


def _endpoint(app: Flask, host: str | None) -> str:
    """Return the endpoint of a plain check. Raises HTTPException if Flask would refuse or redirect it."""
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": CHECKS, "SERVER_NAME": "localhost", "SERVER_PORT": "80"}
    environ |= {"wsgi.url_scheme": "http"} | ({} if host is None else {"HTTP_HOST": host})
    adapter = app.create_url_adapter(flask.Request(environ))
    assert adapter is not None  # noqa: S101 there is one for every request
    return str(adapter.match()[0])


def _app_wide(by_blueprint: Mapping[str | None, Any]) -> list[Any]:
    """Return the application-wide callbacks. For error handlers, return one mapping per status code."""
    callbacks = by_blueprint.get(None, [])
    return list(filter(None, callbacks.values() if isinstance(callbacks, dict) else callbacks))


def _variable(function: object, name: str) -> object:
    """Return a variable of a function's closure, None if there is none."""
    return inspect.getclosurevars(function).nonlocals.get(name) if type(function) is FunctionType else None


def _changed_attributes(app: Flask) -> Iterator[str]:
    """Yield the attributes and settings that differ from those of a new Flask application."""
    new = Flask(__name__)
    missing = object()
    for name, value in vars(app).copy().items():
        if name not in _EXEMPT_ATTRIBUTES and name not in _HOOKS and value != vars(new).get(name, missing):
            yield f"app.{name}"
    # Not `new.config`: FLASK_DEBUG changes that too.
    for name, value in {**Flask.default_config, "DEBUG": False}.items():
        if name not in _EXEMPT_CONFIG and app.config[name] != value:
            yield f"app.config[{name!r}]"


def _patched_methods() -> Iterator[str]:
    """Yield the members of Flask's classes that were defined elsewhere."""
    for cls in _CLASSES:
        for name, member in vars(cls).items():
            if type(member) is FunctionType:
                module = member.__globals__.get("__name__", "")  # `functools.wraps` copies `__module__`
            else:
                module = member.__module__ if isinstance(member, type) else type(member).__module__
            if not is_library(module):
                yield f"{cls.__name__}.{name}"
