"""Serve a WSGI application (PEP 3333) from an ASGI server, with a thread for each request in progress.

A response of known length in one chunk, which is almost every Flask response, crosses from its thread to the event
loop once. Request bodies and all other responses are streamed.
"""

import asyncio
import io
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import lru_cache
from itertools import starmap
from string import punctuation
from typing import Any, cast
from urllib.parse import quote

from comun.access import Environ
from comun.middleware import Wsgi
from monitor.serving.threads import ThreadPool

log = logging.getLogger(__name__)
Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Asgi = Callable[[Message, Receive, Send], Awaitable[None]]


class ClientGone(ConnectionError):
    """Raised in a request's thread when the client has closed the connection."""


EXTRA_ENVIRON = "monitor.environ"  # key of a scope: more entries for its WSGI environment


def wrap_in_asgi(wsgi: Wsgi, pool: ThreadPool | None = None) -> Asgi:
    """Return an ASGI application that calls `wsgi` in the threads of a pool."""
    submit = (pool or ThreadPool()).submit

    async def serve(scope: Message, receive: Receive, send: Send) -> None:
        exchange = _Exchange(wsgi, scope, receive, send)
        submit(exchange.run)
        try:
            for message in await exchange.remaining:
                await send(message)
        finally:
            exchange.abandon()

    return serve


def build_environ(scope: Message) -> Environ:
    """Return the WSGI environment of an ASGI request, without `wsgi.input`."""
    path = scope["path"]
    query = scope["query_string"]
    server = scope["server"]
    client = scope["client"]
    environ = {
        "REQUEST_METHOD": scope["method"],
        "SCRIPT_NAME": "",
        "PATH_INFO": path if path.isascii() else path.encode().decode("latin-1"),
        "QUERY_STRING": query.decode() if query.isascii() else quote(query, safe=punctuation),
        "SERVER_PROTOCOL": f"HTTP/{scope['http_version']}",
        "SERVER_NAME": server[0],
        "SERVER_PORT": str(server[1]),
        "REMOTE_ADDR": client[0],
        "REMOTE_PORT": str(client[1]),
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": scope.get("scheme", "http"),
        "wsgi.errors": sys.stderr,
        "wsgi.multithread": True,
        "wsgi.multiprocess": True,
        "wsgi.run_once": False,
    }
    if EXTRA_ENVIRON in scope:
        environ |= scope[EXTRA_ENVIRON]
    for name, value in scope["headers"]:
        if key := _environ_key(name):
            text = value.decode("latin-1")
            if key in environ:  # WSGI joins repeated headers
                separator = "; " if key == "HTTP_COOKIE" else ","
                text = f"{environ[key]}{separator}{text}"
            environ[key] = text
    return environ


