"""Find the errors that a JSON response reports under a status of success, if the file does not check its body.

GraphQL and JSON-RPC define theirs, so such a request is not served. Any other *mark* of an error at the top level, such
as `"ok": false`, has two readings: the request failed, or it got a true report about something else. It stays accepted,
and `judgement/readings.py` judges both. A nested mark is data.
"""

import codecs
import re
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

import msgspec

from comun.http.conditions import EMPTY, is_empty, join_pointer, parse_json, value_at
from comun.i18n.language import _
from comun.text import clean
from experimento.output.echo_masking import mask_echoes
from experimento.runs.records import Record, RequestOutcome
from experimento.system.file.scaffold import format_condition, is_plain_word
from experimento.system.file.schema import Put, Request
from experimento.system.file.success_flags import find_error_key, may_mark_error
from experimento.system.request.answers import REASON_KEPT, Answer
from experimento.system.request.error_texts import find_json_message
from experimento.system.request.http_request import get_header

_JSON_START = re.compile(b"(?:%b)?" % codecs.BOM_UTF8 + rb"\s*[{\[]")
_GRAPHQL_DOCUMENT = re.compile(r"\s*(?:#.*\n\s*)*(?:(?:query|mutation|subscription|fragment)\b|\{\s*[A-Za-z_.#])")
_TOP_LEVEL = msgspec.json.Decoder(dict[str, msgspec.Raw] | list[msgspec.Raw])  # it leaves the values unparsed
_SHORT = 256  # bytes of a value, enough for any state
_LONG_VALUE = ("…",)  # stands for a longer one: it is no state, and not empty
_format_condition = lru_cache(maxsize=64, typed=True)(format_condition)  # writing TOML is slow


class _Mark(NamedTuple):
    pointer: str
    success: Any  # the value that a sound response probably has there
    message: str
    is_certain: bool  # the protocol says that the request failed


class ErrorMarkReader:
    """Judge the bodies of accepted responses. Use one reader for a whole run."""

    def __init__(self, put: Put, hide: Callable[[str], str]) -> None:
        """`hide` masks secrets in quoted text."""
        self._is_graphql = is_graphql(put)
        self._hide = hide
        self._sound_body = b""  # the latest one without a mark

    def revise(self, record: Record, answer: Answer) -> Record:
        """Return an accepted request's record as refused, with a mark, or as it was."""
        marks = self._list_marks(answer)
        if not marks:
            return record
        mark = marks[0]
        message = clean(self._hide(mark.message), REASON_KEPT)
        if all(other.is_certain for other in marks):
            reason = _("respuesta con error: {message}", message=message)
            return record._replace(outcome=RequestOutcome.REFUSED, reason=reason)
        return record._replace(reason=message, success_if=_format_condition(mark.pointer, self._choose_success(mark)))

    def is_refusal(self, answer: Answer) -> bool:
        marks = self._list_marks(answer)
        return bool(marks) and all(mark.is_certain for mark in marks)

    def _list_marks(self, answer: Answer) -> list[_Mark]:
        body = answer.body
        is_admitted_error = (answer.code or 0) >= HTTPStatus.BAD_REQUEST  # the file lists that status
        if is_admitted_error or body == self._sound_body or not _JSON_START.match(body):
            return []
        marks = list(self._iter_marks(parse_json(body))) if self._may_have_mark(body) else []
        if not marks:
            self._sound_body = body
        return marks

    def _may_have_mark(self, body: bytes) -> bool:
        """Look at the top level alone, which is several times cheaper than parsing a large body."""
        try:
            members = _TOP_LEVEL.decode(body)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:  # `parse_json` accepts more, such as NaN
            return True
        if isinstance(members, list):
            return self._is_graphql or any(b"jsonrpc" in bytes(member) for member in members[:1])
        fields = {
            key: parse_json(bytes(value)) if len(value) <= _SHORT else _LONG_VALUE
            for key, value in members.items()
            if may_mark_error(key)
        }
        return find_error_key(fields) is not None

    def _iter_marks(self, document: Any) -> Iterator[_Mark]:
        """Yield a response's mark, or one for each failed call of a batch. Any other list is data."""
        if isinstance(document, dict):
            calls = {"": document}
        elif isinstance(document, list) and (self._is_graphql or value_at(document, "/0/jsonrpc")):
            calls = {f"/{index}": call for index, call in enumerate(document) if isinstance(call, dict)}
        else:
            return
        marks = [mark for parent, call in calls.items() if (mark := self._find_mark(parent, call))]
        is_partial = len(marks) < len(calls)
        yield from (mark._replace(is_certain=False) if is_partial else mark for mark in marks)

    def _find_mark(self, parent: str, fields: Mapping[str, Any]) -> _Mark | None:
        if "jsonrpc" in fields and fields.get("error"):
            return _Mark(join_pointer(parent, "error"), EMPTY, _quote_error(fields, "error"), is_certain=True)
        if self._is_graphql and fields.get("errors"):
            has_no_data = fields.get("data") is None
            return _Mark(join_pointer(parent, "errors"), EMPTY, _quote_error(fields, "errors"), has_no_data)
        if found := find_error_key(fields):
            key, success = found
            return _Mark(join_pointer(parent, key), success, _quote_error(fields, key), is_certain=False)
        return None

    def _choose_success(self, mark: _Mark) -> Any:
        """Return what a sound response had in the mark's place: `"done"` for `"status": "error"`, for example."""
        if not self._sound_body:
            return mark.success
        usual = value_at(parse_json(self._sound_body), mark.pointer)
        if is_empty(usual):
            return EMPTY
        is_shown = (isinstance(usual, int) or is_plain_word(usual)) and mask_echoes(str(usual)) == str(usual)
        return usual if is_shown else mark.success


def reads_error_marks(request: Request) -> bool:
    """Return whether the file leaves the body open. Its own condition decides alone, also `where = {}`."""
    return not (request.checks_content or "where" in request.model_fields_set)


def is_graphql(put: Put) -> bool:
    """Return whether a request goes to `/graphql`, has that media type, or has a GraphQL document as its `query`."""
    address = urlsplit(put.url)
    if "graphql" in address.path.lower().split("/") or "graphql" in get_header(put.headers, "content-type").lower():
        return True
    body = parse_json(put.body) if isinstance(put.body, str) else put.body
    queries = [value_at(body, "/query"), value_at(body, "/0/query"), *parse_qs(address.query).get("query", ())]
    return any(isinstance(query, str) and _GRAPHQL_DOCUMENT.match(query) for query in queries)


def _quote_error(fields: Mapping[str, Any], key: str) -> str:
    """Return a text such as `ok = false (no replica)`, or only the message of an error that has one."""
    value = fields[key]
    message = find_json_message(fields, key)
    if not (isinstance(value, bool | int) or is_plain_word(value)):
        return message or key
    mark = f"{key} = {str(value).lower() if isinstance(value, bool) else value}"
    return f"{mark} ({message})" if message and message != value else mark
