"""HTTP transport: one connection per `HttpTransport`, with DNS lookups and the session shared between them."""

import re
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path

from comun.http.client import REDIRECTS, Response, request
from comun.http.client import parse_url as prepare
from comun.http.connection import Connection, Destination
from comun.http.errors import HttpError
from comun.secrets import mask
from experimento.system.file.schema import Put
from experimento.system.request.answers import Answer
from experimento.system.request.http_request import RequestTemplate
from experimento.system.request.session import Credentials, Session
from experimento.workload.refusals import Refusal, RefusalLog, make_refusal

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
        *,
        rotates_addresses: bool = False,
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
        self._destination = Destination(verify=not put.insecure, rotates_addresses=rotates_addresses)
        self.refusal_log = RefusalLog()
        proxy = self._destination.route(prepare(put.url)).proxy
        self.proxy = "" if proxy is None else str(proxy.origin())  # without credentials

    def __call__(self) -> HttpTransport:
        return HttpTransport(
            self._put,
            self._destination,
            self._accepted,
            self._session,
            self._template,
            redirect=self._redirect,
            refusal_log=self.refusal_log,
        )


@dataclass(slots=True)
class HttpAttempt:
    """What one request took, besides its response. Times are seconds."""

    refusals: list[Refusal] = field(default_factory=list)
    is_signed_out: bool = False  # the final response refused the credentials
    is_redirected: bool = False
    renewal: float = 0.0  # spent on renewing the session
    wasted: float = 0.0  # spent on a try of old credentials that were refused
    credentials: Credentials | None = None  # those of the final response
    sent_at: float = 0.0  # when they were sent, by `time.perf_counter`

    def record_served(self) -> None:
        if self.is_signed_out:  # the file accepts the redirect to a login page, so it was no refusal
            self.refusals.pop()
        elif self.credentials:
            self.credentials.served_at = max(self.credentials.served_at, self.sent_at)


class HttpTransport:
    """A single HTTP connection, reopened after a failure."""

    def __init__(
        self,
        put: Put,
        names: Destination,
        accepted: tuple[int, ...] = (),
        session: Session | None = None,
        template: RequestTemplate | None = None,
        *,
        redirect: str = "",
        refusal_log: RefusalLog | None = None,
    ) -> None:
        """Without a `session`, a denial is an ordinary refusal."""
        self._put = put
        self._accepted = accepted
        self._session = session or Session()
        self._redirect = redirect
        self._refusal_log = refusal_log or RefusalLog()
        self.latest = HttpAttempt()
        self._can_expire = session is not None and bool(
            session.steps or put.token or put.cookies or any(map(_CREDENTIAL.search, put.headers))
        )
        self._template = template or RequestTemplate(put, Path())
        self._url = None if "{" in self._template.table.url else prepare(put.url)
        self.connection = Connection(
            names, omit=self._template.omitted_headers, finishes_downloads=True, reads_whole=put.read_whole
        )

    @property
    def reached(self) -> bool:
        return self.connection.reached

    async def ask(self, request_id: str, values: Mapping[str, str] = {}) -> Answer:
        """Return the final response. If the session has expired, log in and send the request again.

        Raises HttpError, or SetupFailed if the first login is refused.
        """
        self.connection.reached = False
        self.connection.handshake = 0.0
        self.latest = HttpAttempt()
        credentials = self._session.credentials or await self._session.renew(None)
        old_credentials = self._refusal_log.take_old_credentials(credentials)
        response = await self._try_old(old_credentials, request_id, values) if old_credentials else None
        if response is None:
            started = time.perf_counter()
            credentials = self._session.credentials or credentials  # a login may have ended during that try
            response = await self._send(credentials, request_id, values)
            if self._may_repeat(response):
                response = await self._renew_and_repeat(response, credentials, started, request_id, values)
        self.latest.is_redirected = response.is_redirected
        diverted = response.diverted and mask(response.diverted)
        is_partial = self.connection.is_partial
        return Answer(response.status, response.body, response.headers, response.unread, diverted, is_partial)

    async def close(self) -> None:
        await self.connection.close()

    async def _try_old(self, credentials: Credentials, request_id: str, values: Mapping[str, str]) -> Response | None:
        """Send a request with replaced credentials. Return None if they were refused, and it must be sent again."""
        started = time.perf_counter()
        try:
            response = await self._send(credentials, request_id, values)
        finally:
            self._refusal_log.end_try(credentials, was_refused=self.latest.is_signed_out)
        if not self._may_repeat(response):
            return response
        self.latest.wasted = time.perf_counter() - started - self.connection.handshake
        return None

    async def _renew_and_repeat(
        self, response: Response, credentials: Credentials, started: float, request_id: str, values: Mapping[str, str]
    ) -> Response:
        """Return the final response of a request that was sent at `started`, and whose credentials were refused."""
        session = self._session
        # A login that revives the same key would hide whether it had expired, so first ask again without one.
        repeated = None
        for _repeat in range(self._refusal_log.count_repeats_before_login()):
            if session.is_replacing(credentials):
                break
            response = await self._send(credentials, request_id, values)
            if self._may_repeat(response):
                continue
            if not session.is_replacing(credentials):
                self._refusal_log.has_refused_valid = True
                return response
            repeated = response  # another user's login may have revived the key just in time

        if self.connection.stays_open:  # a server with one thread would never get to the login's connection
            await self.connection.close()
        renewed = await self._await_login(credentials) if repeated else await session.renew(credentials)
        if renewed is credentials:
            return response
        self.latest.renewal = time.perf_counter() - started
        is_same_key = credentials.is_same_key(renewed, self._put)
        self._refusal_log.has_new_keys = not is_same_key
        response = repeated or await self._send(renewed, request_id, values)
        # A key that is refused from one login to the next, and after that one too, has not expired.
        may_have_expired = credentials.has_worked or not self.latest.is_signed_out
        credentials.is_revived |= is_same_key and may_have_expired
        return response

    async def _await_login(self, credentials: Credentials) -> Credentials:
        """Return the result of a login that a request no longer needs; the old credentials if it fails."""
        try:
            return await self._session.renew(credentials)
        except HttpError:
            return credentials

    def _may_repeat(self, response: Response) -> bool:
        """Return whether a login may cure a response. If only a redirect's target was denied, the work may be done."""
        is_processed = response.diverted and response.status >= HTTPStatus.BAD_REQUEST
        return self.latest.is_signed_out and bool(self._session.steps) and not is_processed

    async def _send(self, credentials: Credentials, request_id: str, values: Mapping[str, str]) -> Response:
        url, headers, body = credentials.build(self._template, request_id, values)
        target = self._url or prepare(url)
        attempt = self.latest
        attempt.credentials = credentials
        attempt.sent_at = time.perf_counter()
        response = await request(self.connection, self._put.method, target, headers, body=body, final=self._accepted)
        attempt.is_signed_out = self._is_denied(response)
        credentials.has_worked |= not attempt.is_signed_out
        if attempt.is_signed_out:
            code = int(response.diverted.partition(" ")[0]) if response.diverted else response.status
            attempt.refusals.append(make_refusal(credentials, code))
            if self._may_repeat(response):
                self._refusal_log.add_suspect(attempt.refusals[-1])
        return response

    def _is_denied(self, response: Response) -> bool:
        if self._redirect and re.search(self._redirect, response.headers.get("Location", "")):
            return False
        is_expected = response.status in self._accepted and response.status not in REDIRECTS and not response.diverted
        return self._can_expire and not is_expected and self._session.is_signed_out(response)
