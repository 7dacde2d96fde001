"""The ASGI entry point that `up` serves: every request goes to Flask, except for the `GET /status` shortcut.

See decision 0027 and https://asgi.readthedocs.io/en/stable/specs/www.html.
"""

from collections.abc import Awaitable, Callable
from functools import cache

from flask import Flask

from monitor.middleware import CHECKS, Guard, Wsgi, accepted, problem, with_our_headers
from monitor.serving.bridge import Asgi, Message, Receive, Send, bridge, encode_headers, environ_of
from monitor.serving.shortcut import Shortcut
from monitor.serving.threads import THREADS

__all__ = ["PLAIN", "THREADS", "Asgi", "flask_cli_app", "front"]

PLAIN = (CHECKS, "GET", b"")


def front(
    wsgi: Wsgi, *, refusal: Guard, accept: Callable[[], Awaitable[str]], beat: Callable[[object], object]
) -> Asgi:
    """Return the ASGI application that serves `wsgi` in threads.

    While `wsgi` is a `LateBound` of the unmodified application, a `GET /status` without a query is answered on the
    event loop instead: with the view's own functions, and byte for byte as the view would.
    """
    through_flask = bridge(wsgi)
    shortcut = Shortcut(wsgi, accept, refusal)

    @cache
    def our_headers() -> list[tuple[bytes, bytes]]:
        return encode_headers(with_our_headers(CHECKS, "200 OK", [], None))

    async def answer(scope: Message, receive: Receive, send: Send) -> None:
        beat(scope["server"][1])  # here too, since a user's middleware may bypass ours
        is_plain = (scope["path"], scope["method"], scope["query_string"]) == PLAIN
        if not is_plain or not shortcut(environ := environ_of(scope)) or refusal(environ):
            await through_flask(scope, receive, send)
            return
        status = 200
        try:
            body, headers = accepted(await accept())
        except Exception as exc:  # noqa: BLE001 the equivalent of Flask's error handler
            response = problem(exc)
            status, body, headers = response.status_code, response.data, list(response.headers)
        await send(
            {"type": "http.response.start", "status": status, "headers": encode_headers(headers) + our_headers()}
        )
        await send({"type": "http.response.body", "body": body})

    return answer


def flask_cli_app(wsgi: Wsgi) -> Flask:
    """Wrap a WSGI application in a Flask object: `flask run` serves nothing else."""
    wrapper = Flask(__name__, static_folder=None)
    wrapper.wsgi_app = wsgi  # type: ignore[method-assign, assignment]
    return wrapper
