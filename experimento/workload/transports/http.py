"""HTTP transport: one connection per `HttpTransport`, with DNS lookups and the session shared between them."""

import re
import time
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path

from comun.http.body import BODY_LIMIT as BODY_READ
from comun.http.client import REDIRECTS, Response, request
from comun.http.client import parse_url as prepare
from comun.http.connection import Connection, Destination
from comun.secrets import mask
from experimento.system.file.schema import Put
from experimento.system.request.answers import Answer
from experimento.system.request.http_request import RequestTemplate
from experimento.system.request.session import Credentials, Session

__all__ = ["BODY_READ", "HttpTransport", "HttpTransportFactory", "prepare"]

_CREDENTIAL = re.compile("authorization|cookie|token|csrf|xsrf|api-?key", re.IGNORECASE)  # header names


class HttpTransportFactory:
    """Factory of `HttpTransport` transports that share their DNS results and their session."""

    def __init__(
        self,
        put: Put,
        accepted: tuple[int, ...] = (),
        session: Session | None = None,
        folder: Path = Path(),
        redirect: str = "",
    ) -> None:
        """A redirect whose status is among the `accepted` ones is not followed. Files are relative to `folder`.

        A Location that matches `redirect` never means an expired session.
        Raises ConfigurationError for a bad address, file, proxy or certificate variable.
        """
        self._put = put
        self._accepted = accepted
        self._session = session
        self._redirect = redirect
        self._template = RequestTemplate(put, folder)
        self._destination = Destination(verify=not put.insecure)
        proxy = self._destination.route(prepare(put.url)).proxy
        self.proxy = "" if proxy is None else str(proxy.origin())  # without credentials

    def __call__(self) -> "HttpTransport":
        return HttpTransport(
            self._put, self._destination, self._accepted, self._session, self._template, redirect=self._redirect
        )


class HttpTransport:
    """A single HTTP connection, reopened after a failure."""

    is_signed_out = False  # the latest response refused the credentials
    delay = 0.0  # seconds that the latest request spent on renewing the session

    def __init__(
        self,
        put: Put,
        names: Destination,
        accepted: tuple[int, ...] = (),
        session: Session | None = None,
        template: RequestTemplate | None = None,
        *,
        redirect: str = "",
    ) -> None:
        """Without a `session`, a denial is an ordinary refusal."""
        self._put = put
        self._accepted = accepted
        self._session = session or Session()
        self._redirect = redirect
        self._can_expire = session is not None and bool(
            session.steps or put.token or put.cookies or any(map(_CREDENTIAL.search, put.headers))
        )
        self._template = template or RequestTemplate(put, Path())
        self._url = None if "{" in self._template.table.url else prepare(put.url)
        self._connection = Connection(
            names, omit=self._template.omitted_headers, finishes_downloads=True, reads_whole=put.read_whole
        )

    @property
    def reached(self) -> bool:
        return self._connection.reached

    async def ask(self, request_id: str, values: Mapping[str, str] = {}) -> Answer:
        """Return the final response. If the session has expired, log in and send the request again.

        Raises HttpError, or SetupFailed if the first login is refused.
        """
        self._connection.reached = False
        session = self._session
        started = time.perf_counter()
        self.delay = 0.0
        credentials = session.credentials or await session.renew(None)
        response = await self._send(credentials, request_id, values)
        self.is_signed_out = self._is_denied(response)
        may_repeat = self.is_signed_out and not (response.diverted and response.status >= HTTPStatus.BAD_REQUEST)
        if may_repeat and session.steps and (renewed := await session.renew(credentials)) is not credentials:
            # The service did not process the request, as it may have if only the redirect's target was denied.
            credentials = renewed
            self.delay = time.perf_counter() - started
            response = await self._send(credentials, request_id, values)
            self.is_signed_out = self._is_denied(response)
        credentials.has_worked |= not self.is_signed_out
        status, headers, body, unread, diverted = response[:5]
        return Answer(status, body, headers, unread, mask(diverted), self._connection.is_partial)

    async def close(self) -> None:
        await self._connection.close()

    async def _send(self, credentials: Credentials, request_id: str, values: Mapping[str, str]) -> Response:
        url, headers, body = credentials.build(self._template, request_id, values)
        target = self._url or prepare(url)
        return await request(self._connection, self._put.method, target, headers, body=body, final=self._accepted)

    def _is_denied(self, response: Response) -> bool:
        if self._redirect and re.search(self._redirect, response.headers.get("Location", "")):
            return False
        is_expected = response.status in self._accepted and response.status not in REDIRECTS and not response.diverted
        return self._can_expire and not is_expected and self._session.is_signed_out(response)
