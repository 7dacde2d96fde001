"""The probe of an HTTP or HTTPS target."""

import asyncio
import re
import time
from functools import partial

import aiohttp
from yarl import URL

from comun.causes import Cause, Code, Obstacle
from comun.checks import Reading
from comun.config.receptor_model import Component
from comun.config.targets import Target
from comun.http import client, conditions
from comun.http.body import BODY_LIMIT, SHORT_BODY
from comun.http.connection import Connection, Destination
from comun.http.errors import ClientLimit, HttpError, RedirectLimit
from comun.i18n.language import _
from comun.reasons import walk_exceptions
from comun.tls import read_chain_expiry
from observatorio.probes.base import Probe
from observatorio.probes.failures import Failure, classify_network_error

UNUSED_BODY_LIMIT = SHORT_BODY  # maximum bytes kept of a response body that no condition needs
STREAM_WAIT = 1.0  # maximum seconds from a check's start for which a body that may be endless is watched for a break
_GRACE = 1.0  # seconds to judge a body that was still arriving at the timeout
_INLINE_BODY = 16_384  # bytes up to which conditions without a pattern are evaluated on the event loop
_INLINE_MATCH = 0.005  # CPU seconds for a pattern on the event loop, where it delays every other target
_HEADERS = {
    "User-Agent": "availability-experiment",
    "Accept": "*/*",
    "Accept-Encoding": "identity",
    "Connection": "close",
}
_STREAM_TYPE = re.compile(r"^(?:audio|video)/|/ogg|event-stream|mixed-replace|ndjson|jsonl|json-seq|stream\+json")
_DOCUMENT_TYPE = re.compile(r"html|xml|^(?:image|font)/|/(?:pdf|g?zip|css|javascript|wasm)")
# Words in the address of a page that stands in for the one requested.
_OUTAGE = re.compile(
    r"maint|manten|unavailable|disponible|offline|outage|sorry|error|suspend|construc|not[-_]?found|denied|blocked"
    r"|(?<![a-z\d])(?:down|oops|busy|closed|expired|install|setup|[45]0[\dx])(?![a-z\d])|^status\."
)
_PASSWORD_FIELD = re.compile(rb"""type\s*=\s*["']?password""", re.IGNORECASE)
_OUTAGE_TITLE = re.compile(
    rb"(?:^|<title[^<>]*>|<h1[^<>]*>)[^<]{0,200}(?:maintenance|mantenimiento|unavailable|no disponible)", re.IGNORECASE
)


