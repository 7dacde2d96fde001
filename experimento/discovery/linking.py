"""Find the values of a request that come from the responses to earlier ones, such as a JWT or a CSRF token.

The pasted request carries the browser's old token while a new login returns another, so names and shapes decide too.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import unquote

from celery_accounting.secret_patterns import JWT
from comun.http import cookies
from comun.http.client import Response
from comun.http.conditions import parse_json
from comun.secrets import is_secret
from experimento.discovery.call import Call, iter_json_leaves, mark_reference
from experimento.discovery.vault import SCHEME
from experimento.discovery.words import UNSET
from experimento.system.request.request_values import RequestPart, RequestValue
from experimento.system.request.session import parse_html_fields

_CSRF = re.compile(r"csrf|xsrf|authenticity|verification_?token|^_token$", re.IGNORECASE)
_TOKEN = re.compile(r"token|auth|jwt|session", re.IGNORECASE)
_NO_ACCESS_TOKEN = re.compile(r"refresh|csrf|xsrf|type|expir", re.IGNORECASE)
_BEST_FIRST = ("access", "token", "jwt", "auth", "key", "session")  # words in the name of an access token
_PLACEHOLDER = re.compile(rf"{UNSET.pattern}|\{{\{{?(\w+)\}}?\}}")  # `$TOKEN` without a value, `{token}`, `{{token}}`
_DISTINCTIVE = 16  # characters from which two equal values are no coincidence


class ResponseValue(NamedTuple):
    """A value in the response to a set-up step, and the `capture` entry that takes it."""

    step: Call
    name: str
    text: str
    capture: dict[str, str]


def iter_response_values(
    step: Call, responses: Sequence[Response], received: Mapping[str, str]
) -> Iterator[ResponseValue]:
    """Yield the values of a step's responses and of the cookies that it `received`, the latest first."""
    for response in reversed(responses):
        for pointer, text in iter_json_leaves(parse_json(response.body)):
            name = pointer.rpartition("/")[2]
            is_the_answer = _CSRF.search(step.url) and len(text) >= _DISTINCTIVE  # `/csrf_token` → `{"result": …}`
            yield ResponseValue(step, "csrf_token" if is_the_answer else name, text, {"json": pointer})
        for name, text in parse_html_fields(response.body).items():
            yield ResponseValue(step, name, text, {"field": name})
        for name, text in response.headers.items():
            if is_secret(name) and name.lower() != "set-cookie" and (token := _strip_scheme(text)):
                yield ResponseValue(
                    step, name, token, {"header": name} | ({"text": r" (\S+)"} if token != text else {})
                )
        if bare := re.fullmatch(rb'\s*"?([\w.~+/=-]{16,})"?\s*', response.body):
            yield ResponseValue(step, "token", bare[1].decode(), {"text": r"[\w.~+/=-]{16,}"})
    for name, text in received.items():
        yield ResponseValue(step, name, unquote(text.strip('"')), {"cookie": name})


def lacks_csrf_source(call: Call, sources: Sequence[ResponseValue]) -> bool:
    """Return whether a request has a CSRF token that neither these sources nor its own cookies supply."""
    tokens = [value for value in call.values() if _is_csrf(value)]
    return any(not _find_csrf_source(value, call, sources) and not _find_echoed_cookie(value, call) for value in tokens)


def link_values(call: Call, sources: Sequence[ResponseValue], values: dict[str, str]) -> None:
    """Replace the values that come from `sources` with placeholders, and add their captures to the steps and `values`.

    `sources` are ordered from the latest step to the first.
    """

    def to_placeholder(value: RequestValue) -> str | None:
        token = _strip_scheme(value.text) if value.place is RequestPart.HEADER else value.text
        is_usable = token and value.name.lower() != "cookie" and value.text[:6].lower() != "basic "
        source = _find_source(value._replace(text=token), call, sources) if is_usable else None
        if source is None:
            return None
        name = re.sub(r"\W+", "_", source.name, flags=re.ASCII).strip("_").lower()
        name = name if re.match("[a-z]", name) and name != "id" else f"value_{name}"
        while name in values and source.step.capture.get(name) != source.capture:
            name += "_2"
        source.step.capture[name] = source.capture
        values[name] = source.text
        return value.text.removesuffix(token) + mark_reference(f"{{{name}}}")

    call.rewrite(to_placeholder)


