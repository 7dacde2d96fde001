"""Answer a plain check, a `GET /status` without a query string, on the event loop.

The shortcut runs the application's own middleware, guard and handler, so an edit to them applies with and without it.
It skips only Flask's dispatch, and turns itself off if anything is attached to that, or needs Flask's context.
"""

import asyncio
import inspect
import logging
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from types import FunctionType, MappingProxyType, MethodType
from typing import Any, NoReturn

import flask
from flask import Flask
from flask.ctx import AppContext, RequestContext
from flask.globals import _cv_app, _cv_request
from flask.sessions import SecureCookieSessionInterface
from werkzeug.exceptions import HTTPException

from comun.access import Environ
from comun.i18n.language import _
from comun.middleware import CHECKS, EnvironHook, Query, Start, Wsgi, handle_error, wrap_wsgi
from monitor.check_view import EARLIER_OUTCOME, Accept, CheckView
from monitor.intake import Intake

log = logging.getLogger(__name__)
_NO_QUERY: Query = MappingProxyType({})
_OWN_PACKAGES = frozenset({*sys.stdlib_module_names, "flask", "werkzeug"})  # those that define Flask's methods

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


class _NeedsContext(BaseException):
    """Raised when code uses Flask's context in the shortcut. No `except Exception` of that code may swallow it."""


class _ContextTrap:
    """Stands in for Flask's contexts. Without it, `if has_request_context(): authenticate()` would be skipped."""

    is_sprung = False

    def __getattr__(self, name: str) -> NoReturn:
        self.is_sprung = True
        raise _NeedsContext


class _Dispatch(list[bytes]):
    """The body that the middleware gets in place of Flask's. It keeps the middleware's `start_response`."""

    def __init__(self, _environ: Environ, start_response: Start) -> None:
        self.start_response = start_response


class Shortcut:
    """Calling it with a plain check's WSGI environment tells whether that request may bypass Flask.

    Use it on the event loop. Once it is off, it stays off. `wsgi` serves all other requests, and `accept` is the
    intake's `accept_async`. The access guard is the application's own.
    """

    _view: CheckView
    _guard: EnvironHook

    def __init__(self, wsgi: Wsgi, accept: Accept) -> None:
        self._current_app = wsgi.resolve if type(wsgi) is LateBound else lambda: wsgi
        self._accept = accept
        self._middleware = wrap_wsgi(_Dispatch, beat=bool)
        self._trap: Any = _ContextTrap()
        self._is_off = False
        self._is_compared = False  # in this iteration of the event loop
        self._app: Any = None
        # The containers that the last inspection depended on, and their contents at that time.
        self._watched: list[Any] = []
        self._contents: list[Any] | None = None
        self._is_routed = lru_cache(256)(self._routes_to_view)

    def __call__(self, environ: Environ) -> bool:
        if self._is_off:
            return False
        try:
            difference = None if self._is_compared else self._compare()
            if difference is None:
                return self._is_routed(environ.get("HTTP_HOST"))
        except Exception as exc:  # noqa: BLE001 treat an application that cannot be inspected as modified
            difference = repr(exc)
        self._turn_off(difference)
        return False

    async def respond(self, environ: Environ) -> tuple[bytes, list[tuple[str, str]]] | None:
        """Return the body and headers of a 200 response, or None if Flask must answer, as it does every error.

        The outcome of accepting the check is kept in `environ`, so that Flask does not accept a second one.
        """

        async def accept() -> str:
            try:
                check_id = await self._accept()
            except Exception as exc:
                environ[EARLIER_OUTCOME] = exc
                raise
            environ[EARLIER_OUTCOME] = check_id
            return check_id

        app_token = _cv_app.set(self._trap)
        request_token = _cv_request.set(self._trap)
        try:
            dispatch = self._middleware(environ, _return_headers)
            if type(dispatch) is not _Dispatch:  # the middleware answered, or wrapped the body
                return None
            if self._guard.function(environ) is not None:  # the guard answered
                return None
            match await self._view.handler(_NO_QUERY, accept):
                case body, headers if type(body) is bytes and type(headers) is list and not self._trap.is_sprung:
                    return body, dispatch.start_response("200 OK", headers)
            self._turn_off("request_check")  # only Flask can make a response of anything else
        except Exception, _NeedsContext:  # noqa: BLE001, S110 Flask meets the same error, and handles it
            pass
        finally:
            _cv_app.reset(app_token)
            _cv_request.reset(request_token)
            if self._trap.is_sprung:
                self._turn_off("flask.request")
        return None

    def _turn_off(self, change: str) -> None:
        if not self._is_off:
            self._is_off = True
            log.warning(_("GET /status pasa por Flask, sin el atajo: la aplicación cambió ({change}).", change=change))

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
        self._app = app
        self._watched = list(self._list_containers(app))
        self._contents = [container.copy() for container in self._watched]
        self._is_routed.cache_clear()
        return next(self._find_differences(app), None)

    def _list_containers(self, app: Flask) -> Iterator[Any]:
        """Yield the dicts and lists that change when someone adds a hook, a view, a setting or a patch."""
        yield from (vars(app), app.config, app.extensions, app.view_functions, app.teardown_appcontext_funcs)
        for name in _HOOKS:
            by_blueprint = getattr(app, name)
            yield by_blueprint
            if None in by_blueprint:
                yield by_blueprint[None]
        yield from list(app.error_handler_spec[None].values())
        yield from (signal.receivers for signal in _SIGNALS.values())
        yield vars(Flask)

    def _find_differences(self, app: Flask) -> Iterator[str]:
        """Yield the name of each part that a user has changed. Also keep the guard and the view, for `respond`."""
        yield from (f"flask.{name}" for name, signal in _SIGNALS.items() if signal.receivers)
        yield from _find_patched_methods()
        yield from _find_changed_attributes(app)
        hooks = {name: _list_app_wide(getattr(app, name)) for name in _HOOKS}
        guards = hooks.pop("before_request_funcs")
        handlers = hooks.pop("error_handler_spec")
        yield from (f"app.{name}" for name, callbacks in hooks.items() if callbacks)
        if [type(guard) for guard in guards] != [EnvironHook]:
            yield "app.before_request_funcs"
        if handlers != [{Exception: handle_error}]:
            yield "app.error_handler_spec"
        if _get_wrapped(app.wsgi_app, self._middleware) != MethodType(Flask.wsgi_app, app):
            yield "app.wsgi_app"
        self._guard = guards[0]
        view = app.view_functions[_find_endpoint(app, None)]
        if type(view) is not CheckView:
            yield "app.view_functions"
            return
        self._view = view
        if _is_modified(view.intake) or self._accept != view.intake.accept_async:
            yield "intake"

    def _routes_to_view(self, host: str | None) -> bool:
        """Return whether Flask would dispatch to the view; it refuses some hosts that the guard accepts."""
        try:
            return _find_endpoint(self._app, host) == _find_endpoint(self._app, None)
        except HTTPException:
            return False


