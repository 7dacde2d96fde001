"""Record the HTTP calls that may change something. During a proof, also the reads that can hang.

This watches httpx and `http.client`, which requests, urllib3 and boto3 use.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Any
from urllib.parse import unquote_plus

from celery_accounting.effects.digests import make_unknown
from celery_accounting.effects.faults.hangs import find_unlimited_run
from celery_accounting.effects.faults.http_faults import block_request, has_read_timeout, lose_response
from celery_accounting.effects.modules import get_module_name
from celery_accounting.effects.patching import watch_before, watch_call, wrap
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Caller,
    Intent,
    OpenOperation,
    guard,
    mark_unsure,
    was_never_sent,
)
from celery_accounting.effects.runs import Run, current_run
from celery_accounting.effects.targets import name_request

_READS = frozenset(("GET", "HEAD", "OPTIONS", "TRACE", "CONNECT", "PROPFIND", "REPORT", "SEARCH", "QUERY"))
_ACTIONS = {"POST": Action.ADD, "PATCH": Action.ADD, "PUT": Action.SET, "DELETE": Action.REMOVE}
_IDEMPOTENCY_HEADER = re.compile(r"idempoten|^paypal-request-id$|^repeatability-request-id$")
# The query parameters of a signed URL (AWS, Google Cloud, Azure), which differ in every request.
_SIGNATURE = re.compile(r"(?i)(?<=[?&])(?:x-amz-|x-goog-|signature=|expires=|sig=|se=|st=)[^&]*")
_ABSOLUTE_URL = re.compile(r"https?://(?P<host>[^/?]*)(?P<path>.*)")
_DEFAULT_PORTS = (None, 80, 443)
_NO_RESPONSE = 0  # in place of a status
_SUCCESSES = range(1, 400)
_REFUSALS = frozenset((307, 308, *range(400, 500)))  # the first two ask to send the request elsewhere
_MAX_BODY = 262_144  # bytes that are searched for times; the rest is compared as it is
_MAX_CLIENT_FRAMES = 24  # searched for urllib3's pool, above a call of `putrequest`
_CALL = "_accounting_call"  # the attribute of a connection that holds its current `_Call`


class _Call:
    """One request, as it is being written."""

    def __init__(self, caller: Caller, method: str, host: str, path: str, *, can_hang: bool) -> None:
        self._can_hang = can_hang
        self._caller = caller
        self._method = method
        self._host = host
        self._path = path
        masked_method = method if method.isalpha() else "*"
        self._target = name_request(masked_method, host, path, caller.origin.files, RECORDER.folder)
        self._idempotency_key = ""
        self._content_type = ""
        self._body = bytearray()
        self._overflow_hash = blake2b()  # covers the bytes beyond `_MAX_BODY`
        self.operation: OpenOperation | None = None
        self.is_in_body = False  # the headers have been sent

    def add_header(self, name: Any, value: Any) -> None:
        name = _decode(name).lower()
        if name == "content-type":
            self._content_type = _decode(value)
        elif _IDEMPOTENCY_HEADER.search(name):
            self._idempotency_key = _decode(value)

    def add_body(self, data: Any) -> None:
        """Keep a chunk of the body during a proof. A stream cannot be read, so it equals no other body."""
        if not self._caller.digests:
            return
        is_readable = isinstance(data, (bytes, bytearray, memoryview))
        chunk = bytes(data) if is_readable else make_unknown().encode()
        room = _MAX_BODY - len(self._body)
        self._body += chunk[:room]
        self._overflow_hash.update(chunk[room:])

    def make_intent(self, get_status: Callable[[Any], int]) -> Intent:
        """Return the call's intent. The response's status decides whether the effect happened."""

        def conclude(response: Any, error: BaseException | None) -> list[Effect]:
            status = _NO_RESPONSE if response is None else get_status(response)
            if was_never_sent(error) or status in _REFUSALS:
                return []
            effects = [self._make_effect()]
            return effects if status in _SUCCESSES else mark_unsure(effects)

        preview = self._caller.make_effect(EffectKind.HTTP, self._target, self._action)
        return Intent(preview._replace(can_hang=self._can_hang), conclude)

    def note_hanging_read(self, run: Run) -> None:
        """Record that this read has no timeout, once for each site and run."""
        effect = self._caller.make_effect(EffectKind.HTTP, self._target, Action.CACHE)
        if effect.site not in run.hanging_reads:
            run.hanging_reads.add(effect.site)
            RECORDER.note_read(effect._replace(can_hang=True), run)

    @property
    def _action(self) -> Action:
        if self._idempotency_key:
            return Action.SET
        return _ACTIONS.get(self._method, Action.UNSURE)

    def _make_effect(self) -> Effect:
        """Return the effect of the complete request, identified by its key, its URL or its content."""
        digests = self._caller.digests
        url = self._host + _SIGNATURE.sub("", self._path)
        text = self._decode_body()
        body = [text, self._overflow_hash.hexdigest()]
        values = {}
        if self._idempotency_key:
            item = digests.identify(self._host, self._idempotency_key)
        elif self._method == "PUT":
            item = digests.identify(url)
            values = digests.describe_fields(url, [("body", body)])
        elif self._method == "DELETE":
            item = digests.identify(url)
        else:
            item = digests.identify_content(self._method, url, body)
        effect = self._caller.make_effect(EffectKind.HTTP, self._target, self._action, item, values)
        content = digests.describe_words(url.replace("/", " "), text)
        return effect._replace(content=content, can_hang=self._can_hang)

    def _decode_body(self) -> str:
        """Return the body as text, without URL encoding and without the random multipart boundary."""
        text = self._body.decode("utf-8", "surrogateescape")
        boundary = self._content_type.partition("boundary=")[2].strip('"')
        if boundary:
            text = text.replace(boundary, "")
        if "urlencoded" in self._content_type:
            text = unquote_plus(text, errors="surrogateescape")
        return text


def _decode(value: Any) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)


def _start_call(method: Any, host: str, port: int | None, path: str, has_timeout: Callable[[], bool]) -> _Call | None:
    """Return a new call, or None if the request only reads or does not count as an effect."""
    method = _decode(method).upper()
    unlimited_run = find_unlimited_run()
    can_hang = unlimited_run is not None and not has_timeout()
    if method in _READS and not can_hang:
        return None
    caller = RECORDER.find_caller()
    if not caller:
        return None
    if url := _ABSOLUTE_URL.match(path):  # the request goes through a proxy
        host, path = url.group("host", "path")
    elif port not in _DEFAULT_PORTS:
        host = f"{host}:{port}"
    call = _Call(caller, method, host, path, can_hang=can_hang)
    if unlimited_run and method in _READS:
        call.note_hanging_read(unlimited_run)
        return None
    return call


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
    has_timeout = partial(_will_time_out, connection)
    if connection._tunnel_host:
        call = _start_call(method, connection._tunnel_host, connection._tunnel_port, _decode(url), has_timeout)
    else:
        call = _start_call(method, connection.host, connection.port, _decode(url), has_timeout)
    setattr(connection, _CALL, call)


def _will_time_out(connection: Any) -> bool:
    """Return whether a connection's socket will have a timeout while it waits for the response."""
    if timeouts := _find_urllib3_timeouts():
        timeout = timeouts.read_timeout
    elif connection.sock:
        timeout = connection.sock.gettimeout()
    else:
        timeout = connection.timeout
    is_default = timeout is not None and not isinstance(timeout, (int, float))
    if is_default:
        timeout = sys.modules["socket"].getdefaulttimeout()
    return timeout is not None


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
    call = _start_call(request.method, url.host, url.port, _decode(url.raw_path), partial(has_read_timeout, request))
    if not call:
        return None
    for name, value in request.headers.raw:
        call.add_header(name, value)
    call.add_body(getattr(request, "_content", None))  # a stream can be read only once
    return call.make_intent(lambda response: response.status_code)
