"""One keep-alive HTTP connection on aiohttp's public API: no retries, no pool, no redirects."""

import asyncio
import socket
import ssl
import time
from collections.abc import Callable, Collection, Mapping
from http import HTTPStatus
from itertools import count, repeat
from typing import Any, cast

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from comun import network
from comun.config.addresses import encode_wide_login
from comun.http import keep_alive
from comun.http.body import BODY_LIMIT, SHORT_BODY, BodyProgress, is_live_stream
from comun.http.errors import ClientLimit, translate
from comun.http.network import proxy_for
from comun.http.repair import HEAD_LIMIT, RepairingProtocol, ResetWatcher
from comun.i18n.language import _
from comun.reasons import DURING_LOOKUP
from comun.tls import load_https_context

HEADER_LIMIT = 128 << 10  # bytes of one header
MOST_HEADERS = 512
_BUFFER = 65_536  # bytes
_DNS_TTL = 10.0  # DNS cache lifetime in seconds; short, to follow failovers
_ERRORS = (aiohttp.ClientError, OSError, ValueError)
_DECISION_INTERVAL = 0.05  # minimum seconds between calls of a TimeLeft, which may decode the whole body
# Takes a response and its body so far. Returns the seconds to wait for more, or None if the rest is needed.
TimeLeft = Callable[[aiohttp.ClientResponse, bytearray], float | None]


class Destination:
    """State that all connections to one service share: DNS results, proxy, TLS context and keep-alive estimate."""

    def __init__(self, verify: bool = True, *, rotates_addresses: bool = False) -> None:
        """Without `verify`, any TLS certificate is accepted. A name's addresses may be tried first in turn."""
        self._verify = verify
        self.resolver = _SharedResolver(rotates=rotates_addresses)
        self.keep_alive = keep_alive.KeepAlive()
        self._routes: dict[tuple[str, str | None, int | None], Route] = {}

    def route(self, url: URL) -> Route:
        """Return the route to a URL's origin. Raises ConfigurationError for a bad proxy or certificate variable."""
        key = url.scheme, url.raw_host, url.port
        if key not in self._routes:
            self._routes[key] = Route(url, self._verify)
        return self._routes[key]


class Route:
    """The proxy and the TLS context for one origin."""

    def __init__(self, url: URL, verify: bool = True) -> None:
        proxy = proxy_for(url.scheme, url.raw_host or "", url.port or 0)
        self.proxy = URL(proxy) if proxy else None
        uses_tls = url.scheme == "https" or (self.proxy is not None and self.proxy.scheme == "https")
        self.tls = load_https_context(verify=verify) if uses_tls else None


