"""HTTP transport: one connection per `HttpLine`, with DNS lookups shared between them."""

import json

from comun.http.body import BODY_LIMIT as BODY_READ
from comun.http.client import parse_url as prepare
from comun.http.client import request
from comun.http.connection import Connection, Destination
from experimento.system.answers import Answer
from experimento.system.schema import MARK, Put

__all__ = ["BODY_READ", "HttpLine", "HttpLines", "prepare"]


class HttpLines:
    """Factory of `HttpLine` transports that share their DNS results."""

    def __init__(self, put: Put, accepted: tuple[int, ...] = ()) -> None:
        """A redirect whose status is among the `accepted` ones is not followed.

        Raises ConfigurationError for a bad address, proxy or certificate variable.
        """
        self._put = put
        self._accepted = accepted
        self._destination = Destination()
        proxy = self._destination.route(prepare(put.url)).proxy
        self.proxy = "" if proxy is None else str(proxy.origin())  # without credentials

    def __call__(self) -> "HttpLine":
        return HttpLine(self._put, self._destination, self._accepted)


class HttpLine:
    """A single HTTP connection, reopened after a failure."""

    def __init__(self, put: Put, names: Destination, accepted: tuple[int, ...] = ()) -> None:
        self._put = put
        self._accepted = accepted
        self._body = put.body if isinstance(put.body, str) else json.dumps(put.body, default=str)
        self._url = None if MARK in put.url else prepare(put.url)
        defaults = {"Accept": "application/json", "Accept-Encoding": "identity"}
        defaults |= {"Authorization": f"Bearer {put.token}"} if put.token else {}
        defaults |= {} if isinstance(put.body, str) else {"Content-Type": "application/json"}
        given = {name.lower() for name in put.headers}
        self._defaults = {name: value for name, value in defaults.items() if name.lower() not in given}
        self._connection = Connection(names)

    @property
    def reached(self) -> bool:
        return self._connection.reached

    async def ask(self, request_id: str) -> Answer:
        """Return the final response. Raises HttpError."""
        self._connection.reached = False
        url = self._url or prepare(self._put.url.replace(MARK, request_id))
        headers = self._defaults | {name: value.replace(MARK, request_id) for name, value in self._put.headers.items()}
        body = self._body.replace(MARK, request_id) or None
        response = await request(self._connection, self._put.method, url, headers, body=body, final=self._accepted)
        return Answer(response.status, response.body, response.headers, response.unread, response.diverted)

    async def close(self) -> None:
        await self._connection.close()
