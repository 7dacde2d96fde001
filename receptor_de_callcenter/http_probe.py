"""The probe of an HTTP or HTTPS target. It is a separate module because aiohttp takes 0.2 s to import."""

import ssl
import time
from collections.abc import Mapping

import aiohttp

from comun.causes import Cause, Code
from comun.config.targets import Conditions
from comun.http import client, conditions
from comun.http.body import BODY_LIMIT
from comun.http.connection import Connection, Destination
from comun.http.errors import ClientLimit, HttpError, RedirectLimit
from comun.i18n.language import _
from receptor_de_callcenter.failures import Failure, chain, network_cause
from receptor_de_callcenter.probes import Probe

_HEADERS = {
    "User-Agent": "availability-experiment",
    "Accept": "*/*",
    "Accept-Encoding": "identity",
    "Connection": "close",
}


class HttpProbe(Probe):
    """Sends a GET on a new connection, so that every check also tests the connection and the TLS handshake."""

    def __init__(self, url: str, headers: Mapping[str, str], wanted: Conditions, unused_body: int) -> None:
        """`unused_body` is the number of bytes to wait for if no condition needs the body.

        Raises ConfigurationError for an invalid URL, or an invalid proxy or certificate variable.
        """
        self._url = client.parse_url(url)
        self.host = self._url.host or ""
        self._destination = Destination()
        self._destination.route(self._url)
        given = {name.lower() for name in headers}
        self._headers = {name: value for name, value in _HEADERS.items() if name.lower() not in given} | dict(headers)
        self._wanted = wanted
        self._limit = BODY_LIMIT if conditions.needs_body(wanted) else unused_body

    async def run(self, check_id: str) -> Failure | None:
        connection = Connection(self._destination, self._limit)
        try:
            response = await client.request(connection, "GET", self._url, self._headers, final=self._wanted.statuses)
            cause = self._judge(response, connection)
        except HttpError as exc:
            return Failure(self._error_cause(exc), exc)
        finally:
            await connection.close()
        return Failure(cause) if cause else None

    def _judge(self, response: client.Response, connection: Connection) -> Cause | None:
        """Evaluate the conditions. Raises ClientLimit if the response is no evidence either way."""
        if cause := conditions.check_status(self._wanted, response.status):
            return cause
        if response.diverted and not conditions.needs_body(self._wanted):  # a login page answers 200, too
            redirect = response.diverted.partition(";")[0]  # a session id may follow
            why = _("no juzga la página a la que se redirige ({to})", to=redirect)
            raise RedirectLimit(why, detail=f"HTTP {redirect}")
        if cause := conditions.check_body(self._wanted, response.body):
            if response.unread:
                detail = f"body > {BODY_LIMIT >> 20} MiB" if response.body else "Content-Encoding"
                raise ClientLimit(response.unread, detail=detail)
            return cause
        if connection.certificate and self._wanted.certificate_valid_for is not None:
            expires = ssl.cert_time_to_seconds(connection.certificate["notAfter"])
            return conditions.check_certificate(self._wanted, expires - time.time())
        return None

    def _error_cause(self, exc: HttpError) -> Cause:
        if isinstance(exc, RedirectLimit):  # the target's own answer, such as a redirect to a maintenance page
            return Cause(Code.STATUS, exc.detail)
        network = network_cause(exc, self.host)
        if isinstance(exc, ClientLimit):
            underlying = (network.detail or network.code) if network else type(exc.__cause__).__name__
            return Cause(Code.CLIENT, exc.detail or underlying)
        if exc.detail:
            return Cause(Code.PROTOCOL, exc.detail)
        if any(isinstance(error, aiohttp.ClientResponseError) for error in chain(exc)):
            return Cause(Code.PROTOCOL, "≠ HTTP")
        return network or Cause(Code.CONNECTION, "EOF")
