"""Request handling shared by all routes: language, headers and error responses. `access.py` has the guard."""

import json
import logging
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import nullcontext
from typing import Any
from urllib.parse import quote
from weakref import WeakKeyDictionary

import orjson
from flask import Flask, Response, after_this_request, current_app, has_request_context, request
from markupsafe import Markup
from werkzeug.datastructures import LanguageAccept
from werkzeug.exceptions import (
    BadRequest,
    HTTPException,
    InternalServerError,
    Unauthorized,  # noqa: F401 for a check of your own in this file
)
from werkzeug.wrappers import Request

from comun.access import Environ, FrontEndPreflight, Guard, UnconfirmedClick
from comun.errors import AcceptanceUncertain, SuiteError
from comun.i18n.language import LANGUAGES, N_, _, use_language
from comun.messages import Hop
from comun.messaging.code_watch import CodeWatch

log = logging.getLogger(__name__)
code_watches: WeakKeyDictionary[Flask, CodeWatch] = WeakKeyDictionary()  # `app.extensions` would end the shortcut
Query = Mapping[str, str]
Headers = list[tuple[str, str]]
Start = Callable[..., Any]
Wsgi = Callable[[Environ, Start], Iterable[bytes]]
ACCEPTED = Hop.REQUESTED.message()
CHECKS = "/status"  # always answered in Spanish
MAX_WAITERS = 16  # requests per process that may wait for a result; each occupies a thread
TAKES_LANGUAGE = re.compile(r"/(docs|badge/.*|runs/.*)?")  # the paths that accept a `lang` query parameter
_ADDED_TO_LINKS = re.compile(r"utm_\w+|\w*clid|mc_[ce]id|igshid|[_v]")  # by mail and chat programs, or to avoid a cache
CACHED_PREFIXES = ("/static/", "/badge/")  # cacheable, except for error responses
REPORTS = "/runs/"  # reports set their own Content-Security-Policy
UNTRANSLATED_PREFIXES = ("/static/", "/metrics", REPORTS)  # independent of the language, except for error responses
PROBLEM = "application/problem+json"
# The monitor's own routes and static files. Those that a user adds get none of our headers.
OWN_PATHS = re.compile(
    r"/*(|docs|metrics|openapi\.json|status(/[^/]+)?|heartbeat(/+[^/]+){1,3}/*|health/(live|ready)"
    r"|badge/availability\.(svg|json)"
    r"|api/(state|history|budget|checks|incidents|targets(/[^/]+)?|comparison|runs(/[^/]+/stop)?)"
    r"|runs/[^/]+/(faults|([^/]+/[^/]+/)?report)\.html"
    r"|static/((base|docs|flow|panel|runs|targets)\.css|favicon\.svg|vendor/uPlot\.[^/]+"
    r"|(ask|budget|chart|checks|common|comparison|flow|headline|history|incidents|panel|plot|run_labels|runs"
    r"|target|target_labels|targets|trail|windows)\.js))"
)
HEADERS = [
    (
        "Content-Security-Policy",
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'",
    ),
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "DENY"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
]
NO_STORE = [*HEADERS, ("Cache-Control", "no-store")]  # stops a proxy from caching GET /status
_ADDED_NAMES = frozenset({"content-language", *(name.lower() for name, _value in NO_STORE)})

_DETAILS = {
    404: N_("No existe esa dirección."),
    405: N_("Esa dirección no admite ese método."),
}  # these replace Werkzeug's English descriptions
_UNEXPECTED = N_("Error inesperado; consta en el registro del servidor.")
# The link is relative, so it keeps the prefix of a reverse proxy.
_LINK_PAGE = Markup("""<!doctype html>
<html lang="{language}">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>{title}</title>
<main>
<h1>{title}</h1>
<p>{explanation}</p>
<p><a href="status{query}">{action}</a></p>
</main>
</html>
""")


class EnvironHook:
    """A `before_request` hook whose function takes the WSGI environment, so that the shortcut can call it too."""

    def __init__(self, function: Callable[[Environ], Any]) -> None:
        self.function = function

    def __call__(self) -> Any:
        return self.function(request.environ)


def configure_app(app: Flask) -> None:
    """Set how an application writes JSON and matches paths, and have it return errors as problem+json."""
    app.json.ensure_ascii = False  # type: ignore[attr-defined]
    app.json.sort_keys = False  # type: ignore[attr-defined]  # keep hops in path order
    app.url_map.merge_slashes = False  # merging would redirect to a URL built from the client's Host header
    app.register_error_handler(Exception, handle_error)


