"""Record the HTTP calls that may change something: those of `http.client` (so requests, urllib3, boto3) and httpx."""

from __future__ import annotations

import re
from collections.abc import Callable
from hashlib import blake2b
from typing import Any
from urllib.parse import unquote_plus

from celery_accounting.effects.digests import make_unknown
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Begun,
    Caller,
    Intent,
    doubt,
    guard,
    replace,
    was_never_sent,
    watch_before,
    watch_call,
)
from celery_accounting.effects.runs import current_run
from celery_accounting.effects.targets import generalise_url

_READS = frozenset(("GET", "HEAD", "OPTIONS", "TRACE", "CONNECT", "PROPFIND", "REPORT", "SEARCH", "QUERY"))
_ACTIONS = {"POST": Action.ADD, "PATCH": Action.ADD, "PUT": Action.SET, "DELETE": Action.REMOVE}
_IDEMPOTENCY_HEADER = re.compile(r"idempoten|^paypal-request-id$|^repeatability-request-id$")
_SIGNATURE = re.compile(r"(?i)(?<=[?&])(?:x-amz-|x-goog-|signature=|expires=|sig=|se=|st=)[^&]*")  # differs each time
_MAX_BODY = 262_144  # bytes that are searched for times; the rest is compared as it is
_CALL = "_accounting_call"


class _Call:
    """One request, as it is being written."""

    def __init__(self, caller: Caller, method: str, host: str, path: str) -> None:
        self._caller, self._method, self._host, self._path = caller, method, host, path
        self._target = f"{method if method.isalpha() else '*'} {generalise_url(host, path, caller.origin.files)}"
        self._key = self._content_type = ""
        self._body, self._overflow = bytearray(), blake2b()
        self.begun: Begun | None = None
        self.is_in_body = False

    def add_header(self, name: Any, value: Any) -> None:
        name = _decode(name).lower()
        if name == "content-type":
            self._content_type = _decode(value)
        elif _IDEMPOTENCY_HEADER.search(name):
            self._key = _decode(value)

    def add_body(self, data: Any) -> None:
        if self._caller.digests:
            chunk = bytes(data) if isinstance(data, (bytes, bytearray, memoryview)) else make_unknown().encode()
            room = _MAX_BODY - len(self._body)
            self._body += chunk[:room]
            self._overflow.update(chunk[room:])

    def make_intent(self, get_status: Callable[[Any], int]) -> Intent:
        def conclude(response: Any, error: BaseException | None) -> list[Effect]:
            status = 0 if response is None else get_status(response)
            if was_never_sent(error) or 400 <= status < 500 or status in (307, 308):  # those two ask for it elsewhere
                return []
            return [self._describe()] if 0 < status < 400 else doubt([self._describe()])

        return Intent(self._caller.make_effect(EffectKind.HTTP, self._target, self._action), conclude)

    @property
    def _action(self) -> Action:
        return Action.SET if self._key else _ACTIONS.get(self._method, Action.UNSURE)

    def _describe(self) -> Effect:
        digests, url, values = self._caller.digests, self._host + _SIGNATURE.sub("", self._path), {}
        body = self._read_body()
        if self._key:
            item = digests.identify(self._host, self._key)
        elif self._action in (Action.SET, Action.REMOVE):
            item = digests.identify(url)
            values = digests.describe_fields(url, [("body", body)] if self._method == "PUT" else [])
        else:
            item = digests.identify_content(self._method, url, body)
        effect = self._caller.make_effect(EffectKind.HTTP, self._target, self._action, item, values)
        return effect._replace(content=digests.describe_words(url.replace("/", " "), body[0]))

    def _read_body(self) -> list[str]:
        text = self._body.decode("utf-8", "surrogateescape")
        if boundary := self._content_type.partition("boundary=")[2].strip('"'):  # random
            text = text.replace(boundary, "")
        text = unquote_plus(text, errors="surrogateescape") if "urlencoded" in self._content_type else text
        return [text, self._overflow.hexdigest()]


def _decode(value: Any) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)


def _start_call(method: Any, host: str, port: int | None, path: str) -> _Call | None:
    method = _decode(method).upper()
    if method in _READS or not (caller := RECORDER.find_caller()):
        return None
    if absolute := re.match(r"https?://([^/?]*)(.*)", path):  # to a proxy
        return _Call(caller, method, absolute[1], absolute[2])
    return _Call(caller, method, host if port in (None, 80, 443) else f"{host}:{port}", path)


def watch_http_client(module: Any) -> None:
    connection = module.HTTPConnection
    watch_before(connection, "putrequest", _put_request)
    watch_before(connection, "putheader", _put_header)
    watch_call(connection, "send", _send)
    watch_before(connection, "close", _close)
    replace(connection, "endheaders", _end_headers)
    replace(connection, "getresponse", _get_response)


def _put_request(connection: Any, method: Any, url: Any, *_args: Any, **_kwargs: Any) -> None:
    _close(connection)
    host, port = connection.host, connection.port
    if connection._tunnel_host:
        host, port = connection._tunnel_host, connection._tunnel_port
    setattr(connection, _CALL, _start_call(method, host, port, _decode(url)))


def _put_header(connection: Any, header: Any, *values: Any) -> None:
    if values and (call := getattr(connection, _CALL, None)):
        call.add_header(header, values[0])


def _send(connection: Any, data: Any) -> None:
    if call := getattr(connection, _CALL, None):
        if call.is_in_body:
            call.add_body(data)
        elif isinstance(data, bytes) and not data.startswith(b"CONNECT "):
            call.is_in_body = True
            call.add_body(data.partition(b"\r\n\r\n")[2])  # botocore sends a short body with the headers


def _close(connection: Any) -> None:
    """End a call whose response nobody read."""
    if (call := getattr(connection, _CALL, None)) and call.begun:
        setattr(connection, _CALL, None)
        call.begun.end()


def _end_headers(end_headers: Callable[..., Any], connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    call = getattr(connection, _CALL, None)
    if not call or not (begun := RECORDER.begin(guard(call.make_intent, lambda response: response.status))):
        return end_headers(connection, *args, **kwargs)
    try:
        result = end_headers(connection, *args, **kwargs)
    except BaseException as exc:
        is_unconnected = connection.sock is None and isinstance(exc, Exception)
        begun.end(None, ConnectionRefusedError() if is_unconnected else exc)
        raise
    call.begun = begun
    if run := current_run.get():
        run.at_end[begun] = begun.end
    return result


def _get_response(get_response: Callable[..., Any], connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    call = vars(connection).pop(_CALL, None)
    if not (call and call.begun):
        return get_response(connection, *args, **kwargs)
    response = None
    try:
        response = get_response(connection, *args, **kwargs)
        return response
    finally:
        call.begun.end(response)
        if run := current_run.get():
            run.at_end.pop(call.begun, None)


def watch_httpx(module: Any) -> None:
    watch_call(module.HTTPTransport, "handle_request", _describe_httpx)
    watch_call(module.AsyncHTTPTransport, "handle_async_request", _describe_httpx)


def _describe_httpx(_transport: Any, request: Any) -> Intent | None:
    if not (call := _start_call(request.method, request.url.host, request.url.port, _decode(request.url.raw_path))):
        return None
    for name, value in request.headers.raw:
        call.add_header(name, value)
    call.add_body(getattr(request, "_content", None))  # a stream can be read only once
    return call.make_intent(lambda response: response.status_code)
