"""Find a request's id in its response."""

import re
from collections.abc import Collection, Iterator

from comun.http.client import Response
from comun.http.conditions import parse_json
from comun.inputs.id_spelling import as_uuid, canonical
from experimento.discovery.call import iter_json_leaves
from experimento.system.request.answers import search_first_group

_UUID = r"[0-9a-fA-F]{8}(?:-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}"
_DISTINCTIVE = 8  # characters from which an id is recognised anywhere; `17` needs a telling name
_ID_NAME = re.compile(r"(?:\b|_)(?:id|pk|uuid|number)$|[a-z]Id$|location$", re.IGNORECASE)
_CONTEXT = re.compile(r"[^\d\n]{0,24}\Z")  # text before an id that is likely to be the same in every response
_IN_LIST = re.compile(r"<(?:li|tr)\b(?:(?!</(?:li|tr|ul|ol|table)>).)*\Z", re.IGNORECASE | re.DOTALL)
_LOOKBACK = 2_000  # characters


def locate_id(response: Response, ids: Collection[str]) -> tuple[str, dict[str, str]] | None:
    """Return one of the `ids` that the response contains, and its place.

    An id in a list of several items is skipped: under load, another request's id would be in that place.
    """
    return next(_iter_id_locations(response, ids), None)


def _iter_id_locations(response: Response, ids: Collection[str]) -> Iterator[tuple[str, dict[str, str]]]:
    known = {canonical(name): name for name in ids}
    document = parse_json(response.body)
    values = [
        ({"json": pointer}, pointer, text)
        for pointer, text in iter_json_leaves(document)
        if not re.search(r"/\d+(/|$)", pointer)
    ]
    values.sort(key=lambda value: (not _ID_NAME.search(value[1]), len(value[1])))
    values += [({"header": name}, name, text) for name, text in response.headers.items()]
    for location, name, text in values:
        if canonical(text) in known and (len(text) >= _DISTINCTIVE or _ID_NAME.search(name)):
            yield known[canonical(text)], location
    is_json = isinstance(document, dict | list)
    for location, name, text in [*values, *([] if is_json else [({}, "", response.body.decode(errors="replace"))])]:
        for request in ids:
            if (len(request) >= _DISTINCTIVE or name.lower() == "location") and (
                pattern := _build_id_pattern(text, request)
            ):
                yield request, {**location, "text": pattern}


def _build_id_pattern(text: str, request: str) -> str:
    """Return an expression that finds this id, and no other value, in a text; or ""."""
    shape = _UUID if as_uuid(request) else r"\d+" if request.isdecimal() else r"[\w-]+"
    for match in re.finditer(rf"(?<![0-9A-Za-z]){re.escape(request)}(?![0-9A-Za-z])", text):
        before = text[max(0, match.start() - _LOOKBACK) : match.start()]
        context = re.sub(r"\\([ &#~-])", r"\1", re.escape(search_first_group(_CONTEXT.pattern, before).lstrip()))
        pattern = f"{context}({shape})"
        if set(re.findall(pattern, text)) == {request} and not _IN_LIST.search(before):
            return pattern
    return ""
