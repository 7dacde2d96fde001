"""Record the HTTP calls that may change something. During a proof, also the reads.

This watches httpx and `http.client`, which requests, urllib3 and boto3 use.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from typing import Any

from celery_accounting.effects.faults.http_faults import block_request, get_read_timeout, lose_response
from celery_accounting.effects.integrations.http_effects import READ_METHODS, HttpCall, decode_header
from celery_accounting.effects.modules import get_module_name
from celery_accounting.effects.patching import watch_before, watch_call, wrap
from celery_accounting.effects.recorder import RECORDER, Intent, guard
from celery_accounting.effects.runs import current_run

_ABSOLUTE_URL = re.compile(r"https?://(?P<host>[^/?]*)(?P<path>.*)")
_DEFAULT_PORTS = (None, 80, 443)
_MAX_CLIENT_FRAMES = 24  # searched for urllib3's pool, above a call of `putrequest`
_CALL = "_accounting_call"  # the attribute of a connection that holds its current `HttpCall`


def _start_call(method: Any, host: str, port: int | None, path: str, timeout: float | None) -> HttpCall | None:
    """Return a new call, or None if the request is not recorded."""
    method = decode_header(method).upper()
    if method in READ_METHODS and not RECORDER.is_in_proof():
        return None
    caller = RECORDER.find_caller()
    if not caller:
        return None
    if url := _ABSOLUTE_URL.match(path):  # the request goes through a proxy
        host, path = url.group("host", "path")
    elif port not in _DEFAULT_PORTS:
        host = f"{host}:{port}"
    return HttpCall(caller, method, host, path, timeout)


def watch_http_client(module: Any) -> None:
    connection = module.HTTPConnection
    watch_before(connection, "putrequest", _note_request)
    watch_before(connection, "putheader", _note_header)
    watch_call(connection, "send", _note_sent_data)
    watch_before(connection, "close", _end_unanswered_call)
    wrap(connection, "endheaders", _end_headers)
    wrap(connection, "getresponse", _get_response)


def _note_request(connection: Any, method: Any, url: Any, *_args: Any, **_kwargs: Any) -> None:
    """Attach a new call to a connection, in place of its previous one."""
    _end_unanswered_call(connection)
    timeout = _find_timeout(connection)
    if connection._tunnel_host:
        call = _start_call(method, connection._tunnel_host, connection._tunnel_port, decode_header(url), timeout)
    else:
        call = _start_call(method, connection.host, connection.port, decode_header(url), timeout)
    setattr(connection, _CALL, call)


def _find_timeout(connection: Any) -> float | None:
    """Return the timeout that a connection's socket will have while it waits for the response."""
    if timeouts := _find_urllib3_timeouts():
        timeout = timeouts.read_timeout
    elif connection.sock:
        timeout = connection.sock.gettimeout()
    else:
        timeout = connection.timeout
    is_default = timeout is not None and not isinstance(timeout, (int, float))
    if is_default:
        timeout = sys.modules["socket"].getdefaulttimeout()
    return None if timeout is None else float(timeout)


def _find_urllib3_timeouts() -> Any:
    """Return the `Timeout` of the call that urllib3 is making. Its socket gets the read timeout only after sending."""
    frame = sys._getframe()
    for _depth in range(_MAX_CLIENT_FRAMES):
        if frame.f_code.co_name == "_make_request" and get_module_name(frame).endswith("urllib3.connectionpool"):
            return frame.f_locals.get("timeout_obj")
        if not frame.f_back:
            break
        frame = frame.f_back
    return None


def _note_header(connection: Any, header: Any, *values: Any) -> None:
    call = getattr(connection, _CALL, None)
    if call and values:
        call.add_header(header, values[0])


def _note_sent_data(connection: Any, data: Any) -> None:
    """Add what a connection sends to its call's body, skipping the headers and a proxy's `CONNECT`."""
    call = getattr(connection, _CALL, None)
    if not call:
        return
    if call.is_in_body:
        call.add_body(data)
    elif isinstance(data, bytes) and not data.startswith(b"CONNECT "):
        call.is_in_body = True
        _headers, _blank_line, body = data.partition(b"\r\n\r\n")
        call.add_body(body)  # botocore sends a short body with the headers


def _end_unanswered_call(connection: Any) -> None:
    """End the operation of a call whose response nobody read."""
    call = getattr(connection, _CALL, None)
    if call and call.operation:
        setattr(connection, _CALL, None)
        call.operation.end()


def _end_headers(end_headers: Callable[..., Any], connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Begin the operation, and send the request. The operation ends with the response, or with the run."""
    call = getattr(connection, _CALL, None)
    if not call:
        return end_headers(connection, *args, **kwargs)
    intent = guard(call.make_intent, lambda response: response.status)
    operation = RECORDER.begin(intent)
    if not operation:
        return end_headers(connection, *args, **kwargs)
    try:
        if operation.injection:
            block_request(connection, operation.injection)
        result = end_headers(connection, *args, **kwargs)
    except BaseException as exc:
        if connection.sock is None and isinstance(exc, Exception):  # it never connected
            operation.end(error=ConnectionRefusedError())
        else:
            operation.end(error=exc)
        raise
    call.operation = operation
    if run := current_run.get():
        run.at_end[operation] = operation.end
    return result


def _get_response(get_response: Callable[..., Any], connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Read the response, and end the call's operation with it."""
    call = vars(connection).pop(_CALL, None)
    if not call or not call.operation:
        return get_response(connection, *args, **kwargs)
    response = None
    try:
        if call.operation.injection:
            lose_response(connection, call.operation.injection)
        response = get_response(connection, *args, **kwargs)
        return response
    finally:
        call.operation.end(response)
        if run := current_run.get():
            run.at_end.pop(call.operation, None)


def watch_httpx(module: Any) -> None:
    watch_call(module.HTTPTransport, "handle_request", _describe_httpx)
    watch_call(module.AsyncHTTPTransport, "handle_async_request", _describe_httpx)


def _describe_httpx(_transport: Any, request: Any) -> Intent | None:
    url = request.url
    call = _start_call(request.method, url.host, url.port, decode_header(url.raw_path), get_read_timeout(request))
    if not call:
        return None
    for name, value in request.headers.raw:
        call.add_header(name, value)
    call.add_body(getattr(request, "_content", None))  # a stream can be read only once
    return call.make_intent(lambda response: response.status_code)
