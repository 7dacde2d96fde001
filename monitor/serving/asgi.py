"""The ASGI entry point that `up` serves: every request goes to Flask, except for the `GET /status` shortcut.

See decision 0027 and https://asgi.readthedocs.io/en/stable/specs/www.html.
"""

from collections.abc import Callable

from flask import Flask

from comun.middleware import CHECKS, Wsgi
from monitor.check_view import EARLIER_OUTCOME, Accept
from monitor.serving.bridge import (
    EXTRA_ENVIRON,
    Asgi,
    Message,
    Receive,
    Send,
    build_environ,
    encode_headers,
    wrap_in_asgi,
)
from monitor.serving.shortcut import Shortcut

PLAIN = (CHECKS, "GET", b"")


def make_asgi_app(wsgi: Wsgi, *, accept: Accept, beat: Callable[[object], object], has_shortcut: bool = True) -> Asgi:
    """Return the ASGI application that serves `wsgi` in threads.

    While `wsgi` is a `LateBound` of an application without extensions, a `GET /status` without a query is answered on
    the event loop instead. The shortcut uses the application's own guard.
    """
    through_flask = wrap_in_asgi(wsgi)
    shortcut = Shortcut(wsgi, accept) if has_shortcut else None

    async def serve(scope: Message, receive: Receive, send: Send) -> None:
        _host, port = scope["server"]
        beat(port)  # here too, since a user's middleware may bypass ours
        is_plain = (scope["path"], scope["method"], scope["query_string"]) == PLAIN
        if is_plain and shortcut:
            environ = build_environ(scope)
            response = await shortcut.respond(environ) if shortcut(environ) else None
            if response:
                body, headers = response
                await send({"type": "http.response.start", "status": 200, "headers": encode_headers(headers)})
                await send({"type": "http.response.body", "body": body})
                return
            if EARLIER_OUTCOME in environ:  # Flask must not accept a second check for this request
                scope = {**scope, EXTRA_ENVIRON: {EARLIER_OUTCOME: environ[EARLIER_OUTCOME]}}
        await through_flask(scope, receive, send)

    return serve


def make_flask_cli_app(wsgi: Wsgi) -> Flask:
    """Wrap a WSGI application in a Flask object: `flask run` serves nothing else."""
    wrapper = Flask(__name__, static_folder=None)
    wrapper.wsgi_app = wsgi  # type: ignore[method-assign, assignment]
    return wrapper