class HttpProbe(Probe):
    """Sends a request on a new connection, so that every check also tests the connection and the TLS handshake."""

    grace = _GRACE

    def __init__(self, target: Target, url: str) -> None:
        """Raises ConfigurationError for an invalid URL, or an invalid proxy or certificate variable."""
        self._url = client.parse_url(url)
        self.host = self._url.host or ""
        self._destination = Destination()
        self._destination.route(self._url)
        user_names = {name.lower() for name, _value in target.headers}
        default_headers = {name: value for name, value in _HEADERS.items() if name.lower() not in user_names}
        self._headers = default_headers | dict(target.headers)
        self._foreign_headers = _HEADERS if target.external_redirects else None
        self._method = target.method
        self._body = target.body
        self._conditions = target.conditions
        self._needs_body = conditions.needs_body(target.conditions)
        self._discard_after = None if self._needs_body else UNUSED_BODY_LIMIT
        self._timeout = target.timeout
        half_limits = [limit / 2 for limit in (target.timeout, target.conditions.max_latency) if limit]
        self._stream_wait = min([STREAM_WAIT, *half_limits])
        self._is_partly_read = False  # the latest run succeeded without reaching the end of the body

    async def run(self, check_id: str) -> Failure | None:
        timer = asyncio.timeout(self._timeout)
        connection = Connection(
            self._destination,
            keeps_alive=False,
            discard_after=self._discard_after,
            timer=timer,
            reads_whole=self._conditions.read_whole,
        )
        is_partly_read = False
        try:
            async with timer:
                response = await self._send_request(connection)
            if self._conditions.body_matches or (self._needs_body and len(response.body) > _INLINE_BODY):
                cause = await asyncio.to_thread(self._check_response, response)
            else:
                cause = self._check_response(response)
            if cause and timer.expired():  # the rest of the body might have met the conditions
                raise TimeoutError
            cause = cause or self._check_certificates(connection)
            is_partly_read = connection.is_partial and not cause
        except HttpError as exc:
            return Failure(self._classify_error(exc), exc)
        finally:
            await connection.close()
            self._is_partly_read = is_partly_read  # after the last await, because runs may overlap
            self.untimed = time.monotonic() - connection.discarding_since if connection.discarding_since else 0.0
        return Failure(cause) if cause else None

    def make_reading(self, seconds: float) -> Reading:
        reading = super().make_reading(seconds)
        return reading._replace(obstacle=Obstacle.PARTLY_READ.value) if self._is_partly_read else reading

    async def _send_request(self, connection: Connection) -> client.Response:
        return await client.request(
            connection,
            self._method,
            self._url,
            self._headers,
            body=self._body,
            final=self._conditions.statuses,
            foreign_headers=self._foreign_headers,
            time_left=partial(self._limit_wait, time.monotonic() + self._stream_wait),
        )

    def _limit_wait(self, deadline: float, response: client.Response) -> float | None:
        """Return the seconds to wait for more of a body, or None to wait for its end.

        A document must arrive whole, so that a truncated one fails. A stream is read until the conditions hold.
        """
        if conditions.check_status(self._conditions, response.status):
            return 0
        if self._conditions.read_whole:
            return None
        media_type = response.headers.get("Content-Type", "").partition(";")[0].lower()
        is_stream = bool(_STREAM_TYPE.search(media_type)) or "icy-name" in response.headers
        length = response.headers.get("Content-Length", "")
        if length.isdecimal() and (not is_stream or int(length) <= BODY_LIMIT):  # a radio declares a huge length
            return None
        if not is_stream and _is_document(media_type, response.body):
            return None
        if conditions.check_body(self._conditions, response.body, _INLINE_MATCH):
            return None
        return 0 if is_stream else self._limit_ambiguous_wait(deadline, media_type, len(response.body))

    def _limit_ambiguous_wait(self, deadline: float, media_type: str, size: int) -> float | None:
        """Limit the wait for a body that may be a stream. A long one is a download, unless it is JSON lines."""
        if not size:
            return None  # headers alone are no evidence of a stream
        seconds_left = deadline - time.monotonic()
        if size < SHORT_BODY or "json" in media_type:
            return seconds_left
        if self._needs_body and self._conditions.max_latency and seconds_left <= 0:
            return 0  # reading on would make a busy stream too slow
        return None

    def _check_response(self, response: client.Response) -> Cause | None:
        """Evaluate the conditions. Raises ClientLimit if the response is no evidence either way."""
        if cause := conditions.check_status(self._conditions, response.status):
            return cause
        if response.diverted and not conditions.needs_body(self._conditions) and _is_stand_in(self._url, response):
            redirect = response.diverted.partition(";")[0]  # a session id may follow
            why = _("no juzga la página a la que se redirige ({to})", to=redirect)
            raise RedirectLimit(why, detail=f"HTTP {redirect}")
        cause = conditions.check_body(self._conditions, response.body)
        if cause and response.unread:
            detail = f"body > {BODY_LIMIT >> 20} MiB" if response.body else "Content-Encoding"
            raise ClientLimit(response.unread, detail=detail)
        return cause

    def _check_certificates(self, connection: Connection) -> Cause | None:
        if self._conditions.certificate_valid_for is None or not connection.tls_sessions:
            return None
        expiry = min(map(read_chain_expiry, connection.tls_sessions))
        return conditions.check_certificate(self._conditions, expiry - time.time())

    def _classify_error(self, exc: HttpError) -> Cause:
        if isinstance(exc, RedirectLimit):  # the target's own answer, such as a redirect to a maintenance page
            return Cause(Code.STATUS, exc.detail)
        network = classify_network_error(exc, self.host)
        if isinstance(exc, ClientLimit):
            underlying = (network.detail or network.code) if network else type(exc.__cause__).__name__
            return Cause(Code.CLIENT, exc.detail or underlying)
        if exc.detail:
            return Cause(Code.PROTOCOL, exc.detail)
        if any(isinstance(error, aiohttp.ClientResponseError) for error in walk_exceptions(exc)):
            return Cause(Code.PROTOCOL, "≠ HTTP")
        return network or Cause(Code.CONNECTION, "EOF")


def build_probe(target: Target, component: Component) -> Probe:
    return HttpProbe(target, component.target)


def _is_document(media_type: str, body: bytes) -> bool:
    """Return whether an unfinished body is of a kind that has an end. JSON lines may have none."""
    if "json" in media_type:
        first_line, newline, _rest = body.partition(b"\n")
        return not newline or conditions.parse_json(first_line) is None
    return bool(_DOCUMENT_TYPE.search(media_type))


def _is_stand_in(url: URL, response: client.Response) -> bool:
    """Return whether a temporary redirect seems to have ended at another site, or at an outage or login page.

    Those answer 200 too. A site's front page may well be its login page.
    """
    final = response.url or url
    site, final_site = (f".{(address.raw_host or '').removeprefix('www.')}" for address in (url, final))
    if not (site.endswith(final_site) or final_site.endswith(site)):
        return True
    if final_site == site and final.path.rstrip("/") == url.path.rstrip("/"):
        return False  # it came back, as after setting a cookie
    new_parts = [part for part in final.parts if part not in url.parts]
    address = "/".join([final_site.removesuffix(site)[1:] + ".", *new_parts]).lower()
    if _OUTAGE.search(address) or _OUTAGE_TITLE.search(response.body):
        return True
    return url.path != "/" and bool(client.LOGIN_ADDRESS.search(address) or _PASSWORD_FIELD.search(response.body))
