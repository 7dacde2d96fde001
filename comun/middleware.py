"""Request handling shared by all routes: language, response headers, access control and error responses."""

import hmac
import ipaddress
import json
import logging
import re
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import nullcontext
from functools import lru_cache
from typing import Any
from urllib.parse import urlsplit
from weakref import WeakKeyDictionary

import orjson
from flask import Flask, Response, current_app, has_request_context, request
from werkzeug.datastructures import Authorization, WWWAuthenticate
from werkzeug.exceptions import BadRequest, Forbidden, HTTPException, InternalServerError, Unauthorized
from werkzeug.wrappers import Request

from comun.errors import AcceptanceUncertain, SuiteError
from comun.i18n.language import LANGUAGES, N_, _, use_language
from comun.messages import Hop
from comun.messaging.code_watch import CodeWatch

log = logging.getLogger(__name__)
code_watches: WeakKeyDictionary[Flask, CodeWatch] = WeakKeyDictionary()  # `app.extensions` would end the shortcut
Environ = dict[str, Any]
Query = Mapping[str, str]
Guard = Callable[[Environ], HTTPException | None]
Headers = list[tuple[str, str]]
Start = Callable[..., Any]
Wsgi = Callable[[Environ, Start], Iterable[bytes]]
ACCEPTED = Hop.REQUESTED.message()
CHECKS = "/status"  # always answered in Spanish
JOB_CALLS = "/heartbeat/"  # + a target's name
_SHORTEST_TOKEN = 16  # characters
# What a job can report in words. PowerShell's `$?` is True or False.
_JOB_REPORTS = {"start": "start", "fail": "fail", "log": "log", "true": "0", "false": "fail"}
MAX_WAITERS = 16  # requests per process that may wait for a result; each occupies a thread
PAGES = ("/", "/docs")  # these accept a `lang` query parameter
LONGEST_HOST = 255 + len(":65535")  # characters; a longer Host header is invalid and must not be cached
OPEN_PREFIX = "/health/"  # health probes need no token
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
_ONLY_FROM_PANEL = N_("Solo la página del propio monitor inicia o detiene ejecuciones.")
_ADD_OWN_SITE = N_("Si la página es suya, como tras un proxy que cambia Host, añada su nombre a MONITOR_HOSTS.")
_KEEP_HOST = N_("Un proxy debe conservar la cabecera Host, y ese nombre debe estar en MONITOR_HOSTS.")
_UNEXPECTED = N_("Error inesperado; consta en el registro del servidor.")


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


def protect(
    app: Flask,
    *,
    refusal: Guard | None = None,
    beat: Callable[[object], object] = bool,
    token: str = "",
    allow_public: bool = False,
) -> None:
    """Install the access guard and the WSGI middleware on an application.

    The guard is the first `before_request` hook, so no other hook can respond before it. Error handlers,
    `after_request` hooks and signals still run for a refused request. Without `refusal`, the guard is that of `token`
    and `allow_public`.
    """
    find_refusal = refusal or make_guard(token=token, allow_public=allow_public)

    def refuse(environ: Environ) -> None:
        if error := find_refusal(environ):
            raise error

    app.before_request_funcs.setdefault(None, []).insert(0, EnvironHook(refuse))
    app.wsgi_app = wrap_wsgi(app.wsgi_app, beat=beat, restrict_html=False)  # type: ignore[method-assign, assignment]


def wrap_wsgi(
    flask: Wsgi, *, refusal: Guard | None = None, beat: Callable[[object], object], restrict_html: bool = True
) -> Wsgi:
    """Return WSGI middleware that selects the language and adds our headers to the responses of our routes.

    The first request starts the process's heartbeat, so that it starts after the server has forked. With `refusal`,
    refused requests never reach `flask`. If `restrict_html` is false, HTML responses get no `HEADERS` here: our pages
    set them themselves, and other pages, such as a login form from a user's hook, must not be restricted.
    """

    def answer(environ: Environ, start_response: Start) -> Iterable[bytes]:
        language = choose_language(environ)

        def start(status: str, headers: Headers, exc_info: Any = None) -> Any:
            completed = add_own_headers(environ["PATH_INFO"], status, headers, language, restrict_html=restrict_html)
            if exc_info:
                return start_response(status, completed, exc_info)
            # As Flask does, omit the optional argument: a user's middleware may not accept it.
            return start_response(status, completed)

        language_context = use_language(language) if language else nullcontext()
        with language_context:  # all text is translated before streaming
            error = refusal(environ) if refusal else None
            if error:
                return build_problem_response(error)(environ, start)
            beat(environ.get("SERVER_PORT"))
            return flask(environ, start)

    return answer


