"""The cookie jar of redirects and of set-up steps (RFC 6265).

Values return as they came. aiohttp's jar would requote them, and is tied to one event loop.
"""

import re
from collections.abc import Container, Iterator, Mapping
from email.message import Message
from http import cookiejar
from io import BytesIO
from urllib.request import Request
from urllib.response import addinfourl

from yarl import URL

from comun.config.addresses import is_loopback

# Browsers ignore any other attribute. `http.cookiejar` would drop the whole cookie, as for `Max-Age=60.0`.
_ATTRIBUTE = re.compile(
    r";\s*(?:(?:domain\s*=\s*[^;\s]|path\s*=\s*/|expires\s*=)[^;]*|(?:max-age\s*=\s*-?\d+|secure)\s*(?![^;]))",
    re.IGNORECASE,
)
_CACHE_SIZE = 256  # Cookie headers


class _BrowserPolicy(cookiejar.DefaultCookiePolicy):
    """Match domains as browsers do. The default sends a host's cookie to subdomains, and loses `Domain=localhost`."""

    def domain_return_ok(self, domain: str, request: Request) -> bool:
        host = request.host
        if not domain.startswith("."):  # the cookie has no Domain; the jar stores the host `web` as `web.local`
            return domain == (host if "." in host else f"{host}.local")
        is_top_level = domain.count(".") == 1 and domain != ".localhost"
        return domain == f".{host}" or (host.endswith(domain) and not is_top_level)

    def set_ok_domain(self, cookie: cookiejar.Cookie, request: Request) -> bool:
        return self.domain_return_ok(cookie.domain, request)

    return_ok_domain = set_ok_domain

    def path_return_ok(self, path: str, request: Request) -> bool:
        return super().path_return_ok(path.rstrip("/") or "/", request)  # like curl, send `Path=/app/` to `/app`


class CookieJar:
    """Cookies by name, domain and path. They do not expire here: the server decides when a session is over."""

    def __init__(self) -> None:
        self._jar = cookiejar.CookieJar(_BrowserPolicy())
        self._longest_path = 0  # characters; 0 until the first cookie
        self._cached_headers: dict[tuple[str, str | None, str], str] = {}

    def __bool__(self) -> bool:
        return self._longest_path > 0

    def __deepcopy__(self, _memo: object) -> CookieJar:
        copy = CookieJar()  # the library's lock cannot be copied
        copy._longest_path = self._longest_path
        for cookie in self._jar:
            copy._jar.set_cookie(cookie)
        return copy

    def update(self, url: URL, headers: Mapping[str, str]) -> None:
        """Apply the Set-Cookie headers of a response to `url`."""
        for line in (value for name, value in headers.items() if name.lower() == "set-cookie"):
            message = Message()  # one for each line: the jar would apply a deletion before the lines above it
            usable = line.partition(";")[0] + "".join(_ATTRIBUTE.findall(line))
            message["Set-Cookie"] = usable.encode(errors="replace").decode()
            request = _make_request(url)
            for cookie in self._jar.make_cookies(addinfourl(BytesIO(), message, ""), request):  # type: ignore[arg-type]
                if cookie.value is not None:
                    cookie.expires = None
                    self._jar.set_cookie_if_ok(cookie, request)
                    self._longest_path = max(self._longest_path, len(cookie.path))
            self._cached_headers.clear()

    def format_header(self, url: URL) -> str:
        """Return the Cookie header for a URL, or ""."""
        if not self:
            return ""
        # A load asks for each request. The rest of a path, often an id, changes no match.
        key = url.scheme, url.raw_host, url.raw_path[: self._longest_path + 1]
        if key not in self._cached_headers:
            if len(self._cached_headers) >= _CACHE_SIZE:
                self._cached_headers.clear()
            self._jar.add_cookie_header(request := _make_request(url))
            self._cached_headers[key] = request.get_header("Cookie", "")
        return self._cached_headers[key]

    def by_name(self) -> dict[str, str]:
        """Return all cookies, whatever their scope."""
        return {cookie.name: cookie.value or "" for cookie in self._jar}


def _make_request(url: URL) -> Request:
    """Return a URL as the jar takes it. Like browsers, this ignores the port, and treats this machine as secure."""
    scheme = "https" if is_local_host(url.raw_host or "") else url.scheme
    return Request(f"{scheme}://{url.host_subcomponent}{url.raw_path}")  # noqa: S310 it is never opened


def is_local_host(host: str) -> bool:
    return is_loopback(host) or host.endswith(".localhost")


def add_cookies(headers: Mapping[str, str], cookies: str) -> Mapping[str, str]:
    """Return the headers with `a=1; b=2` in their Cookie header, in the place of any cookies of those names."""
    if not cookies:
        return headers
    others = {name: value for name, value in headers.items() if name.lower() != "cookie"}
    if len(others) < len(headers):
        earlier = "; ".join(value for name, value in headers.items() if name not in others)
        if kept := remove_cookies(earlier, dict(parse_cookie_pairs(cookies))).rstrip("; "):
            cookies = f"{kept}; {cookies}"
    return {**others, "Cookie": cookies}


def parse_cookie_pairs(text: str) -> Iterator[tuple[str, str]]:
    """Yield the names and values of `a=1; b=2`."""
    for part in text.split(";"):
        name, _equals, value = part.partition("=")
        if name.strip():
            yield name.strip(), value.strip()


def remove_cookies(text: str, names: Container[str]) -> str:
    """Return a Cookie header without these cookies. The others keep their spelling and order."""
    return ";".join(part for part in text.split(";") if part.partition("=")[0].strip() not in names).strip()
