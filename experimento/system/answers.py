"""Interpret a response: decide whether the request was accepted and extract its id."""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from comun.i18n.language import _
from comun.text import clean
from experimento.runs.records import Outcome
from experimento.system.schema import Id, Request, Scalar

REASON_KEPT = 200  # characters
ACCEPTED = 202  # RFC 9110: accepted even if the response has no id
_USUAL = (0, 200, 201, ACCEPTED, 204)  # 0 is a command's exit code


class Answer(NamedTuple):
    """A response. `code` is the HTTP status or the command's exit code, and None for a published task."""

    code: int | None
    body: bytes = b""
    headers: Mapping[str, str] = {}
    unread: str = ""  # why the body is incomplete, if it exceeded the client's limits
    diverted: str = ""  # a redirect that may have led to another resource, such as a login page


def read_answer(answer: Answer, asked: Request, made: str = "") -> tuple[Outcome, str | None, str | None]:
    """Return a response's outcome, the request id and the reason if it was not accepted.

    `made` is the client-generated id. Without one, the id is read from the response, even if the request was refused.
    The outcome is UNKNOWN when a client-side limit prevents a decision.
    """
    code, document = answer.code, _json(answer.body)
    request_id = made or _id(asked.id, answer, document) or None
    is_good = code is None or code in (asked.status or _USUAL)
    if is_good and (doubt := _doubt(answer, asked, request_id)):
        return Outcome.UNKNOWN, request_id, client_limit(doubt)
    if is_good and stands(asked.where, document):
        if request_id or code == ACCEPTED:
            return Outcome.ACCEPTED, request_id, None
        return Outcome.REFUSED, None, _("{code} sin el id de una consulta", code=code)
    detail = next((value for key in ("detail", "title") if (value := at(document, f"/{key}"))), None)
    why = clean(f"{code}: {detail}", REASON_KEPT) if detail else _("respuesta {code}", code=code)
    return Outcome.REFUSED, request_id, why


def client_limit(why: object) -> str:
    """Return the reason recorded for a request that ended at a client-side limit."""
    return clean(_("límite del cliente: {why}", why=why), REASON_KEPT)


def _doubt(answer: Answer, asked: Request, request_id: str | None) -> str:
    """Return why a response with a success status cannot be judged, or "" if it can."""
    lacks_id = asked.id is not None and not asked.id.header and not request_id and answer.code != ACCEPTED
    if answer.unread and (asked.where or lacks_id):
        return answer.unread
    if answer.diverted and not asked.where and (asked.id is None or (answer.code == ACCEPTED and not request_id)):
        return _("no juzga la página a la que se redirige ({to}) sin status o where en [request]", to=answer.diverted)
    return ""


def stands(where: Mapping[str, Scalar], answer: Any) -> bool:
    """Return whether a JSON response, raw or parsed, has the expected value at each JSON pointer in `where`."""
    document = _json(answer) if isinstance(answer, bytes) else answer
    return all(at(document, pointer) == value for pointer, value in where.items())


def at(document: Any, pointer: str) -> Any:
    """Return the value at a JSON pointer (RFC 6901), or None if there is none."""
    for part in pointer.split("/")[1:]:
        step = part.replace("~1", "/").replace("~0", "~")
        if isinstance(document, dict):
            document = document.get(step)
        elif isinstance(document, list) and step.isdecimal() and int(step) < len(document):
            document = document[int(step)]
        else:
            return None
    return document


def _json(body: bytes) -> Any:
    with suppress(ValueError, RecursionError):
        try:
            return json.loads(body)
        except UnicodeDecodeError:  # browsers replace the bytes that are not UTF-8
            return json.loads(body.decode(errors="replace"))
    return None


def _id(asked: Id | None, answer: Answer, document: Any) -> str:
    if asked is None:
        return ""
    if asked.pointer:
        found = at(document, asked.pointer)
        text = str(found) if isinstance(found, str | int) and not isinstance(found, bool) else ""
    elif asked.header:
        text = next((value for name, value in answer.headers.items() if name.lower() == asked.header.lower()), "")
    else:
        match = re.search(asked.text, answer.body.decode(errors="replace"))
        text = "" if match is None else match[1] if match.re.groups else match[0]
    text = text.encode(errors="backslashreplace").decode()  # lone surrogates cannot be written as UTF-8
    return text if not asked.like or re.fullmatch(asked.like, text) else ""