def add_own_headers(
    path: str, status: str, headers: Headers, language: str | None, *, restrict_html: bool = True
) -> Headers:
    """Add the security, cache and language headers to one of our responses.

    A header that a view or a hook has set takes precedence.
    """
    present = {name.lower(): value for name, value in headers}
    content_type = present.get("content-type", "")
    is_ours = path == CHECKS or content_type == PROBLEM or OWN_PATHS.fullmatch(path)
    if not is_ours:
        return headers
    is_success = status[0] in "23"
    is_cacheable = is_success and path.startswith(CACHED_PREFIXES)
    added = HEADERS if is_cacheable else NO_STORE
    if not restrict_html and content_type.startswith("text/html"):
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
    if unknown := set(query) - set(known):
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
    requested = incoming.args.get("lang") if path in PAGES else None
    if requested in LANGUAGES:
        return requested
    return incoming.accept_languages.best_match(LANGUAGES, LANGUAGES[0])


def make_guard(
    *,
    token: str,
    allow_public: bool,
    hosts: Iterable[str] = (),
    heartbeat_tokens: Mapping[str, str] | None = None,
    sites: Iterable[str] | None = None,
) -> Guard:
    """Return the access guard: a function that returns the HTTP error for a refused request, or None.

    All routes except the health probes require the token. Without a token, only local clients are served, unless
    `allow_public` is set. The client address is checked on every request because the application cannot know which
    address `flask run --host` listens on. `hosts` are the accepted host names besides localhost.

    `heartbeat_tokens` maps the names of jobs to their own tokens, which may be empty. Such a token
    replaces the monitor's on that target's route, and opens no other.

    `sites` are the hosts, besides a request's own, whose pages may ask for checks and call for a job. They
    default to `hosts`.
    """
    given_names = {host.lower() for host in hosts}
    names = {"localhost", *given_names}
    own_sites = given_names if sites is None else {site.lower() for site in sites}

    @lru_cache(1024)
    def is_ours(host: str) -> bool:
        return is_own_host(host, names)

    def refusal(environ: Environ) -> HTTPException | None:
        if environ["PATH_INFO"].startswith(OPEN_PREFIX):
            return None
        host = environ.get("HTTP_HOST", "")
        if len(host) > LONGEST_HOST or not is_ours(host):
            return Forbidden(_("El monitor no atiende con ese nombre; los suyos se añaden en MONITOR_HOSTS."))
        route = environ["PATH_INFO"].lstrip("/")
        cross_site_refusal = _get_cross_site_refusal(route, environ.get("REQUEST_METHOD", ""))
        if cross_site_refusal and is_unsolicited(environ):
            return Forbidden(_(cross_site_refusal))
        if route.startswith("heartbeat/") and heartbeat_tokens is not None:
            # WSGI gives the path's UTF-8 bytes as Latin-1 text.
            path = route.partition("/")[2].encode("latin-1", "replace").decode(errors="replace")
            path_token, name, _report = split_job_path(path, heartbeat_tokens)
            if target_token := heartbeat_tokens.get(name):
                return _check_target_token(target_token, environ, path_token)
        if cross_site_refusal and _names_foreign_page(environ, own_sites):
            remedy = _KEEP_HOST if cross_site_refusal == _ONLY_FROM_PANEL else _ADD_OWN_SITE
            return Forbidden(f"{_(cross_site_refusal)} {_(remedy)}")
        return check_access(environ)

    def check_access(environ: Environ) -> HTTPException | None:
        if token:
            if not carries_token(token, environ.get("HTTP_AUTHORIZATION")):
                return Unauthorized(_("Hace falta el token del monitor."), www_authenticate=list(list_challenges()))
        elif not allow_public and not is_local(environ.get("REMOTE_ADDR")):
            return Forbidden(_("Sin MONITOR_TOKEN el monitor solo atiende a esta máquina."))
        return None

    return refusal


