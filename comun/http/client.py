"""The HTTP client of the load generator, URL witnesses and the HTTP receptor; docs/inputs.md gives its limits."""

import asyncio
import re
import string
from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import quote, urlsplit

import aiohttp
from yarl import URL

from comun.config import addresses
from comun.errors import ConfigurationError
from comun.http.body import BODY_LIMIT, CorruptBody, UnsupportedCoding, decompress, to_utf8
from comun.http.connection import Connection, Destination
from comun.http.cookies import CookieJar, add_cookies, is_local_host
from comun.http.errors import HttpError, RedirectLimit
from comun.i18n.language import _
from comun.text import clean

REDIRECTS = (301, 302, 303, 307, 308)
MOST_REDIRECTS = 20  # as in the Fetch standard
# Words in the lowercase address of a login page.
LOGIN_ADDRESS = re.compile(
    r"log[-_]?[io]n(?![a-z])|sign[-_]?[io]n|(?<![a-z])(?:o?auth[a-z]*|sso|saml|cas|sessions?|ingresar|acceso|entrar)(?![a-z])|sesion"
)
_PERMANENT = (301, 308)


class Response(NamedTuple):
    """The final response to a request."""

    status: int
    headers: Mapping[str, str]
    body: bytes  # decompressed, and transcoded to UTF-8 if it declares another charset
    unread: str = ""  # the client limit that left `body` incomplete or empty, if any
    diverted: str = ""  # a redirect that may have led to another resource, such as a login page
    url: URL | None = None  # after any redirects
    is_redirected: bool = False


def parse_url(url: str) -> URL:
    """Parse an HTTP or HTTPS URL, keeping its path and query as written. Raises ConfigurationError."""
    try:
        parsed = join_url(URL(), url)
        (parsed.raw_host or "").encode("idna")  # the resolver will encode it this way
        if parsed.scheme not in ("http", "https") or not parsed.raw_host or parsed.port == 0:
            raise ValueError(parsed.scheme or "—")
    except ValueError as exc:
        why = addresses.describe_login_escapes() if "@" in url else exc  # the error may quote a part of the password
        message = _("{url}: no es una dirección que se pueda pedir ({why})", url=addresses.hide_login(url), why=why)
        raise ConfigurationError(message) from None
    return parsed


def join_url(base: URL, reference: str) -> URL:
    """Resolve a reference such as a Location header (RFC 3986, section 5.2), without its fragment. Raises ValueError.

    Escapes are kept, because a signature may cover them; `URL(...)` and `URL.join` would rewrite them. Only spaces,
    control characters and non-ASCII text are percent-encoded.
    """
    reference = reference.strip().partition("#")[0]
    parts = urlsplit(reference)
    path, query = (quote(text, string.punctuation, errors="surrogateescape") for text in (parts.path, parts.query))
    if parts.netloc or parts.scheme not in ("", base.scheme):
        base = URL(f"{parts.scheme or base.scheme}://{parts.netloc}")
    elif not path and "?" not in reference:
        return base
    elif not path.startswith("/"):
        base_path = base.raw_path.removesuffix("?")
        path = f"{base_path.rpartition('/')[0]}/{path}" if path else base_path
    path = _remove_dot_segments(path)
    if "?" in reference and not query:  # yarl has no other way to keep an empty query
        path = f"{path or '/'}?"
    return URL.build(scheme=base.scheme, authority=base.raw_authority, path=path, query_string=query, encoded=True)


def _remove_dot_segments(path: str) -> str:
    if "/." not in path:
        return path
    segments: list[str] = []
    for segment in path.split("/")[1:]:
        if segment == "..":
            del segments[-1:]
        elif segment != ".":
            segments.append(segment)
    return "/" + "/".join([*segments, ""] if path.endswith(("/.", "/..")) else segments)


def fetch(
    url: str,
    *,
    timeout: float,
    headers: Mapping[str, str] | None = None,
    follow: bool = True,
    limit: int = BODY_LIMIT,
    verify: bool = True,
) -> Response:
    """GET a URL on a new connection; see `fetch_all`."""
    return fetch_all([url], timeout=timeout, headers=headers, follow=follow, limit=limit, verify=verify)[0]


def fetch_all(
    urls: Sequence[str],
    *,
    timeout: float,
    headers: Mapping[str, str] | None = None,
    follow: bool = True,
    limit: int = BODY_LIMIT,
    at_once: int = 32,
    verify: bool = True,
) -> list[Response]:
    """GET URLs of one service, `at_once` at a time, and return the responses in order.

    `timeout` is in seconds per request, and `limit` in bytes per body. Without `verify`, any TLS certificate is
    accepted. Raises the first TimeoutError, HttpError or ConfigurationError.
    """
    destination = Destination(verify)
    pending = enumerate([parse_url(url) for url in urls])
    responses: dict[int, Response] = {}
    request_headers = {"Accept-Encoding": "identity", **(headers or {})}

    async def fetch_pending() -> None:
        connection = Connection(destination, limit, keeps_alive=len(urls) > 1)
        try:
            for index, url in pending:
                async with asyncio.timeout(timeout):
                    responses[index] = await request(
                        connection, "GET", url, request_headers, final=() if follow else REDIRECTS
                    )
        finally:
            await connection.close()

    async def fetch_concurrently() -> None:
        await asyncio.gather(*(fetch_pending() for _worker in range(min(at_once, len(urls)))))

    asyncio.run(fetch_concurrently())
    return [responses[index] for index in range(len(urls))]


