"""Make an HTTP call fail at its connection, so that the client's own translation and retries run.

`http_calls` uses the first functions for `http.client`. The rest watch httpcore, the layer below httpx.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, nullcontext
from importlib import import_module
from types import SimpleNamespace
from typing import Any

from celery_accounting.effects.injection import Injection
from celery_accounting.effects.patching import wrap
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import current_injection
from celery_accounting.effects.runtime.limits import ends_in_timeout, request_limit, wait_for_limit
from celery_accounting.effects.runtime.sockets import INSTANT, DeadSocket, make_refusal, refuse_connections
from celery_accounting.faults import Fault

_UNAVAILABLE = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
_DISCONNECTED = "Server disconnected without sending a response."  # httpcore's message


def block_request(connection: Any, injection: Injection) -> None:
    """Keep the request that `http.client` is about to send from its server, if the fault asks for that."""
    if injection.fault.loses_answer or not injection.take():
        return
    injection.true_outcome = (None, make_refusal())
    if injection.fault is Fault.UNAVAILABLE:
        _replace_socket(connection, DeadSocket(answer=_UNAVAILABLE))
        return
    _replace_socket(connection, None)
    connection._buffer.clear()  # the headers, which would otherwise precede those of the next request
    with refuse_connections():
        connection.connect()
    _replace_socket(connection, None)  # a subclass has connected without Python's sockets
    raise make_refusal()


def lose_response(connection: Any, injection: Injection) -> None:
    """Take the server's response before `http.client` reads it, if the fault asks for that."""
    if not injection.fault.loses_answer or not connection.sock or not injection.take():
        return
    timeout = connection.sock.gettimeout()
    try:
        with connection.response_class(connection.sock, method=connection._method) as response:
            response.begin()
        injection.true_outcome = (response, None)
    finally:
        _replace_socket(connection, DeadSocket(times_out=ends_in_timeout(injection, timeout)))
    wait_for_limit(injection, timeout)


def _replace_socket(connection: Any, replacement: DeadSocket | None) -> None:
    if connection.sock:
        connection.sock.close()
    connection.sock = replacement


def watch_httpcore(module: Any) -> None:
    if not hasattr(module, "SyncBackend"):  # an old version, whose faults are reported as unsupported
        return
    for method in ("connect_tcp", "connect_unix_socket"):
        wrap(module.SyncBackend, method, _connect)
        wrap(module._backends.auto.AutoBackend, method, _connect_async)
    wrap(module.HTTP11Connection, "_send_request_headers", _send_headers)
    wrap(module.AsyncHTTP11Connection, "_send_request_headers", _send_headers)
    wrap(module.HTTP11Connection, "_receive_response_headers", _receive_headers)
    wrap(module.AsyncHTTP11Connection, "_receive_response_headers", _receive_headers_async)


class _UnavailableStream:
    """Stands in for httpcore's network stream: it sends nothing, and answers with a 503."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, *_args: Any, **_kwargs: Any) -> Any:
        return None

    def read(self, *_args: Any, **_kwargs: Any) -> Any:
        return _UNAVAILABLE


class _AsyncUnavailableStream(_UnavailableStream):
    async def write(self, *_args: Any, **_kwargs: Any) -> None:
        return None

    async def read(self, *_args: Any, **_kwargs: Any) -> bytes:
        return _UNAVAILABLE


def _get_injection(*faults: Fault) -> Injection | None:
    """Return the injection of the HTTP call in progress, if it has one of these faults."""
    injection = current_injection.get()
    if injection and injection.fault in faults and injection.site.startswith(EffectKind.HTTP):
        return injection
    return None


def _refuse_if_requested() -> AbstractContextManager[None]:
    injection = _get_injection(Fault.REFUSED)
    return refuse_connections() if injection and injection.take() else nullcontext()


def _connect(connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    with _refuse_if_requested():
        return connect(*args, **kwargs)


async def _connect_async(connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    with _refuse_if_requested():
        return await connect(*args, **kwargs)


def _send_headers(send: Callable[..., Any], connection: Any, request: Any) -> Any:
    """Keep a request from its server, if the fault asks for that. The asynchronous client awaits the result."""
    refusal = _get_injection(Fault.REFUSED)
    is_kept_alive = refusal and not refusal.was_consulted and connection._request_count > 1
    if is_kept_alive:
        raise sys.modules["httpcore"].ConnectionNotAvailable  # the pool closes it, and tries to open another
    injection = _get_injection(Fault.UNAVAILABLE)
    if injection and request.method != b"CONNECT" and injection.take():
        injection.true_outcome = (None, make_refusal())
        stream_class = _AsyncUnavailableStream if hasattr(connection, "aclose") else _UnavailableStream
        connection._network_stream = stream_class(connection._network_stream)
    return send(connection, request)


def _receive_headers(receive: Callable[..., Any], connection: Any, request: Any) -> Any:
    head = receive(connection, request)
    injection = _lose_head(request, head)
    if not injection:
        return head
    timeout = get_read_timeout(request)
    httpcore = sys.modules["httpcore"]
    wait_for_limit(injection, timeout)
    if ends_in_timeout(injection, timeout):
        with closing(DeadSocket(times_out=True)) as silent_socket:
            httpcore._backends.sync.SyncStream(silent_socket).read(1, INSTANT)
    raise httpcore.RemoteProtocolError(_DISCONNECTED)


async def _receive_headers_async(receive: Callable[..., Any], connection: Any, request: Any) -> Any:
    head = await receive(connection, request)
    injection = _lose_head(request, head)
    if not injection:
        return head
    timeout = get_read_timeout(request)
    backend = import_module("httpcore._backends.anyio")
    for seconds in request_limit(injection, timeout):
        await backend.anyio.sleep(seconds)
    if ends_in_timeout(injection, timeout):
        silent_stream = SimpleNamespace(receive=lambda **_options: backend.anyio.sleep_forever())
        await backend.AnyIOStream(silent_stream).read(1, INSTANT)
    raise sys.modules["httpcore"].RemoteProtocolError(_DISCONNECTED)


def _lose_head(request: Any, head: tuple[Any, ...]) -> Injection | None:
    """Return the fault, if the caller must not get a response. Keep the response's status for the record."""
    injection = _get_injection(*(fault for fault in Fault if fault.loses_answer))
    if not injection or request.method == b"CONNECT" or not injection.take():
        return None
    injection.true_outcome = (SimpleNamespace(status_code=head[1]), None)
    return injection


def get_read_timeout(request: Any) -> float | None:
    """Return the seconds for which a request of httpx or httpcore waits for its response."""
    timeout: float | None = request.extensions.get("timeout", {}).get("read")
    return timeout