def drop_cookies(call: Call, names: Mapping[str, str]) -> None:
    """Remove the pasted cookies that the set-up steps now supply."""
    for key in [key for key in call.headers if key.lower() == "cookie"]:
        call.headers[key] = cookies.remove_cookies(call.headers[key], names)
        if not call.headers[key]:
            del call.headers[key]


def _find_source(value: RequestValue, call: Call, sources: Sequence[ResponseValue]) -> ResponseValue | None:
    if _is_csrf(value):
        return _find_csrf_source(value, call, sources)
    placeholder = _PLACEHOLDER.fullmatch(value.text)
    if placeholder and placeholder[2] and not (_TOKEN.search(placeholder[2]) and is_secret(value.name)):
        return None  # braces are ordinary text, except for a missing credential such as Postman's `Bearer {{token}}`
    name = placeholder[1] or placeholder[2] if placeholder else value.name
    is_token = bool(placeholder or _TOKEN.search(name)) and value.place is not RequestPart.PATH
    is_long = len(value.text) >= _DISTINCTIVE and " " not in value.text
    equal = (source for source in sources if source.text == value.text and is_long and "://" not in value.text)
    named = (
        source
        for source in sources
        if _normalise_name(source.name) == _normalise_name(name)
        and (placeholder or is_token or (is_long and "field" in source.capture))
    )
    is_access = (is_token and value.place is RequestPart.HEADER) or JWT.fullmatch(value.text)
    is_access = is_access or (placeholder and _TOKEN.search(name))
    return next(equal, None) or next(named, None) or (_find_access_token(value, sources) if is_access else None)


def _find_access_token(value: RequestValue, sources: Sequence[ResponseValue]) -> ResponseValue | None:
    def rank(source: ResponseValue) -> int:
        words = (index for index, word in enumerate(_BEST_FIRST) if word in source.name.lower())
        return next(words, len(_BEST_FIRST))

    usable = [
        source
        for source in sources
        if not _NO_ACCESS_TOKEN.search(str(source.capture.values()))
        and (JWT.fullmatch(source.text) or (rank(source) < len(_BEST_FIRST) and not JWT.fullmatch(value.text)))
        and (JWT.fullmatch(source.text) or not {"cookie", "field"} & source.capture.keys())
        and len(source.text) >= _DISTINCTIVE // 2
    ]
    return min(usable, key=rank, default=None)


def _is_csrf(value: RequestValue) -> bool:
    return value.place is not RequestPart.PATH and bool(_CSRF.search(value.name) and value.text)


def _find_csrf_source(value: RequestValue, call: Call, sources: Sequence[ResponseValue]) -> ResponseValue | None:
    """Prefer the cookie that the pasted request echoed, then a field of the same name, then any CSRF token."""
    tokens = [source for source in sources if _CSRF.search(source.name) and not re.search("refresh|param", source.name)]
    if cookie := _find_echoed_cookie(value, call):
        return next((source for source in sources if source.capture == {"cookie": cookie}), None)
    latest = [source for source in tokens if source.step is tokens[0].step]  # a login may invalidate older ones
    return next(
        (source for source in latest if _normalise_name(source.name) == _normalise_name(value.name)),
        next(iter(latest), None),
    )


def _find_echoed_cookie(value: RequestValue, call: Call) -> str:
    return next(
        (name for name, text in cookies.parse_cookie_pairs(call.header("cookie")) if unquote(text) == value.text), ""
    )


def _strip_scheme(text: str) -> str:
    return SCHEME.sub("", text, count=1)


def _normalise_name(name: str) -> str:
    return re.sub(r"^x-|[\W_]", "", name.lower())
