"""Decide what an HTTP request does: whether it reads, adds something or overwrites one object."""

from __future__ import annotations

import re
from collections.abc import Callable
from hashlib import blake2b
from typing import Any
from urllib.parse import parse_qsl, unquote_plus

from celery_accounting.effects.digests import make_unknown
from celery_accounting.effects.lookups import note_reads
from celery_accounting.effects.names import is_aws_read, is_idempotency_header
from celery_accounting.effects.parts import describe_parts, describe_report
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Caller, Intent, OpenOperation, mark_unsure, was_never_sent
from celery_accounting.effects.runtime.limits import describe_wait
from celery_accounting.effects.targets import find_masked_payment, name_request

READ_METHODS = frozenset(("GET", "HEAD", "OPTIONS", "TRACE", "CONNECT", "PROPFIND", "REPORT", "SEARCH", "QUERY"))
_ACTIONS = {"POST": Action.ADD, "PATCH": Action.ADD, "PUT": Action.SET, "DELETE": Action.REMOVE}
# The query parameters of a signed URL (AWS, Google Cloud, Azure), which differ in every request.
_SIGNATURE = re.compile(r"(?i)(?<=[?&])(?:x-amz-|x-goog-|signature=|expires=|sig=|se=|st=)[^&]*")
_NO_RESPONSE = 0  # in place of a status
_SUCCESSES = range(1, 400)
_REFUSALS = frozenset((307, 308, *range(400, 500)))  # the first two ask to send the request elsewhere
_MAX_BODY = 262_144  # bytes that are searched for times; the rest is compared as it is
_UPLOAD = re.compile(r"[?&](?:uploads(?:=|&|$)|uploadId=)")  # S3's multipart upload
_UPLOAD_ID = re.compile(r"(?<=[?&])uploadId=[^&]*")
_CHUNK_FRAMING = re.compile(r"(?im)(?:\r\n)*^(?:[0-9a-f]+(?:;[^\r]*)?|x-amz-[\w-]+:[^\r]*)(?:\r\n)+")
_STRUCTURED_TYPE = re.compile(r"json|/xml|yaml|msgpack|protobuf|cbor")
_STRUCTURED_BODY = re.compile(r"""\s*(?:\{\s*"|\[\s*[\[{"\d]|[\w.\[\]-]{1,40}(?:=|: )|-?[\d.]+\s*$)""", re.ASCII)
_SNIFFED = 256  # characters of a body