def encode_headers(headers: list[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    """Convert response headers from WSGI to ASGI."""
    return list(starmap(_encode_header, headers))


@lru_cache(256)  # most headers are the same in every response
def _encode_header(name: str, value: str) -> tuple[bytes, bytes]:
    return name.lower().encode("latin-1"), value.strip().encode("latin-1")


@lru_cache(256)
def _environ_key(header: bytes) -> str | None:
    if b"_" in header:  # X_User could pose as X-User; Werkzeug's server drops such headers too
        return None
    key = header.decode("latin-1").upper().replace("-", "_")
    return key if key in ("CONTENT_TYPE", "CONTENT_LENGTH") else f"HTTP_{key}"


def _wrap_for_future(error: BaseException) -> Exception:
    """Wrap the exceptions that a future refuses, or that would stop the event loop."""
    is_ordinary = isinstance(error, Exception) and not isinstance(error, StopIteration)
    return cast(Exception, error) if is_ordinary else RuntimeError(repr(error))


class _Body(io.RawIOBase):
    """A request body, read from `next_chunk`, which returns no bytes at the end."""

    def __init__(self, next_chunk: Callable[[], bytes]) -> None:
        self._next_chunk = next_chunk
        self._unread = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        unread = self._unread or memoryview(self._next_chunk())
        size = min(len(buffer), len(unread))
        buffer[:size] = unread[:size]
        self._unread = unread[size:]
        return size


class _Exchange:
    """One request and its response. Created on the event loop; `run` is called in a thread."""

    def __init__(self, wsgi: Wsgi, scope: Message, receive: Receive, send: Send) -> None:
        self._wsgi = wsgi
        self._scope = scope
        self._receive = receive
        self._send = send
        self._loop = asyncio.get_running_loop()
        # The last messages of the response, which the thread does not wait for.
        self.remaining: asyncio.Future[list[Message]] = self._loop.create_future()
        self._start: Message | None = None
        self._length: bytes | None = None  # the response's Content-Length
        self._has_more_body = False  # part of the request's body is unread
        self._is_streaming = False  # the response's headers are on their way
        self._is_finished = False  # the thread has handed over the end of the response
        self._is_gone = False  # the connection can no longer be used
        self._watcher: asyncio.Task[None] | None = None

    def abandon(self) -> None:
        """Stop using the connection: the response is complete, or the server has cancelled the request."""
        self._is_gone = True
        if self._watcher:
            self._watcher.cancel()

    def run(self) -> None:
        """Call the application and pass on its response or its exception."""
        try:
            self._respond()
        except ClientGone:
            self._finish([])
        except BaseException as exc:
            if self._is_finished:
                log.exception("closing a response failed")
            else:  # the server logs it, and answers 500 or closes the connection
                self._finish(_wrap_for_future(exc))

    def _respond(self) -> None:
        chunks = self._wsgi(self._environ(), self._start_response)
        try:
            last = b""
            for chunk in chunks:
                is_whole_body = not self._is_streaming and b"%d" % len(chunk) == self._length
                if is_whole_body:
                    last = chunk
                    break
                self._write(chunk)
            self._finish(self._messages(last, more=False))
        finally:
            if hasattr(chunks, "close"):  # after `_finish`: the client does not wait for `call_on_close` callbacks
                chunks.close()

    def _environ(self) -> Environ:
        environ = build_environ(self._scope)
        if "HTTP_TRANSFER_ENCODING" in environ:
            environ["wsgi.input_terminated"] = True  # or Werkzeug reads no chunked body
        self._has_more_body = "HTTP_TRANSFER_ENCODING" in environ or environ.get("CONTENT_LENGTH", "0") != "0"
        environ["wsgi.input"] = io.BufferedReader(_Body(self._read)) if self._has_more_body else io.BytesIO()
        return environ

    def _read(self) -> bytes:
        while self._has_more_body:
            message = self._on_loop(self._next_message())
            if message["type"] == "http.disconnect":
                raise ClientGone
            self._has_more_body = message.get("more_body", False)
            if chunk := message.get("body"):
                return bytes(chunk)
        return b""

    def _start_response(
        self, status: str, headers: list[tuple[str, str]], exc_info: Any = None
    ) -> Callable[[bytes], None]:
        if exc_info and self._is_streaming:  # too late to replace the headers
            raise exc_info[1].with_traceback(exc_info[2])
        encoded = encode_headers(headers)
        self._start = {"type": "http.response.start", "status": int(status[:3]), "headers": encoded}
        self._length = dict(encoded).get(b"content-length")
        return self._write

    def _write(self, chunk: bytes) -> None:
        if self._is_gone:
            raise ClientGone
        if chunk:
            self._on_loop(self._stream(self._messages(chunk, more=True)))

    def _messages(self, chunk: bytes, *, more: bool) -> list[Message]:
        body = {"type": "http.response.body", "body": chunk, "more_body": more}
        if self._is_streaming:
            return [body]
        if self._start is None:
            raise RuntimeError("the WSGI application did not call start_response")
        self._is_streaming = True
        return [self._start, body]

    def _on_loop[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def _finish(self, outcome: list[Message] | Exception) -> None:
        self._is_finished = True
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._resolve, outcome)

    # The remaining methods run on the event loop.

    def _resolve(self, outcome: list[Message] | Exception) -> None:
        if self.remaining.done():
            return
        if isinstance(outcome, Exception):
            self.remaining.set_exception(outcome)
        else:
            self.remaining.set_result(outcome)

    async def _next_message(self) -> Message:
        return await self._receive()  # granian's `receive` returns an awaitable, not a coroutine

    async def _stream(self, messages: list[Message]) -> None:
        # Without the watcher an endless response would keep its thread after the client has left.
        if self._watcher is None and not self._has_more_body:
            self._watcher = self._loop.create_task(self._watch_for_disconnect())
        for message in messages:
            await self._send(message)

    async def _watch_for_disconnect(self) -> None:
        while (await self._receive())["type"] != "http.disconnect":
            pass
        self._is_gone = True