def _get_cross_site_refusal(route: str, method: str) -> str:
    """Return the untranslated message that refuses another site's request; "" for a route that any site may link to."""
    if route == "status" or route.startswith("heartbeat/"):
        return N_("Una página de otro sitio o una precarga del navegador no hace consultas.")
    if route == "api/comparison":  # a comparison costs two seconds of CPU
        return N_("Una página de otro sitio o una precarga del navegador no compara ejecuciones.")
    if method == "POST" and route.startswith("api/runs"):
        return _ONLY_FROM_PANEL
    return ""


def split_job_path(path: str, names: Container[str]) -> tuple[str, str, str]:
    """Split the path of a job's call, `[TOKEN/]NAME[/REPORT]`, into token, name and report. A missing part is "".

    `names` lists the jobs. The guard and the view must pass the same names, to agree on the target.
    """
    segments = [segment.strip() for segment in path.split("/") if segment.strip()]
    if not segments:
        return "", "", ""
    token = segments.pop(0) if _starts_with_token(segments, names) else ""
    name, *report = segments
    return token, name, "/".join(report)


def _starts_with_token(segments: list[str], names: Container[str]) -> bool:
    """Return whether a job's path is `TOKEN/NAME…` rather than `NAME/REPORT`."""
    if len(segments) < 2:
        return False
    first, second = segments[:2]
    if len(first) < _SHORTEST_TOKEN or first in names:
        return False
    return second in names or not parse_report(second)


def parse_report(text: str) -> str | None:
    """Return `start`, `fail`, `log` or an exit status for the last part of a job's path; None if it is none."""
    if re.fullmatch(r"[-+]?[0-9]{1,10}", text):  # a signal gives a negative status, and Windows has 32 bits
        return str(int(text))
    return _JOB_REPORTS.get(text.lower())


def split_query_token(text: str, token: str) -> tuple[str, str]:
    """Split the `TOKEN/REPORT` that results from appending `/$?` to a URL with `?token=`. The report may be empty.

    `token` is the target's, which may itself end like a report.
    """
    given, slash, report = text.rpartition("/")
    if slash and parse_report(report) and not carries_token(token, f"Bearer {text}"):
        return given, report
    return text, ""


def _check_target_token(token: str, environ: Environ, in_path: str) -> HTTPException | None:
    """Return the error for a heartbeat call that has the target's token in no header, query or path."""
    in_url = in_path or split_query_token(Request(environ).args.get("token", ""), token)[0]
    if carries_token(token, environ.get("HTTP_AUTHORIZATION")) or carries_token(token, f"Bearer {in_url}"):
        return None
    return Unauthorized(_("Hace falta el token de ese destino."), www_authenticate=list(list_challenges()))


def carries_token(token: str, authorization: str | None) -> bool:
    """Return whether an Authorization header carries the token.

    The token may be a Bearer token or the password of Basic authentication, which browsers can prompt for.
    """
    secret = _read_secret(authorization or "")
    return hmac.compare_digest(secret.encode(errors="replace"), token.encode())


def _read_secret(authorization: str) -> str:
    """Return the Bearer token or the Basic password of an Authorization header; empty if it has neither."""
    scheme, _space, value = authorization.partition(" ")
    if scheme.lower() == "bearer":
        return value.strip()  # Werkzeug would parse a token that contains "=" as parameters
    if not authorization.isascii():
        return ""
    credentials = Authorization.from_header(authorization)
    if credentials is None or credentials.type != "basic":
        return ""
    return credentials.password or ""