class HttpCall:
    """One request, as it is being written."""

    def __init__(self, caller: Caller, method: str, host: str, path: str, timeout: float | None) -> None:
        self._timeout = timeout
        self._caller = caller
        self._method = method
        self._host = host
        self._path = path
        masked_method = method if method.isalpha() else "*"
        self._target = name_request(masked_method, host, path, caller.origin.files, RECORDER.folder)
        self._payment_word = find_masked_payment(host, path, self._target)
        self._idempotency_key = ""
        self._headers: dict[str, str] = {}
        self._body = bytearray()
        self._overflow_hash = blake2b()  # covers the bytes beyond `_MAX_BODY`
        self.operation: OpenOperation | None = None
        self.is_in_body = False  # the headers have been sent

    def add_header(self, name: Any, value: Any) -> None:
        name = decode_header(name).lower()
        self._headers[name] = decode_header(value)
        if is_idempotency_header(name):
            self._idempotency_key = decode_header(value)

    def add_body(self, data: Any) -> None:
        """Keep a chunk of the body during a proof. A stream cannot be read, so it equals no other body."""
        if not self._caller.digests or self._is_read:
            return
        is_readable = isinstance(data, (bytes, bytearray, memoryview))
        chunk = bytes(data) if is_readable else make_unknown().encode()
        room = _MAX_BODY - len(self._body)
        self._body += chunk[:room]
        self._overflow_hash.update(chunk[room:])

    def make_intent(self, get_status: Callable[[Any], int]) -> Intent | None:
        """Return the call's intent. The response's status decides whether the effect happened."""

        def conclude(response: Any, error: BaseException | None) -> list[Effect]:
            status = _NO_RESPONSE if response is None else get_status(response)
            if was_never_sent(error) or status in _REFUSALS or self._is_read:
                return []
            effects = [self._make_effect()]
            return effects if status in _SUCCESSES else mark_unsure(effects)

        preview = self._caller.make_effect(EffectKind.HTTP, self._target, self._action)
        preview = describe_wait(preview._replace(payment_word=self._payment_word), self._timeout)
        if not self._is_read:
            return Intent(preview, conclude)
        note_reads(EffectKind.HTTP, [self._target])
        return Intent(preview._replace(action=Action.CACHE, is_read=True), conclude) if RECORDER.is_in_proof() else None

    @property
    def _content_type(self) -> str:
        return self._headers.get("content-type", "")

    @property
    def _is_read(self) -> bool:
        # AWS sends reads as a POST, and names the operation in `X-Amz-Target` or in the body.
        operation = self._headers.get("x-amz-target", "").rpartition(".")[2]
        if "x-amz-date" in self._headers and self._body.startswith(b"Action="):
            operation = self._body[:_SNIFFED].decode("latin-1").removeprefix("Action=")
        aborts_upload = self._method == "DELETE" and self._is_multipart_upload
        return self._method in READ_METHODS or aborts_upload or is_aws_read(operation)

    @property
    def _is_multipart_upload(self) -> bool:
        return bool(_UPLOAD.search(self._path))

    def _is_document(self, text: str) -> bool:
        """Return whether a body is a file such as a PDF, whose bytes may differ each time that it is generated."""
        if _STRUCTURED_TYPE.search(self._content_type):
            return False
        is_text = "".join(text[:_SNIFFED].split()).isprintable()
        return not (is_text and _STRUCTURED_BODY.match(text))

    @property
    def _action(self) -> Action:
        if self._idempotency_key or self._is_multipart_upload:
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
        elif self._is_multipart_upload or (self._method == "PUT" and self._is_document(text)):
            url = _UPLOAD_ID.sub("", url)
            item = digests.identify(url)
            text = ""  # as with a file, the content is not compared
        elif self._method == "PUT":
            item = digests.identify(url)
            values = digests.describe_fields(url, [("body", body)])
        elif self._method == "DELETE":
            item = digests.identify(url)
        else:
            item = digests.identify_content(self._method, url, body)
        effect = self._caller.make_effect(EffectKind.HTTP, self._target, self._action, item, values)
        content = digests.describe_words(url.replace("/", " "), text)
        completes_upload = self._method == "POST" and _UPLOAD_ID.search(self._path)
        is_draft = self._is_multipart_upload and not completes_upload
        parts = describe_parts(digests, {"": text, "url": url})
        if digests:
            parts |= describe_report(digests, self._list_fields(text))
        effect = effect._replace(content=content, parts=parts, is_new=is_draft, payment_word=self._payment_word)
        return describe_wait(effect, self._timeout)

    def _list_fields(self, body: str) -> dict[str, str]:
        """Return the fields of the query and of a form. Any other body is one field, whose name is empty."""
        _path, _mark, query = self._path.partition("?")
        body_fields = parse_qsl(body) if "urlencoded" in self._content_type else []
        return dict([*parse_qsl(query), *(body_fields or [("", body)])])

    def _decode_body(self) -> str:
        """Return the body as text, without chunking, URL encoding and the random multipart boundary."""
        text = self._body.decode("utf-8", "surrogateescape")
        if any("chunked" in self._headers.get(name, "") for name in ("transfer-encoding", "content-encoding")):
            text = _CHUNK_FRAMING.sub("", text)
        boundary = self._content_type.partition("boundary=")[2].strip('"')
        if boundary:
            text = text.replace(boundary, "")
        if "urlencoded" in self._content_type:
            text = unquote_plus(text, errors="surrogateescape")
        return text


def decode_header(value: Any) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)
