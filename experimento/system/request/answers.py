"""Interpret a response: decide whether the request was accepted and extract its id."""

import json
import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from comun.http.conditions import MISSING, decode_text, find_mismatch, parse_json, value_at
from comun.i18n.language import _
from comun.messages import Hop
from comun.text import clean
from experimento.runs.records import RequestOutcome
from experimento.system.file.schema import Id, Request

REASON_KEPT = 200  # characters
_VALUE_KEPT = 60  # characters
ACCEPTED = 202  # RFC 9110: accepted even if the response has no id
_ORIGINAL_BODY = {"status": Hop.REQUESTED.message()}  # the original experiment accepts a check without giving an id
_PLAIN_SEGMENT = re.compile(r"[a-z#._-]{0,15}")
_DEFAULT_STATUSES = (0, 200, 201, ACCEPTED, 204)  # 0 is a command's exit code


class Answer(NamedTuple):
    """A response. `code` is the HTTP status or the command's exit code, and None for a published task."""

    code: int | None
    body: bytes = b""
    headers: Mapping[str, str] = {}
    unread: str = ""  # why the body is incomplete, if it exceeded the client's limits
    diverted: str = ""  # a redirect that may have led to another resource, such as a login page
    is_partly_read: bool = False  # the client left before the end of the body, which may have broken later


def read_answer(
    answer: Answer, asked: Request, made: str = "", hide: Callable[[str], str] = str
) -> tuple[RequestOutcome, str | None, str | None]:
    """Return a response's outcome, the request id and the reason if it was not accepted.

    `made` is the client-generated id. Without one, the id is read from the response, even if the request was refused.
    The outcome is UNKNOWN when a client-side limit prevents a decision. `hide` masks secrets in quoted text.
    """
    code = answer.code
    is_accepted = is_accepting(code, asked)
    needs_document = asked.where or not made or not is_accepted
    document = parse_json(answer.body) if needs_document else None
    request_id = made or _extract_id(asked.id, answer, document) or None
    if is_accepted and (doubt := _find_doubt(answer, asked, request_id)):
        return RequestOutcome.UNKNOWN, request_id, describe_client_limit(doubt)
    if is_accepted and (mismatch := _describe_mismatch(answer, asked, document, hide)):
        return RequestOutcome.REFUSED, request_id, mismatch
    if is_accepted:
        if asked.id and asked.id.task and not request_id:
            return (
                RequestOutcome.REFUSED,
                None,
                _("{code}, pero ningún diario vio publicar «{task}»", code=code, task=asked.id.task),
            )
        if request_id or code == ACCEPTED or document == _ORIGINAL_BODY:
            return RequestOutcome.ACCEPTED, request_id, None
        return RequestOutcome.REFUSED, None, _("{code} sin el id de una consulta", code=code)
    detail = next((value for key in ("detail", "title") if (value := value_at(document, f"/{key}"))), None)
    why = clean(f"{code}: {hide(str(detail))}", REASON_KEPT) if detail else _("respuesta {code}", code=code)
    return RequestOutcome.REFUSED, request_id, why


def is_accepting(code: int | None, asked: Request) -> bool:
    """Return whether a status or exit code means accepted. A published task has none."""
    return code is None or code in (asked.status or _DEFAULT_STATUSES)


def describe_client_limit(why: object) -> str:
    """Return the reason recorded for a request that ended at a client-side limit."""
    return clean(_("límite del cliente: {why}", why=why), REASON_KEPT)


def _describe_mismatch(answer: Answer, table: Request, document: Any, hide: Callable[[str], str]) -> str:
    """Return how a response differs from `where`, `redirect` and `text`, or ""."""
    if table.where and (mismatch := find_mismatch(table.where, document)):
        values = None if mismatch.actual is MISSING else mismatch.actual, mismatch.expected
        actual, expected = (clean(hide(json.dumps(value, ensure_ascii=False)), _VALUE_KEPT) for value in values)
        return _("respuesta incorrecta: {pointer} es {actual} y se esperaba {expected}",
                 pointer=mismatch.pointer, actual=actual, expected=expected)  # fmt: skip
    if table.redirect and not re.search(table.redirect, extract_value(answer, header="Location")):
        return _describe_wrong_redirect(hide(extract_value(answer, header="Location")), table.redirect)
    if table.text and not re.search(table.text, decode_text(answer.body)):
        return _("respuesta incorrecta: no contiene «{pattern}»", pattern=clean(hide(table.text), _VALUE_KEPT))
    return ""


def _describe_wrong_redirect(location: str, pattern: str) -> str:
    """Quote the pattern or, if it is too long to read, the plain words of the path. The rest may be a secret."""
    if len(pattern) <= _VALUE_KEPT or not location:
        return _("respuesta incorrecta: no redirige a «{pattern}»", pattern=clean(pattern, _VALUE_KEPT))
    path, query_mark, _query = re.sub(r"^[^/]*//[^/?]*", "", location).partition("?")
    words = [segment if _PLAIN_SEGMENT.fullmatch(segment) else "…" for segment in path.split("/")]
    shown = "/".join(words) + ("?…" if query_mark else "")
    return _("respuesta incorrecta: redirige a {path}, que «redirect» no admite", path=clean(shown, _VALUE_KEPT))


def _find_doubt(answer: Answer, table: Request, request_id: str | None) -> str:
    """Return why a response with a success status cannot be judged, or "" if it can."""
    lacks_id = (
        table.id is not None and not (table.id.header or table.id.task) and not request_id and answer.code != ACCEPTED
    )
    if answer.unread and (table.where or table.text or lacks_id):
        return answer.unread
    if (
        answer.diverted
        and not (table.where or table.text)
        and (table.id is None or (answer.code == ACCEPTED and not request_id))
    ):
        return _(
            "no juzga una redirección ({to}). Corrija url. Solo si es el éxito, use status, where o text en [request]",
            to=answer.diverted,
        )
    return ""


def extract_value(answer: Answer, pointer: str = "", header: str = "", text: str = "", document: Any = None) -> str:
    """Return the value at a JSON pointer, in a header or in the body, narrowed by the expression `text`; or "".

    `document` is the parsed body, if the caller has it.
    """
    if pointer:
        field = value_at(parse_json(answer.body) if document is None else document, pointer)
        value = str(field) if isinstance(field, str | int) and not isinstance(field, bool) else ""
    elif header:
        value = next((value for name, value in answer.headers.items() if name.lower() == header.lower()), "")
    else:
        value = decode_text(answer.body)
    value = search_first_group(text, value) if text else value
    return value.encode(errors="backslashreplace").decode()  # lone surrogates cannot be written as UTF-8


def search_first_group(expression: str, text: str) -> str:
    """Return the first group of an expression's first match, or the whole match if it has no groups; or ""."""
    match = re.search(expression, text)
    return "" if match is None else (match[1] or "") if match.re.groups else match[0]


def _extract_id(table: Id | None, answer: Answer, document: Any) -> str:
    if table is None or table.task:
        return ""
    text = extract_value(answer, table.pointer, table.header, table.text, document)
    return text if not table.like or re.fullmatch(table.like, text) else ""