def is_own_host(host: str, names: Container[str]) -> bool:
    """Return whether a Host header is one of `names` or an IP address.

    This prevents DNS rebinding, which needs a host name that the attacker controls. A missing header is accepted,
    because browsers always send one.
    """
    name = host.lower()
    if name.startswith("["):  # IPv6, as in [::1]:5000
        name, _bracket, _port = name[1:].partition("]")
    else:
        name, _colon, _port = name.partition(":")
    if not host or name in names:
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def is_unsolicited(environ: Environ) -> bool:
    """Return whether the request is a browser's cross-site request, prefetch or WebSocket handshake.

    See https://www.w3.org/TR/fetch-metadata/ and https://wicg.github.io/nav-speculation/prefetch.html. Every WebSocket
    handshake counts, because Chromium sends no fetch metadata with it and our pages open no WebSocket.
    """
    return (
        environ.get("HTTP_SEC_FETCH_SITE") == "cross-site"
        or "prefetch" in environ.get("HTTP_SEC_PURPOSE", "")
        or environ.get("HTTP_PURPOSE") == "prefetch"
        or environ.get("HTTP_UPGRADE", "").lower() == "websocket"
    )


def _names_foreign_page(environ: Environ, own_sites: Container[str]) -> bool:
    """Return whether a request without fetch metadata has another site in its Origin or Referer.

    Browsers send no fetch metadata over plain HTTP, except to loopback. A request with a Bearer token never counts,
    since a page cannot add one to a cross-site request. A Basic password is no excuse: the browser adds it by itself.
    """
    origin = environ.get("HTTP_ORIGIN")
    referer = environ.get("HTTP_REFERER")
    if not (origin or referer) or environ.get("HTTP_SEC_FETCH_SITE"):
        return False
    if environ.get("HTTP_AUTHORIZATION", "").lower().startswith("bearer "):
        return False
    return any(_is_foreign_page(page, environ.get("HTTP_HOST", ""), own_sites) for page in (origin, referer) if page)


def _is_foreign_page(url: str, host: str, own_sites: Container[str] = ()) -> bool:
    """Return whether a URL's host is neither that of the Host header nor one of `own_sites`. Ports do not count."""
    try:
        page_host = urlsplit(url).hostname
        own_host = urlsplit(f"//{host}").hostname
    except ValueError:  # a malformed URL, such as "http://["
        return True
    if page_host is None:  # the origin of a sandboxed page is "null"
        return True
    return page_host != own_host and page_host not in own_sites


def check_may_start_runs(environ: Environ, *, has_token: bool) -> HTTPException | None:
    """Return the HTTP error for a request that may not start or stop runs, or None if it may.

    Browser requests from another origin are refused, including those from another port of this machine. `has_token`
    means that the request was authenticated with the monitor's token. Without a token the client must be local, even if
    the monitor allows public access.
    """
    if environ.get("HTTP_SEC_FETCH_SITE", "same-origin") != "same-origin":
        return Forbidden(_(_ONLY_FROM_PANEL))
    origin = environ.get("HTTP_ORIGIN")
    if origin is not None and _is_foreign_page(origin, environ.get("HTTP_HOST", "")):
        return Forbidden(f"{_(_ONLY_FROM_PANEL)} {_(_KEEP_HOST)}")
    if not has_token and not is_local(environ.get("REMOTE_ADDR")):
        return Forbidden(_("Sin MONITOR_TOKEN solo se inician ejecuciones desde esta misma máquina."))
    return None


def list_challenges() -> Iterable[WWWAuthenticate]:
    yield WWWAuthenticate("bearer", {"realm": "monitor"})
    yield WWWAuthenticate("basic", {"realm": "monitor", "charset": "UTF-8"})


@lru_cache(1024)  # the guard calls this for every request
def is_local(address: str | None) -> bool:
    """Return whether a client address is loopback. An empty address means a Unix socket, which is local too."""
    if not address:
        return True
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return False
    if isinstance(parsed, ipaddress.IPv6Address) and parsed.ipv4_mapped:  # such as ::ffff:127.0.0.1
        return parsed.ipv4_mapped.is_loopback
    return parsed.is_loopback