async def request(
    connection: Connection,
    method: str,
    url: URL,
    headers: Mapping[str, str],
    *,
    body: str | bytes | None = None,
    final: Container[int] = (),
    foreign_headers: Mapping[str, str] | None = None,
    time_left: Callable[[Response], float | None] | None = None,
) -> Response:
    """Make a request and follow redirects, except those whose status is in `final`.

    A redirect to another origin is followed only if `foreign_headers` are given, and gets those instead of `headers`.
    `time_left` takes the response so far, and returns the seconds to wait for more, or None for the whole body.
    A redirect loop returns its last redirect. Raises HttpError or ConfigurationError; the caller sets the timeout.
    """
    wait = time_left and partial(_limit_wait, time_left, final, connection.limit)
    if url.raw_user is not None:
        headers = _drop_headers(headers, "authorization")  # the credentials in the URL take its place
    response, raw = await connection.exchange(method, url, headers, body, wait)
    if not _is_followed(response, final):
        return _decode(response, raw, connection.limit, url, is_partial=connection.is_partial)

    cookies = CookieJar()  # for one chain of redirects: the requests of a load are independent of each other
    first_url = url
    diverted = ""
    visited = {(method, url, "")}
    while _is_followed(response, final):
        target = _resolve_location(url, response.headers["Location"])
        is_own = _is_own_origin(first_url, target)
        if is_own:
            target = target.with_user(first_url.user).with_password(first_url.password)
        elif foreign_headers is None or not is_safe_redirect(first_url, target):
            origin = clean(f"{target.scheme}://{target.host_port_subcomponent or ''}", 80)
            reason = _("no sigue la redirección a otro origen, {origin}", origin=origin)
            raise RedirectLimit(reason, detail=f"HTTP {response.status} → {origin}")
        becomes_get = response.status == HTTPStatus.SEE_OTHER or (response.status in (301, 302) and method == "POST")
        is_elsewhere = target.raw_host != url.raw_host or target.path.rstrip("/") != url.path.rstrip("/")
        if (is_elsewhere and response.status not in _PERMANENT) or (becomes_get and method != "GET"):
            origin = "" if is_own else f"{target.scheme}://{target.host_port_subcomponent}"
            diverted = f"{response.status} → {clean(origin + target.raw_path, 60)}"
        if becomes_get:
            method = "GET"
            body = None
            headers = _drop_headers(headers, "content-type", "content-length")
        cookies.update(url, response.headers)
        cookie = cookies.format_header(target)
        if (method, target, cookie) in visited or len(visited) > MOST_REDIRECTS:
            break
        visited.add((method, target, cookie))
        url = target
        next_headers = add_cookies(headers if is_own else foreign_headers or {}, cookie)
        response, raw = await connection.exchange(method, url, next_headers, body, wait)
    last_response = _decode(response, raw, connection.limit, url, is_partial=connection.is_partial)
    return last_response._replace(diverted=diverted, is_redirected=len(visited) > 1)


def _is_followed(response: aiohttp.ClientResponse, final: Container[int]) -> bool:
    return response.status in REDIRECTS and response.status not in final and "Location" in response.headers


def _limit_wait(
    time_left: Callable[[Response], float | None],
    final: Container[int],
    limit: int,
    response: aiohttp.ClientResponse,
    raw: bytearray,
) -> float | None:
    if _is_followed(response, final):
        return 0
    return time_left(_decode(response, bytes(raw), limit, None, is_partial=True))


def _resolve_location(url: URL, location: str) -> URL:
    try:
        target = join_url(url, location)
        target.port  # noqa: B018 validates it
    except ValueError as exc:
        raise HttpError(_("redirige a algo que no es una dirección"), detail="Location") from exc
    return target


def _is_own_origin(url: URL, target: URL) -> bool:
    """Return whether a redirect stays in the origin, or upgrades to HTTPS on the same host.

    Only those may get a load and the user's credentials.
    """
    is_upgrade = (url.scheme, target.scheme) == ("http", "https")
    return target.raw_host == url.raw_host and (is_upgrade or (target.scheme, target.port) == (url.scheme, url.port))


def is_safe_redirect(url: URL, target: URL) -> bool:
    """Return whether a request for `url` may go on to another origin.

    Another host may not be named by its IP address, nor be this machine: a site must not point the client inwards.
    """
    host = url.raw_host or ""
    target_host = (target.raw_host or "").rstrip(".")
    if target.scheme not in ("http", "https") or not target_host:
        return False
    if target_host == host or (is_local_host(host) and is_local_host(target_host)):
        return True
    return not (is_local_host(target_host) or ":" in target_host or target_host.rpartition(".")[2][:1].isdigit())


def _drop_headers(headers: Mapping[str, str], *names: str) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name.lower() not in names}


def _decode(response: aiohttp.ClientResponse, raw: bytes, limit: int, url: URL | None, *, is_partial: bool) -> Response:
    headers = response.headers
    body = raw
    unread = ""
    is_partial = is_partial or len(raw) > limit  # the rest may have been read and discarded
    if "Content-Encoding" in headers:
        try:
            body = decompress(raw, ",".join(headers.getall("Content-Encoding")), is_partial=is_partial)
        except UnsupportedCoding as exc:
            body = b""
            unread = _("no descomprime {coding}", coding=clean(str(exc), 20))
        except CorruptBody as exc:
            reason = _("el cuerpo de la respuesta no es {coding} válido", coding=exc)
            raise HttpError(reason, detail=f"Content-Encoding: {exc}") from exc
    if len(raw) > limit or len(body) > BODY_LIMIT:
        unread = _("no lee más de {n} MiB de una respuesta", n=format(limit / 2**20, "g"))
    body = to_utf8(body, headers.get("Content-Type", ""), is_partial=is_partial or bool(unread))
    return Response(response.status, headers, body, unread, url=url)