def _is_modified(intake: Intake) -> bool:
    """Return whether the intake is of a subclass, or has a method that was replaced on it or on its class."""
    if type(intake) is not Intake:
        return True
    replaced_on_instance = vars(intake).keys() & vars(Intake)
    accept_module = Intake.accept.__globals__["__name__"]
    return bool(replaced_on_instance) or accept_module != Intake.__module__


def _return_headers(_status: str, headers: list[tuple[str, str]]) -> list[tuple[str, str]]:
    return headers


def _find_endpoint(app: Flask, host: str | None) -> str:
    """Return the endpoint of a plain check. Raises HTTPException if Flask would refuse or redirect it."""
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": CHECKS, "SERVER_NAME": "localhost", "SERVER_PORT": "80"}
    environ["wsgi.url_scheme"] = "http"
    if host is not None:
        environ["HTTP_HOST"] = host
    adapter = app.create_url_adapter(flask.Request(environ))
    assert adapter is not None  # noqa: S101 there is one for every request
    endpoint, _arguments = adapter.match()
    return str(endpoint)


def _list_app_wide(by_blueprint: Mapping[str | None, Any]) -> list[Any]:
    """Return the application-wide callbacks. For error handlers, return one mapping per status code."""
    callbacks = by_blueprint.get(None, [])
    if isinstance(callbacks, dict):
        callbacks = callbacks.values()
    return [callback for callback in callbacks if callback]


def _get_wrapped(wsgi: object, middleware: Any) -> object:
    """Return the application inside `wsgi` if that is another instance of our middleware."""
    if type(wsgi) is not FunctionType or wsgi.__code__ is not middleware.__code__:
        return None
    return inspect.getclosurevars(wsgi).nonlocals["flask"]


def _find_changed_attributes(app: Flask) -> Iterator[str]:
    """Yield the attributes and settings that differ from those of a new Flask application."""
    new = Flask(__name__)
    missing = object()
    for name, value in vars(app).copy().items():
        if name in _EXEMPT_ATTRIBUTES or name in _HOOKS:
            continue
        if value != vars(new).get(name, missing):
            yield f"app.{name}"
    # Not `new.config`: FLASK_DEBUG changes that too.
    for name, value in {**Flask.default_config, "DEBUG": False}.items():
        if name not in _EXEMPT_CONFIG and app.config[name] != value:
            yield f"app.config[{name!r}]"


def _find_patched_methods() -> Iterator[str]:
    """Yield the members of Flask's classes that were defined elsewhere."""
    for cls in _CLASSES:
        for name, member in vars(cls).items():
            if type(member) is FunctionType:
                module = member.__globals__.get("__name__", "")  # `functools.wraps` copies `__module__`
            elif isinstance(member, type):
                module = member.__module__
            else:
                module = type(member).__module__
            if module.partition(".")[0] not in _OWN_PACKAGES:
                yield f"{cls.__name__}.{name}"
