"""The HTTP client of the load generator, URL witnesses and the HTTP receptor; docs/http-client.md gives its limits."""

import asyncio
import string
from collections.abc import Container, Mapping, Sequence
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import quote, urlsplit

import aiohttp
from yarl import URL

from comun.errors import ConfigurationError
from comun.http.body import BODY_LIMIT, CorruptBody, UnsupportedCoding, decompress, to_utf8
from comun.http.connection import Connection, Destination
from comun.http.errors import ClientLimit, HttpError, RedirectLimit
from comun.i18n.language import _
from comun.text import clean

__all__ = [
    "REDIRECTS",
    "ClientLimit",
    "HttpError",
    "Response",
    "fetch",
    "fetch_all",
    "join_url",
    "parse_url",
    "request",
]

REDIRECTS = (301, 302, 303, 307, 308)
MOST_REDIRECTS = 20  # as in the Fetch standard
_PERMANENT = (301, 308)


class Response(NamedTuple):
    """The final response to a request."""

    status: int
    headers: Mapping[str, str]
    body: bytes  # decompressed, and transcoded to UTF-8 if it declares another charset
    unread: str = ""  # the client limit that left `body` incomplete or empty, if any
    diverted: str = ""  # a redirect that may have led to another resource, such as a login page


def parse_url(url: str) -> URL:
    """Parse an HTTP or HTTPS URL, keeping its path and query as written. Raises ConfigurationError."""
    try:
        parsed = join_url(URL(), url)
        (parsed.raw_host or "").encode("idna")  # the resolver will encode it this way
        if parsed.scheme not in ("http", "https") or not parsed.raw_host or parsed.port == 0:
            raise ValueError(parsed.scheme or "—")
    except ValueError as exc:
        raise ConfigurationError(_("{url}: no es una dirección que se pueda pedir ({why})", url=url, why=exc)) from exc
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
    destination, waiting = Destination(verify), enumerate([parse_url(url) for url in urls])
    responses: dict[int, Response] = {}
    request_headers = {"Accept-Encoding": "identity", **(headers or {})}

    async def work() -> None:
        connection = Connection(destination, limit)
        try:
            for index, url in waiting:
                async with asyncio.timeout(timeout):
                    responses[index] = await request(
                        connection, "GET", url, request_headers, final=() if follow else REDIRECTS
                    )
        finally:
            await connection.close()

    async def work_together() -> None:
        await asyncio.gather(*(work() for _worker in range(min(at_once, len(urls)))))

    asyncio.run(work_together())
    return [responses[index] for index in range(len(urls))]


async def request(
    connection: Connection,
    method: str,
    url: URL,
    headers: Mapping[str, str],
    *,
    body: str | bytes | None = None,
    final: Container[int] = (),
) -> Response:
    """Make a request and follow redirects within its origin, except those whose status is in `final`.

    A redirect loop returns its last redirect. Raises HttpError or ConfigurationError; the caller sets the timeout.
    """
    if url.raw_user is not None:
        headers = _without(headers, "authorization")  # the credentials in the URL take its place
    response, raw = await connection.exchange(method, url, headers, body)
    cookies: aiohttp.CookieJar | None = None
    diverted, visited = "", {(method, url, "")}
    while response.status in REDIRECTS and response.status not in final and "Location" in response.headers:
        target = _redirect_target(url, response.headers["Location"], response.status)
        to_get = response.status == HTTPStatus.SEE_OTHER or (response.status in (301, 302) and method == "POST")
        moved = response.status not in _PERMANENT and target.path.rstrip("/") != url.path.rstrip("/")
        if moved or (to_get and method != "GET"):
            diverted = f"{response.status} → {clean(target.raw_path, 60)}"
        if to_get:
            method, body, headers = "GET", None, _without(headers, "content-type", "content-length")
        # Cookies last for one chain of redirects: the requests of a load are independent of each other.
        cookies = aiohttp.CookieJar(unsafe=True) if cookies is None else cookies
        cookies.update_cookies(response.cookies, url)
        cookie = "; ".join(f"{morsel.key}={morsel.coded_value}" for morsel in cookies.filter_cookies(target).values())
        if (method, target, cookie) in visited or len(visited) > MOST_REDIRECTS:
            break
        visited.add((method, target, cookie))
        url = target
        response, raw = await connection.exchange(method, url, _with_cookie(headers, cookie), body)
    return _decode(response, raw, connection.limit, diverted)


def _redirect_target(url: URL, location: str, status: int) -> URL:
    """Resolve a Location header. Other origins are refused, except an upgrade to HTTPS on the same host.

    This keeps load and credentials away from third parties.
    """
    try:
        target = join_url(url, location)
        same_origin = (target.scheme, target.port) == (url.scheme, url.port)
    except ValueError as exc:
        raise HttpError(_("redirige a algo que no es una dirección"), detail="Location") from exc
    if target.raw_host != url.raw_host or not (same_origin or (url.scheme, target.scheme) == ("http", "https")):
        origin = clean(f"{target.scheme}://{target.host_port_subcomponent or ''}", 80)
        why = _("no sigue la redirección a otro origen, {origin}", origin=origin)
        raise RedirectLimit(why, detail=f"HTTP {status} → {origin}")
    return target.with_user(url.user).with_password(url.password)


def _without(headers: Mapping[str, str], *names: str) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name.lower() not in names}


def _with_cookie(headers: Mapping[str, str], cookie: str) -> Mapping[str, str]:
    if not cookie:
        return headers
    given = [value for name, value in headers.items() if name.lower() == "cookie"]
    return {**_without(headers, "cookie"), "Cookie": "; ".join([*given, cookie])}


def _decode(response: aiohttp.ClientResponse, raw: bytes, limit: int, diverted: str) -> Response:
    headers, body, unread = response.headers, raw, ""
    if "Content-Encoding" in headers:
        try:
            body = decompress(raw, ",".join(headers.getall("Content-Encoding")))
        except UnsupportedCoding as exc:
            body, unread = b"", _("no descomprime {coding}", coding=clean(str(exc), 20))
        except CorruptBody as exc:
            why = _("el cuerpo de la respuesta no es {coding} válido", coding=exc)
            raise HttpError(why, detail=f"Content-Encoding: {exc}") from exc
    if len(raw) > limit or len(body) > BODY_LIMIT:
        unread = _("no lee más de {n} MiB de una respuesta", n=format(limit / 2**20, "g"))
    return Response(response.status, headers, to_utf8(body, headers.get("Content-Type", "")), unread, diverted)