def protect(app: Flask, *, refusal: Guard, beat: Callable[[object], object] = bool) -> None:
    """Install the access guard and the WSGI middleware on an application.

    The guard is the first `before_request` hook, so no other hook can respond before it. Error handlers,
    `after_request` hooks and signals still run for a refused request.
    """

    def refuse(environ: Environ) -> Response | None:
        if error := refusal(environ):
            if isinstance(error, UnconfirmedClick):
                return _build_link_page(environ)
            if isinstance(error, FrontEndPreflight):
                return _admit_preflight()
            raise error
        return None

    app.before_request_funcs.setdefault(None, []).insert(0, EnvironHook(refuse))
    app.wsgi_app = wrap_wsgi(app.wsgi_app, beat=beat)  # type: ignore[method-assign, assignment]


def _build_link_page(environ: Environ) -> Response:
    """Return a page whose link repeats the request. That one comes from our own origin, so it makes the check."""
    language = _match_language(Request(environ))
    query = quote(environ.get("QUERY_STRING", ""), safe="%&=+", encoding="latin-1")
    with use_language(language):
        page = _LINK_PAGE.format(
            language=language,
            title=_("Consultar el estado del call center"),
            explanation=_("Llegó aquí desde otro sitio, así que todavía no se ha hecho ninguna consulta."),
            query=f"?{query}" if query else "",
            action=_("Hacer la consulta"),
        )
    return Response(page, headers=[*NO_STORE, ("Content-Language", language), ("Vary", "Accept-Language")])


def _admit_preflight() -> Response | None:
    """Let a preflight go on to the hooks that add CORS headers. It has no token, so it gets no body, and runs no view.

    Returns None to let Flask dispatch it.
    """

    @after_this_request
    def drop_body(response: Response) -> Response:
        response.set_data(b"")
        return response

    is_answered_by_flask = getattr(request.url_rule, "provide_automatic_options", False)
    view = current_app.view_functions.get(request.endpoint or "")
    is_answered_by_decorator = "OPTIONS" in getattr(view, "required_methods", ())  # as by flask-cors's `cross_origin`
    if is_answered_by_flask or is_answered_by_decorator:
        return None
    return current_app.make_default_options_response()


def wrap_wsgi(flask: Wsgi, *, beat: Callable[[object], object]) -> Wsgi:
    """Return WSGI middleware that selects the language and adds our headers to the responses of our routes.

    The first request starts the process's heartbeat, so that it starts after the server has forked.
    """

    def answer(environ: Environ, start_response: Start) -> Iterable[bytes]:
        language = choose_language(environ)

        def start(status: str, headers: Headers, exc_info: Any = None) -> Any:
            completed = add_own_headers(environ["PATH_INFO"], status, headers, language)
            if exc_info:
                return start_response(status, completed, exc_info)
            # As Flask does, omit the optional argument: a user's middleware may not accept it.
            return start_response(status, completed)

        language_context = use_language(language) if language else nullcontext()
        with language_context:  # all text is translated before streaming
            beat(environ.get("SERVER_PORT"))
            return flask(environ, start)

    return answer


def add_own_headers(path: str, status: str, headers: Headers, language: str | None) -> Headers:
    """Add the security, cache and language headers to one of our responses.

    A header that a view or a hook has set takes precedence. HTML responses get no `HEADERS` here: our pages set them
    themselves, and other pages, such as a login form from a user's hook, must not be restricted.
    """
    present = {name.lower(): value for name, value in headers}
    content_type = present.get("content-type", "")
    is_ours = path == CHECKS or content_type == PROBLEM or OWN_PATHS.fullmatch(path)
    if not is_ours:
        return headers
    is_success = status[0] in "23"
    is_cacheable = is_success and path.startswith(CACHED_PREFIXES)
    added = HEADERS if is_cacheable else NO_STORE
    if content_type.startswith("text/html"):
        added = [header for header in added if header not in HEADERS]
    if language and not (is_success and path.startswith(UNTRANSLATED_PREFIXES)):
        headers = [("Vary", "Accept-Language"), *headers]
        added = [("Content-Language", language), *added]
    if not _ADDED_NAMES.isdisjoint(present):
        added = [(name, value) for name, value in added if name.lower() not in present]
    return [*headers, *added]


def read_query() -> Query:
    """Return the request's query parameters. Raises BadRequest if one is repeated."""
    if repeated := [name for name in request.args if len(request.args.getlist(name)) > 1]:
        raise BadRequest(_("Parámetro repetido: {names}.", names=", ".join(repeated)))
    return request.args.to_dict()


def allow_parameters(*known: str) -> None:
    """Raise BadRequest if the request has a query parameter that is repeated or not in `known`."""
    refuse_unknown_parameters(read_query(), *known)