class Connection:
    """At most one open connection, replaced when it broke or was idle for too long. One request at a time."""

    def __init__(
        self,
        destination: Destination,
        limit: int = BODY_LIMIT,
        *,
        omit: Collection[str] = (),
        keeps_alive: bool = True,
        discard_after: int | None = None,
        timer: asyncio.Timeout | None = None,
        finishes_downloads: bool = False,
        reads_whole: bool = False,
    ) -> None:
        """`omit` names headers that the client must not add by itself.

        Unless it `keeps_alive`, every request opens a new connection. A response then cannot be confused with the
        next, so it is read as tolerantly as in a browser.

        Of an uncompressed body, the bytes beyond `discard_after` are read but not returned. `timer` is the caller's
        timeout: a long body that is still arriving when it expires is returned as partial.

        If it `finishes_downloads`, it reads and discards the body beyond `limit`, except that of a live stream.
        If it `reads_whole`, no body is left early: one that has not ended when the caller's time is up is a timeout.
        """
        self.limit = limit  # maximum body bytes to return
        self.reached = False  # set when a request has a connection; the caller resets it
        self.certificate: Mapping[str, Any] | None = None  # the peer's verified certificate on the last connection
        self.tls_sessions: list[ssl.SSLObject] = []  # of every request, unless it keeps alive
        self.is_partial = False  # the latest body was not read to its end
        self.discarding_since: float | None = None  # monotonic seconds; when the latest body passed `discard_after`
        self.opened = 0  # connections so far
        self.responses = 0  # on the latest connection
        self.handshake = 0.0  # seconds spent on opening connections; the caller resets it
        self.stays_open = False  # when idle, for `prepare_reuse`; the caller sets it before the first request
        self._omit = omit
        self._discard_after = discard_after
        self._timer = None if reads_whole else timer
        self._finishes_downloads = finishes_downloads
        self._reads_whole = reads_whole
        self._watcher: ResetWatcher | None = None
        self._keeps_alive = keeps_alive
        self._destination = destination
        self._session: aiohttp.ClientSession | None = None
        self._transport: asyncio.Transport | None = None
        self._is_reused = False
        self._is_spent = False  # the connection must not carry another request
        self._must_reuse = False  # for the next request, however long it has been idle
        self._is_reuse_forced = False  # the same for the current request
        self._last_response_at = 0.0  # monotonic seconds of the last response
        self._sent_at = 0.0
        self._connecting_since = 0.0  # seconds of `perf_counter`, which is precise on Windows too

    @property
    def is_open(self) -> bool:
        """Whether the connection could carry another request."""
        is_usable = self._session is not None and not self._is_spent
        return is_usable and self._transport is not None and not self._transport.is_closing()

    @property
    def awaits_reuse(self) -> bool:
        """Whether the connection is open, and has carried only one request."""
        return self.responses == 1 and self.is_open

    async def prepare_reuse(self) -> bool:
        """Have the next request reuse the connection, unless the server closes it. Return whether that took a pause."""
        pause = self._destination.keep_alive.measure_pause(time.monotonic() - self._last_response_at)
        if pause:
            await asyncio.sleep(pause)
        self._must_reuse = True
        return bool(pause)

    async def exchange(
        self,
        method: str,
        url: URL,
        headers: Mapping[str, str],
        body: str | bytes | None,
        time_left: TimeLeft | None = None,
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        """Send one request; return the response and its raw body, cut one byte beyond the limit.

        Raises HttpError or ConfigurationError. The caller sets the timeout.
        """
        route = self._destination.route(url)
        if (url.raw_user or url.raw_password) and (login := encode_wide_login(url.user or "", url.password or "")):
            url = url.with_user(None)
            headers = {"Authorization": login, **headers}
        if self._is_spent or not self._keeps_alive:
            await self.close()
        self._is_reuse_forced = self._must_reuse
        self._must_reuse = False
        if self._session and time.monotonic() - self._last_response_at > keep_alive.SHORTEST:
            await self._drop_if_stale()
        self._connecting_since = time.perf_counter()
        self._session = self._session or self._open_session()
        self._is_reused = False
        self._sent_at = time.monotonic()
        try:
            async with self._session.request(
                method, url, headers=headers, data=body, allow_redirects=False, proxy=route.proxy, ssl=route.tls or True
            ) as response:
                elapsed = time.monotonic() - self._sent_at
                self._destination.keep_alive.record_response(elapsed, is_reused=self._is_reused)
                self.responses += 1
                raw = await self._read_body(response, time_left)
                self.is_partial = not response.content.at_eof()
                # A server that was asked to close the connection need not say that it does.
                if self.is_partial or "close" in response.request_info.headers.get("Connection", "").lower():
                    response.close()
                    self._is_spent = True
        except TimeoutError:
            raise
        except _ERRORS as exc:
            raise translate(exc, proxied=route.proxy is not None) from exc
        self._last_response_at = time.monotonic()
        if route.proxy is not None and response.status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
            raise ClientLimit(_("el proxy responde {code}", code=response.status), detail="proxy: HTTP 407")
        return response, raw

    async def close(self) -> None:
        """Close the connection; the next request opens another."""
        session = self._session
        self._session = None
        self._is_spent = False
        if session is not None:
            await session.close()

    async def _read_body(self, response: aiohttp.ClientResponse, time_left: TimeLeft | None) -> bytes:
        content = response.content
        is_short = content.total_bytes <= min(SHORT_BODY, self.limit)
        if content.is_eof() and is_short and self._discard_after is None:  # it came whole, with its headers
            return content.read_nowait()
        body = bytearray()
        try:
            await self._follow_body(response, body, time_left)
            return bytes(body)
        finally:
            body.clear()  # an error's traceback would keep it until the next garbage collection

    async def _follow_body(self, response: aiohttp.ClientResponse, body: bytearray, time_left: TimeLeft | None) -> None:
        """Fill `body`, discard the rest of a download, and raise if the response was cut or has stalled."""
        progress = BodyProgress()
        self.discarding_since = None
        try:
            await self._receive_body(response, body, progress, time_left)
            if progress.size > self.limit and self._must_finish(response):
                while size := len(await response.content.readany()):
                    progress.record(size, time.monotonic())
        except asyncio.CancelledError:
            has_timed_out = self._timer is not None and self._timer.expired()
            is_short = response.content_length is not None and response.content_length <= SHORT_BODY
            if not has_timed_out or is_short or not progress.is_arriving(time.monotonic()):
                raise
        # A minimal server that never reads the request also resets the connection, after a whole short response.
        if progress.size > SHORT_BODY and self._watcher and self._watcher.reset:
            has_framing = "Content-Length" in response.headers or "Transfer-Encoding" in response.headers
            if not has_framing:
                raise self._watcher.reset

    def _must_finish(self, response: aiohttp.ClientResponse) -> bool:
        return self._reads_whole or (self._finishes_downloads and not is_live_stream(response.headers))

    async def _receive_body(
        self, response: aiohttp.ClientResponse, body: bytearray, progress: BodyProgress, time_left: TimeLeft | None
    ) -> None:
        """Fill `body` until the response ends, exceeds the limit or has no time left."""
        content = response.content
        most_kept = self.limit + 1
        # Only decompression shows that a compressed body is whole.
        if self._discard_after is not None and "Content-Encoding" not in response.headers:
            most_kept = self._discard_after
        next_decision = 0.0
        while (room := self.limit + 1 - progress.size) and not content.at_eof():
            size = min(room, _BUFFER)  # aiohttp buffers as much as a read asks for
            if time_left is None:
                part = await content.read(size)
            elif buffered := content.read_nowait(size):
                part = buffered
            elif (pause := next_decision - time.monotonic()) > 0:
                part = await _read_within(content, size, pause) or b""
            else:
                seconds = time_left(response, body)
                next_decision = time.monotonic() + _DECISION_INTERVAL
                if (late_part := await _read_within(content, size, seconds)) is None:
                    return
                part = late_part
            if part:
                progress.record(len(part), time.monotonic())
                body += part[: most_kept - len(body)]
            is_beyond_need = self._discard_after is not None and progress.size > self._discard_after
            if is_beyond_need and self.discarding_since is None:
                self.discarding_since = time.monotonic()

    async def _drop_if_stale(self) -> None:
        idle = time.monotonic() - self._last_response_at
        for _turn in range(2):  # a busy event loop has yet to read the server's FIN
            await asyncio.sleep(0)
        if self._transport is not None and not self._transport.is_closing():
            self._destination.keep_alive.record_open(idle)
            if (
                not self._is_reuse_forced
                and time.monotonic() - self._last_response_at > self._destination.keep_alive.limit
            ):
                await self.close()

    def _open_session(self) -> aiohttp.ClientSession:
        connector = _Connector(
            self._on_connected,
            limit=1,
            resolver=self._destination.resolver,
            use_dns_cache=False,
            happy_eyeballs_delay=network.ATTEMPT_DELAY,
            # It stays open past the reuse limit, to observe the server's timeout.
            keepalive_timeout=keep_alive.LONGEST_FIRST if self.stays_open else 2 * keep_alive.LONGEST,
        )
        return aiohttp.ClientSession(
            connector=connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=None),
            auto_decompress=False,
            read_bufsize=_BUFFER,
            max_line_size=HEADER_LIMIT,
            max_field_size=HEADER_LIMIT if self._keeps_alive else HEAD_LIMIT,
            max_headers=MOST_HEADERS if self._keeps_alive else 8 * MOST_HEADERS,
            skip_auto_headers=self._omit,
            middlewares=(self._send_without_retry,),
        )

    def _on_connected(self, transport: asyncio.Transport | None) -> None:
        self.reached = True
        self._is_reused = transport is self._transport
        self._transport = transport
        if transport is not None and not self._is_reused:
            self.opened += 1
            self.responses = 0
            self.handshake += time.perf_counter() - self._connecting_since
            self.certificate = transport.get_extra_info("peercert")
            protocol = cast("asyncio.Protocol", transport.get_protocol())
            self._watcher = ResetWatcher(protocol) if self._keeps_alive else RepairingProtocol(protocol)
            transport.set_protocol(self._watcher)
            if not self._keeps_alive and (tls_session := transport.get_extra_info("ssl_object")):
                self.tls_sessions.append(tls_session)

    async def _send_without_retry(
        self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """Translate the errors that aiohttp would retry, because a hidden retry would go unrecorded."""
        try:
            return await send(request)
        except aiohttp.ClientConnectorError:
            raise
        except (aiohttp.ClientConnectionError, ConnectionError) as exc:
            idle = self._sent_at - self._last_response_at
            elapsed = time.monotonic() - self._sent_at
            if self._is_reused and self._destination.keep_alive.record_close(
                idle, elapsed, is_forced=self._is_reuse_forced
            ):
                raise ClientLimit(_("reutilizó una conexión inactiva justo cuando el servicio la cerraba")) from exc
            raise translate(exc) from exc


async def _read_within(content: aiohttp.StreamReader, size: int, seconds: float | None) -> bytes | None:
    """Return the next bytes of a body, or None if none arrive in time."""
    if seconds is not None and seconds <= 0:
        return None
    try:
        async with asyncio.timeout(seconds) as timer:
            return await content.read(size)
    except TimeoutError:
        if timer.expired():
            return None
        raise


class _Connector(aiohttp.TCPConnector):
    """A connector that reports each request's connection, at less CPU cost than a TraceConfig."""

    def __init__(self, on_connected: Callable[[asyncio.Transport | None], None], **options: Any) -> None:
        super().__init__(**options)
        self.on_connected = on_connected

    async def connect(self, *args: Any, **kwargs: Any) -> Any:
        connection = await super().connect(*args, **kwargs)
        self.on_connected(connection.transport)
        return connection


class _SharedResolver(AbstractResolver):
    """A DNS resolver that shares each lookup among all connections.

    Otherwise a load would start hundreds of lookups at once, and their wait would count against the service.
    """

    def __init__(self, *, rotates: bool = False) -> None:
        self._turns = count() if rotates else repeat(0)
        self._lookups: dict[tuple[str, int], asyncio.Task[list[ResolveResult]]] = {}
        self._expires_at = 0.0

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        if (now := time.monotonic()) >= self._expires_at:
            self._lookups = {}
            self._expires_at = now + _DNS_TTL
        lookup = self._lookups.get((host, port))
        if lookup is None or (lookup.done() and _has_failed(lookup)):
            lookup = asyncio.create_task(_look_up(host, port))
            lookup.add_done_callback(_has_failed)  # retrieves the error even if every request has timed out
            self._lookups[host, port] = lookup
        try:
            if not lookup.done():
                await asyncio.wait([lookup])  # `shield` would log the error of a lookup that outlasts its request
        except asyncio.CancelledError as exc:
            exc.add_note(DURING_LOOKUP)
            raise
        return _rotate_addresses(lookup.result(), next(self._turns))

    async def close(self) -> None:
        """Release nothing: lookups end by themselves."""


def _rotate_addresses(addresses: list[ResolveResult], turn: int) -> list[ResolveResult]:
    """Put another address first, as a DNS server does. The preferred family, such as IPv6, stays first."""
    preferred = [address for address in addresses if address["family"] == addresses[0]["family"]]
    if not turn or not preferred:
        return addresses
    first = turn % len(preferred)
    others = [address for address in addresses if address not in preferred]
    return [*preferred[first:], *preferred[:first], *others]


async def _look_up(host: str, port: int) -> list[ResolveResult]:
    """Return a name's addresses in aiohttp's form."""
    results = []
    for family, _kind, protocol, _name, socket_address in await network.look_up(host, port):
        address, _port, *ipv6_fields = socket_address
        _flow, scope = ipv6_fields or (0, 0)
        if scope:  # a link-local address is valid only with its interface
            address = f"{address}%{scope}"
        flags = socket.AI_NUMERICHOST
        results.append(
            ResolveResult(hostname=host, host=address, port=port, family=family, proto=protocol, flags=flags)
        )
    return results


def _has_failed(lookup: asyncio.Task[list[ResolveResult]]) -> bool:
    return lookup.cancelled() or lookup.exception() is not None
