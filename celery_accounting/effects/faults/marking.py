"""Recognise the proof's own web request by its header, so that a fault hits no other."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from celery_accounting.effects.injection import FaultTally, call_marked, marked_request
from celery_accounting.effects.patching import wrap
from celery_accounting.effects.recorder import RECORDER, guard
from celery_accounting.faults import HEADER, FaultEventKind

# A module → its class of applications. Python looks `__call__` up in the class, so existing instances are covered.
WSGI_CLASSES = {"flask.app": "Flask", "django.core.handlers.wsgi": "WSGIHandler"}
ASGI_CLASSES = {"starlette.applications": "Starlette", "django.core.handlers.asgi": "ASGIHandler"}
_WSGI_HEADER = "HTTP_" + HEADER.upper().replace("-", "_")
_ASGI_HEADER = HEADER.lower().encode()


def watch_wsgi(module: Any) -> None:
    wrap(getattr(module, WSGI_CLASSES[module.__name__]), "__call__", _serve_wsgi)


def watch_asgi(module: Any) -> None:
    wrap(getattr(module, ASGI_CLASSES[module.__name__]), "__call__", _serve_asgi)


class _MarkedResponse:
    """A WSGI response, whose streamed body and `close` callbacks still belong to the request."""

    def __init__(self, response: Any, tally: FaultTally) -> None:
        self._response = response
        self._tally = tally

    def __getattr__(self, name: str) -> Any:
        return getattr(self._response, name)

    def __iter__(self) -> Iterator[bytes]:
        chunks = call_marked(self._tally, iter, self._response)
        while (chunk := call_marked(self._tally, next, chunks, None)) is not None:
            yield chunk

    def close(self) -> None:
        if hasattr(self._response, "close"):
            call_marked(self._tally, self._response.close)


def _serve_wsgi(serve: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    tally = guard(_recognise_wsgi, *args, **kwargs)
    response = call_marked(tally, serve, *args, **kwargs)
    return _MarkedResponse(response, tally) if tally else response


async def _serve_asgi(serve: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    outer_tally = marked_request.get()
    # Also for other requests, which may inherit the context of an earlier one on their connection.
    marked_request.set(guard(_recognise_asgi, *args, **kwargs))
    try:
        return await serve(*args, **kwargs)
    finally:
        # `reset` would fail for an abandoned coroutine, which is closed in another context.
        marked_request.set(outer_tally)


def _recognise_wsgi(_application: Any, environ: Any, *_args: Any, **_kwargs: Any) -> FaultTally | None:
    token = environ.get(_WSGI_HEADER)
    return _recognise_token(token) if token else None


def _recognise_asgi(_application: Any, scope: Any, *_args: Any, **_kwargs: Any) -> FaultTally | None:
    if not RECORDER.read_fault():
        return None
    for name, value in scope.get("headers", ()):
        if name.lower() == _ASGI_HEADER:
            return _recognise_token(value.decode("latin-1"))
    return None


def _recognise_token(token: str) -> FaultTally | None:
    """Return the request's tally if its token is that of the web fault in force."""
    active = RECORDER.read_fault()
    if not active or active.request.task or active.request.token != token:
        return None
    outer_tally = marked_request.get()
    if outer_tally and outer_tally.token == token:  # one application is mounted in another
        return outer_tally
    active.log(FaultEventKind.MARKED, RECORDER.process)
    return FaultTally(token)