def refuse_unknown_parameters(query: Query, *known: str) -> None:
    """Raise BadRequest if the query has a parameter that is not in `known`."""
    if unknown := {name for name in query if name not in known and not _ADDED_TO_LINKS.fullmatch(name)}:
        raise BadRequest(_("Parámetro desconocido: {names}.", names=", ".join(sorted(unknown))))


def build_accepted_response(check_id: str, target: str = "") -> tuple[bytes, Headers]:
    """Return the body and headers for an accepted check, with the name of its target if the request gave one."""
    fields = {"status": ACCEPTED, "id": check_id}
    if target:
        fields["target"] = target
    return build_json_response(fields, location=f"/status/{check_id}")


def build_json_response(fields: Mapping[str, object], *, location: str) -> tuple[bytes, Headers]:
    """Return a body and its headers. Unlike `jsonify`, this needs no Flask context, so the shortcut can send it."""
    body = orjson.dumps(fields, option=orjson.OPT_APPEND_NEWLINE)
    return body, [("Content-Type", "application/json"), ("Content-Length", str(len(body))), ("Location", location)]


def handle_error(error: Exception) -> Response:
    """Handle any exception that has no more specific Flask error handler.

    An unexpected exception is re-raised, so that Flask logs it, sends `got_request_exception` and calls the handler for
    500. That is this function again, unless the user has registered another.
    """
    is_transient = isinstance(error, SuiteError) and error.retry_after is not None
    is_expected = is_transient or isinstance(error, HTTPException)
    unexpected = getattr(error, "original_exception", None) if is_expected else error
    if unexpected and has_request_context():
        _report_error(unexpected)
    if is_expected:
        return build_problem_response(error)
    raise error


def _report_error(error: BaseException) -> None:
    view = current_app.view_functions.get(request.endpoint or "")
    for app, code_watch in code_watches.items():
        if app == current_app:  # a proxy, which cannot be a weak key
            code_watch.report(error, function=getattr(view, "handler", view))


def build_problem_response(error: Exception) -> Response:
    """Convert an exception to a problem+json response (RFC 9457), which never includes a stack trace."""
    retry_after = None
    detail: str | None
    if isinstance(error, InternalServerError) and error.original_exception:  # Flask has logged it
        code = 500
        title = error.name
        detail = _(_UNEXPECTED)
    elif isinstance(error, HTTPException):
        code = error.code or 500
        title = error.name
        detail = error.description
        if detail == type(error).description:  # Werkzeug's default, which is in English
            detail = _(_DETAILS.get(code, title))
    elif isinstance(error, SuiteError) and error.retry_after is not None:
        code = 503
        title = "Service Unavailable"
        detail = str(error)
        retry_after = error.retry_after
    else:
        log.error("unexpected error", exc_info=error)
        code = 500
        title = "Internal Server Error"
        detail = _(_UNEXPECTED)
    body = {"type": "about:blank", "title": title, "status": code, "detail": detail}
    if isinstance(error, AcceptanceUncertain):
        body["id"] = error.check_id  # the check may have been stored, so the client can poll for it
    response = Response(json.dumps(body, ensure_ascii=False), code, mimetype=PROBLEM)
    if isinstance(error, HTTPException):
        for name, value in error.get_headers():
            if name not in ("Content-Type", "Content-Length"):
                response.headers.add(name, value)
    if retry_after is not None:
        response.headers["Retry-After"] = str(retry_after)
    return response


def choose_language(environ: dict[str, Any]) -> str | None:
    """Return the response language, from a page's `lang` parameter or else from Accept-Language.

    Returns None for the `/status` routes, which are always in Spanish.
    """
    path = environ["PATH_INFO"]
    if path == CHECKS or path.startswith(f"{CHECKS}/"):
        return None
    incoming = Request(environ)
    requested = read_requested_language(incoming) if TAKES_LANGUAGE.fullmatch(path) else None
    return requested or _match_language(incoming)


def read_requested_language(incoming: Request) -> str | None:
    """Return the language that `lang` names, as in `en`, `EN` or `en-GB`; None if it names none of ours."""
    language = re.split("[-_]", incoming.args.get("lang", "").strip().lower())[0]
    return language if language in LANGUAGES else None


def _match_language(incoming: Request) -> str:
    """Return our best language for Accept-Language. Regions do not count, or `en-US, es;q=0.5` would get Spanish."""
    accepted = LanguageAccept((tag.partition("-")[0], quality) for tag, quality in incoming.accept_languages)
    return accepted.best_match(LANGUAGES, LANGUAGES[0])
