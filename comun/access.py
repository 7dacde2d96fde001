"""The access guard: decide whether a request may reach the monitor, by its host, its page of origin and its token.

`middleware.protect` installs it before every other hook. docs/security.md has the rules.
"""

import hmac
import ipaddress
import re
from collections.abc import Callable, Container, Iterable, Mapping
from functools import lru_cache
from typing import Any
from urllib.parse import urlsplit

from werkzeug.datastructures import Authorization, WWWAuthenticate
from werkzeug.exceptions import Forbidden, HTTPException, Unauthorized
from werkzeug.wrappers import Request

from comun.i18n.language import N_, _

Environ = dict[str, Any]
Guard = Callable[[Environ], HTTPException | None]
JOB_CALLS = "/heartbeat/"  # + a target's name
_SHORTEST_TOKEN = 16  # characters
# What a job can report in words. PowerShell's `$?` is True or False.
_JOB_REPORTS = {"start": "start", "fail": "fail", "log": "log", "true": "0", "false": "fail"}
LONGEST_HOST = 255 + len(":65535")  # characters; a longer Host header is invalid and must not be cached
OPEN_PREFIX = "/health/"  # health probes need no token
_PROXY_HEADERS = ("HTTP_FORWARDED", "HTTP_X_FORWARDED_FOR", "HTTP_X_REAL_IP")
_ONLY_LOCAL = N_(
    "El monitor solo atiende a esta máquina, y sin proxy. Para admitir a otros clientes, defina MONITOR_TOKEN, "
    "o MONITOR_ALLOW_PUBLIC=sí si debe estar abierto a todos."
)
_ONLY_FROM_PANEL = N_("Solo la página del propio monitor inicia o detiene ejecuciones.")
_ADD_OWN_SITE = N_("Si la página es suya, como tras un proxy que cambia Host, añada su nombre a MONITOR_HOSTS.")
_ADD_FRONT_END = N_("Si la página es suya, añada {host} a MONITOR_HOSTS.")
_SERVE_FRONT_END = N_(
    "Si la página es suya, ábrala desde un servidor web, y no como archivo, y añada su nombre a MONITOR_HOSTS."
)
_KEEP_HOST = N_("Un proxy debe conservar la cabecera Host, y ese nombre debe estar en MONITOR_HOSTS.")


class UnconfirmedClick(Forbidden):
    """Raised when another site has sent a whole tab to `/status`, and the browser does not say that a person did."""


class FrontEndPreflight(Forbidden):
    """Raised when a listed front end's CORS preflight is not admitted as a request. It may still get its headers."""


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
    default to `hosts`. If the browser marks a request as cross-site, only `GET /status` is open: to those pages, and
    to a person's click on any page.

    `middleware.protect` treats two of the errors more gently: UnconfirmedClick and FrontEndPreflight.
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
        error = check_route(environ)
        if not error or not _is_preflight_from(own_sites, environ):
            return error
        if token:  # a preflight never carries it
            return FrontEndPreflight(error.description)
        return check_access(environ) or FrontEndPreflight(error.description)

    def check_route(environ: Environ) -> HTTPException | None:
        route = environ["PATH_INFO"].lstrip("/")
        cross_site_refusal = _get_cross_site_refusal(route, environ.get("REQUEST_METHOD", ""))
        if cross_site_refusal and is_unsolicited(environ):
            may_be_wanted = _is_check(route, environ) and not _is_prefetch_or_websocket(environ)
            is_wanted = may_be_wanted and (_is_click(environ) or _get_page_host(environ) in own_sites)
            if not is_wanted:
                remedy = f" {_advise_own_site(environ)}" if may_be_wanted else ""
                return refuse_other_site(route, environ, _(cross_site_refusal) + remedy)
        if route.startswith("heartbeat/") and heartbeat_tokens is not None:
            # WSGI gives the path's UTF-8 bytes as Latin-1 text.
            path = route.partition("/")[2].encode("latin-1", "replace").decode(errors="replace")
            path_token, name, _report = split_job_path(path, heartbeat_tokens)
            if target_token := heartbeat_tokens.get(name):
                return _check_target_token(target_token, environ, path_token)
        if cross_site_refusal and _names_foreign_page(environ, own_sites):
            remedy = _KEEP_HOST if cross_site_refusal == _ONLY_FROM_PANEL else _ADD_OWN_SITE
            return refuse_other_site(route, environ, f"{_(cross_site_refusal)} {_(remedy)}")
        return check_access(environ)

    def refuse_other_site(route: str, environ: Environ, message: str) -> HTTPException:
        if _is_check(route, environ) and _is_tab_navigation(environ) and not _is_prefetch_or_websocket(environ):
            return check_access(environ) or UnconfirmedClick(message)
        return Forbidden(message)

    def check_access(environ: Environ) -> HTTPException | None:
        if token:
            if not carries_token(token, environ.get("HTTP_AUTHORIZATION")):
                return Unauthorized(_("Hace falta el token del monitor."), www_authenticate=list(list_challenges()))
        elif not allow_public and not is_local(environ):
            return Forbidden(_(_ONLY_LOCAL))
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
    return environ.get("HTTP_SEC_FETCH_SITE") == "cross-site" or _is_prefetch_or_websocket(environ)


