"""The front: what `up` serves. A plain check is accepted on the event loop; all other requests are Flask's, in threads.

An ASGI application, https://asgi.readthedocs.io/en/stable/specs/www.html.
"""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from string import punctuation
from typing import Any
from urllib.parse import quote

from a2wsgi import WSGIMiddleware

from monitor.door import CHECKS, NO_STORE, Environ, Guard, Start, Wsgi, accepted, problem

THREADS = 64  # of each process, for requests that wait for an answer and for all that is not a check
PLAIN = (CHECKS, "GET", b"")
# Headers that the guard looks at, as WSGI names them.
_LOOKED_AT = {
    name.lower().encode(): f"HTTP_{name.upper().replace('-', '_')}"
    for name in ("Host", "Authorization", "Purpose", "Sec-Purpose", "Sec-Fetch-Site", "Upgrade")
}
Asgi = Callable[[dict[str, Any], Any, Any], Awaitable[None]]


def _encoded(headers: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in headers]


_ALWAYS = _encoded(NO_STORE)


def front(
    wsgi: Wsgi, *, refusal: Guard, accept: Callable[[], Awaitable[str]], beat: Callable[[object], object]
) -> Asgi:
    """Return the application that a server calls; `wsgi` answers whatever is no plain check, or is refused.

    A plain check is answered as Flask's route would do it, byte for byte (`tests/component/test_front.py`), without
    Flask and without a thread for each (decision 0027).
    """

    def whole(environ: Environ, start_response: Start) -> Iterable[bytes]:
        return wsgi({**environ, "wsgi.input_terminated": True}, start_response)  # or Werkzeug reads no chunked body

    threads = WSGIMiddleware(whole, workers=THREADS)  # type: ignore[arg-type]

    async def answer(scope: dict[str, Any], receive: Any, send: Any) -> None:
        if (scope["path"], scope["method"], scope["query_string"]) != PLAIN or refusal(_looked_at(scope)):
            query = quote(scope["query_string"], safe=punctuation).encode()  # a2wsgi takes for granted that it is ASCII
            await threads({**scope, "query_string": query}, partial(_heard, receive), send)  # type: ignore[arg-type]
            return
        beat(scope["server"][1])
        status = 200
        try:
            body, headers = accepted(await accept())
        except Exception as exc:  # noqa: BLE001 what Flask's error handler is for its routes
            response = problem(exc)
            status, body, headers = response.status_code, response.data, list(response.headers)
        await send({"type": "http.response.start", "status": status, "headers": _encoded(headers) + _ALWAYS})
        await send({"type": "http.response.body", "body": body})

    return answer


async def _heard(receive: Any) -> Any:
    """Receive as a coroutine, which a2wsgi takes for granted and granian's `receive` does not return."""
    return await receive()


def _looked_at(scope: dict[str, Any]) -> Environ:
    """Return of a request what the guard looks at."""
    environ = {"PATH_INFO": scope["path"], "REMOTE_ADDR": scope["client"][0]}
    for name, value in scope["headers"]:
        if key := _LOOKED_AT.get(name):
            text = value.decode("latin-1")
            environ[key] = f"{environ[key]},{text}" if key in environ else text
    return environ
