"""What surrounds the routes: the language, the response headers, the access guard and the error responses."""

import hmac
import ipaddress
import json
import logging
import re
from collections.abc import Callable, Container, Iterable
from contextlib import nullcontext
from functools import lru_cache
from typing import Any
from urllib.parse import urlsplit

from flask import Flask, Response, request
from werkzeug.datastructures import Authorization, WWWAuthenticate
from werkzeug.exceptions import Forbidden, HTTPException, InternalServerError, Unauthorized
from werkzeug.wrappers import Request

from comun.errors import AcceptanceUncertain, SuiteError
from comun.i18n.language import LANGUAGES, N_, _, speaking
from comun.messages import Hop

log = logging.getLogger(__name__)
Environ = dict[str, Any]
Guard = Callable[[Environ], HTTPException | None]
Start = Callable[..., Any]
Wsgi = Callable[[Environ, Start], Iterable[bytes]]
ACCEPTED = Hop.REQUESTED.message()
CHECKS = "/status"  # whose answers are Spanish, whoever asks
PAGES = ("/", "/docs")  # whose address may say the language
LONGEST_HOST = 255 + len(":65535")  # characters; what is longer is no name, and nothing to remember
OPEN = "/health/"  # probes have no token
CACHED = ("/static/", "/badge/")  # what a cache may keep, while it is not an error
REPORTS = "/runs/"  # what may have a narrower policy of its own
ALIKE = ("/static/", "/metrics", REPORTS)  # what is the same for every reader, while it is not an error
PROBLEM = "application/problem+json"
# The monitor's own routes and static files. Those that a user adds get none of our headers.
OWN_PATHS = re.compile(
    r"/*(|docs|metrics|openapi\.json|status(/[^/]+)?|health/(live|ready)|badge/availability\.(svg|json)"
    r"|api/(state|history|budget|checks|comparison|runs(/[^/]+/stop)?)|runs/[^/]+/report\.html"
    r"|static/((base|docs|panel)\.css|(budget|chart|common|panel|runs|trail)\.js|favicon\.svg|vendor/uPlot\.[^/]+))"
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
NO_STORE = [*HEADERS, ("Cache-Control", "no-store")]  # a cache with a default time would answer GET /status

_DETAILS = {
    404: N_("No existe esa dirección."),
    405: N_("Esa dirección no admite ese método."),
}  # instead of Werkzeug's English
_UNEXPECTED = N_("Error inesperado; consta en el registro del servidor.")


def protect(app: Flask, *, refusal: Guard, beat: Callable[[object], object]) -> None:
    """Install the guard and the middleware on an application.

    The guard is the first `before_request` hook: no other hook can answer in its place, and error handlers,
    `after_request` hooks and signals see a refused request as they see any other.
    """

    def refuse() -> None:
        if refused := refusal(request.environ):
            raise refused

    app.before_request_funcs.setdefault(None, []).insert(0, refuse)
    app.wsgi_app = door(app.wsgi_app, beat=beat, restrict_html=False)  # type: ignore[method-assign, assignment]


def door(
    flask: Wsgi, *, refusal: Guard | None = None, beat: Callable[[object], object], restrict_html: bool = True
) -> Wsgi:
    """Return WSGI middleware that selects the language and adds our headers to the responses of our routes.

    The first request starts this process's heartbeat, not before a server has forked. With `refusal`, refused requests
    never reach `flask`. Without `restrict_html`, HTML gets no `HEADERS` here: our pages set them themselves, and any
    other page, such as the login form of a user's hook, is not ours to restrict.
    """

    def answer(environ: Environ, start_response: Start) -> Iterable[bytes]:
        language = language_of(environ)

        def start(status: str, headers: list[tuple[str, str]], exc_info: Any = None) -> Any:
            completed = with_our_headers(environ["PATH_INFO"], status, headers, language, restrict_html=restrict_html)
            # As Flask does, omit the optional argument: a user's middleware may not accept it.
            return start_response(status, completed, exc_info) if exc_info else start_response(status, completed)

        with speaking(language) if language else nullcontext():  # nothing is worded any more while it is sent
            if refusal and (refused := refusal(environ)):
                return problem(refused)(environ, start)
            beat(environ.get("SERVER_PORT"))
            return flask(environ, start)

    return answer


def with_our_headers(
    path: str, status: str, headers: list[tuple[str, str]], language: str | None, *, restrict_html: bool = True
) -> list[tuple[str, str]]:
    """Complete the headers of one of our responses; a header that a view or a hook has set takes precedence."""
    present = {name.lower(): value for name, value in headers}
    content_type = present.get("content-type", "")
    if content_type != PROBLEM and not OWN_PATHS.fullmatch(path):
        return headers
    fine = status[0] in "23"
    added = HEADERS if fine and path.startswith(CACHED) else NO_STORE
    if not restrict_html and content_type.startswith("text/html"):
        added = [header for header in added if header not in HEADERS]
    if language and not (fine and path.startswith(ALIKE)):
        headers = [("Vary", "Accept-Language"), *headers]
        added = [("Content-Language", language), *added]
    return [*headers, *(header for header in added if header[0].lower() not in present)]


def accepted(check_id: str) -> tuple[bytes, list[tuple[str, str]]]:
    """Return the body and the headers of the answer to `GET /status`."""
    body = f'{{"status":"{ACCEPTED}","id":"{check_id}"}}\n'.encode()
    length, location = str(len(body)), f"/status/{check_id}"
    return body, [("Content-Type", "application/json"), ("Content-Length", length), ("Location", location)]


def handle_error(error: Exception) -> Response:
    """Answer an error as the application's handler of last resort.

    An unexpected exception is raised again, so that Flask logs it, sends `got_request_exception` and looks for a
    handler for 500, which is this one again unless a user has registered another.
    """
    if isinstance(error, HTTPException) or (isinstance(error, SuiteError) and error.retry_after is not None):
        return problem(error)
    raise error


def problem(error: Exception) -> Response:
    """Map any error to problem+json (RFC 9457) with the code it deserves; never a stack trace."""
    retry_after = None
    detail: str | None
    if isinstance(error, InternalServerError) and error.original_exception:  # Flask has logged it
        code, title, detail = 500, error.name, _(_UNEXPECTED)
    elif isinstance(error, HTTPException):
        code, title = error.code or 500, error.name
        detail = error.description if error.description != type(error).description else _(_DETAILS.get(code, title))
    elif isinstance(error, SuiteError) and error.retry_after is not None:
        code, title, detail, retry_after = 503, "Service Unavailable", str(error), error.retry_after
    else:
        log.error("unexpected error", exc_info=error)
        code, title, detail = 500, "Internal Server Error", _(_UNEXPECTED)
    body = {"type": "about:blank", "title": title, "status": code, "detail": detail}
    if isinstance(error, AcceptanceUncertain):
        body["id"] = error.check_id  # ask for it later: the check is there once or not at all
    response = Response(json.dumps(body, ensure_ascii=False), code, mimetype=PROBLEM)
    if isinstance(error, HTTPException):
        response.headers.extend(h for h in error.get_headers() if h[0] not in ("Content-Type", "Content-Length"))
    if retry_after is not None:
        response.headers["Retry-After"] = str(retry_after)
    return response


def language_of(environ: dict[str, Any]) -> str | None:
    """Return the language of an answer, as the address of a page or else the browser asks; None if nobody has a say."""
    path = environ["PATH_INFO"]
    if path == CHECKS or path.startswith(f"{CHECKS}/"):
        return None
    asked = Request(environ)
    chosen = asked.args.get("lang") if path in PAGES else None
    return chosen if chosen in LANGUAGES else asked.accept_languages.best_match(LANGUAGES, LANGUAGES[0])


def guard(*, token: str, allow_public: bool, hosts: Iterable[str] = ()) -> Guard:
    """Return what tells why a request is refused, None if it is not.

    Every request but health needs the token; without one, only this machine is let in unless told otherwise. The
    address is looked at for each request because `flask run --host` does not tell where it listens. `hosts` are the
    names besides localhost under which the monitor is known.
    """
    names = {"localhost", *(host.lower() for host in hosts)}

    @lru_cache(1024)
    def is_ours(host: str) -> bool:
        return names_us(host, names)

    def refusal(environ: Environ) -> HTTPException | None:
        if environ["PATH_INFO"].startswith(OPEN):
            return None
        host = environ.get("HTTP_HOST", "")
        if len(host) > LONGEST_HOST or not is_ours(host):
            return Forbidden(_("El monitor no atiende con ese nombre; los suyos se añaden en MONITOR_HOSTS."))
        if environ["PATH_INFO"].lstrip("/") == "status" and is_unasked(environ):
            return Forbidden(_("Una página de otro sitio o una precarga del navegador no hace consultas."))
        if token:
            if not knows(token, environ.get("HTTP_AUTHORIZATION")):
                return Unauthorized(_("Hace falta el token del monitor."), www_authenticate=list(challenges()))
        elif not allow_public and not is_local(environ.get("REMOTE_ADDR")):
            return Forbidden(_("Sin MONITOR_TOKEN el monitor solo atiende a esta máquina."))
        return None

    return refusal


def knows(token: str, authorization: str | None) -> bool:
    """Tell whether a request has the token: as Bearer, or as the password of Basic, which browsers can ask for."""
    kind, _space, secret = (authorization or "").partition(" ")
    if kind.lower() == "bearer":
        secret = secret.strip()  # not Werkzeug's `token`: it takes one that holds a "=" for parameters
    else:
        given = Authorization.from_header(authorization) if (authorization or "").isascii() else None
        secret = (given.password or "") if given is not None and given.type == "basic" else ""
    return hmac.compare_digest(secret.encode(errors="replace"), token.encode())


def names_us(host: str, names: Container[str]) -> bool:
    """Tell whether a Host header is one of our names or an address: DNS rebinding needs a name of its own.

    A request without the header comes from no browser.
    """
    name = host.lower()
    name = name[1:].partition("]")[0] if name.startswith("[") else name.partition(":")[0]
    if not host or name in names:
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def is_unasked(environ: Environ) -> bool:
    """Tell whether a browser sends this for another site's page, or before its user has asked for it.

    See https://www.w3.org/TR/fetch-metadata/ and https://wicg.github.io/nav-speculation/prefetch.html. Chromium
    does not say for whose page it opens a WebSocket; ours open none.
    """
    return (
        environ.get("HTTP_SEC_FETCH_SITE") == "cross-site"
        or "prefetch" in environ.get("HTTP_SEC_PURPOSE", "")
        or environ.get("HTTP_PURPOSE") == "prefetch"
        or environ.get("HTTP_UPGRADE", "").lower() == "websocket"
    )


def why_not_act(environ: Environ, *, has_token: bool) -> HTTPException | None:
    """Return why a request may change nothing, None if it may; `has_token`: it has shown the monitor's token.

    A browser says whose page sends it; that of another site, or of another port of this machine, is nobody's wish.
    Without a token it has to come from this machine, whoever else may ask.
    """
    origin, host = environ.get("HTTP_ORIGIN"), environ.get("HTTP_HOST", "")
    try:
        is_foreign = origin is not None and urlsplit(origin).hostname != urlsplit(f"//{host}").hostname
    except ValueError:  # an address that is none, as "http://["
        is_foreign = True
    if is_foreign or environ.get("HTTP_SEC_FETCH_SITE", "same-origin") != "same-origin":
        return Forbidden(_("Solo la página del propio monitor inicia o detiene ejecuciones."))
    if not has_token and not is_local(environ.get("REMOTE_ADDR")):
        return Forbidden(_("Sin MONITOR_TOKEN solo se inician ejecuciones desde esta misma máquina."))
    return None


def challenges() -> Iterable[WWWAuthenticate]:
    yield WWWAuthenticate("bearer", {"realm": "monitor"})
    yield WWWAuthenticate("basic", {"realm": "monitor", "charset": "UTF-8"})


@lru_cache(1024)  # the guard asks for every request
def is_local(address: str | None) -> bool:
    """Tell whether a client is on this machine; one without an address came over a local socket."""
    if not address:
        return True
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return False
    return (getattr(parsed, "ipv4_mapped", None) or parsed).is_loopback  # ::ffff:127.0.0.1 is this machine too