def _is_check(route: str, environ: Environ) -> bool:
    return route == "status" and environ.get("REQUEST_METHOD") == "GET"


def _is_prefetch_or_websocket(environ: Environ) -> bool:
    return (
        "prefetch" in environ.get("HTTP_SEC_PURPOSE", "")
        or environ.get("HTTP_PURPOSE") == "prefetch"
        or environ.get("HTTP_UPGRADE", "").lower() == "websocket"
    )


def _is_click(environ: Environ) -> bool:
    """Return whether the browser says that a person has navigated a whole tab to the URL. Safari never says so."""
    return environ.get("HTTP_SEC_FETCH_USER") == "?1" and _is_tab_navigation(environ)


def _is_tab_navigation(environ: Environ) -> bool:
    """Return whether the request loads a whole tab. Without fetch metadata, a frame cannot be told from one."""
    if "HTTP_SEC_FETCH_SITE" not in environ:
        return bool(environ.get("HTTP_ACCEPT", "").startswith("text/html"))
    return environ.get("HTTP_SEC_FETCH_MODE") == "navigate" and environ.get("HTTP_SEC_FETCH_DEST") == "document"


def _is_preflight_from(sites: Container[str], environ: Environ) -> bool:
    is_preflight = environ.get("REQUEST_METHOD") == "OPTIONS" and "HTTP_ACCESS_CONTROL_REQUEST_METHOD" in environ
    return is_preflight and _parse_host(environ.get("HTTP_ORIGIN", "")) in sites


def _get_page_host(environ: Environ) -> str | None:
    """Return the host of the page that made the request; None for a local file, or a page that hides it."""
    return _parse_host(environ.get("HTTP_ORIGIN") or environ.get("HTTP_REFERER") or "")


def _parse_host(url: str) -> str | None:
    """Return a URL's host; None for a malformed URL such as `http://[`, and for `null`, a sandboxed page's origin."""
    try:
        return urlsplit(url).hostname
    except ValueError:
        return None


def _advise_own_site(environ: Environ) -> str:
    host = _get_page_host(environ)
    return _(_ADD_FRONT_END, host=host[:LONGEST_HOST]) if host else _(_SERVE_FRONT_END)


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
    page_host = _parse_host(url)
    if page_host is None:
        return True
    return page_host != _parse_host(f"//{host}") and page_host not in own_sites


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
    if not has_token and not is_local(environ):
        return Forbidden(_("Sin MONITOR_TOKEN solo se inician ejecuciones desde esta misma máquina, y sin proxy."))
    return None


def list_challenges() -> Iterable[WWWAuthenticate]:
    yield WWWAuthenticate("bearer", {"realm": "monitor"})
    yield WWWAuthenticate("basic", {"realm": "monitor", "charset": "UTF-8"})


def is_local(environ: Environ) -> bool:
    """Return whether a request comes from this machine. A proxy's does not, whichever client its headers name."""
    return environ.keys().isdisjoint(_PROXY_HEADERS) and _is_loopback(environ.get("REMOTE_ADDR"))


@lru_cache(1024)  # the guard calls this for every request
def _is_loopback(address: str | None) -> bool:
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
