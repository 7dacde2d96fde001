"""Substitute `${NAME}`, `${NAME:-default}` and `${NAME:raw}` in the values of a user's file.

`${'{id}'}` and `${'${NAME}'}` stand for the text between the quotes. The usual `$${NAME}` and `{{id}}` cannot be the
escapes: they mean a dollar sign before a value, and an id in braces.
"""

import json
import re
from collections.abc import Callable
from urllib.parse import quote

VARIABLE = re.compile(r"\$\{(\w++)(?::-([^}]{0,4096}+))?\}")  # ${NAME} or ${NAME:-default}
LITERAL = re.compile(r"\$\{'(?P<literal>(?:\{|\$[{\w])[^']{0,4096}+)'\}")  # its text starts with `{`, `${` or `$NAME`
REFERENCE = re.compile(rf"\$\{{(\w++)(?::-([^}}]{{0,4096}}+)|(?P<raw>:raw))?\}}|{LITERAL.pattern}")  # any of the forms
Lookup = Callable[[re.Match[str]], str | None]  # the value of a variable; None if its default applies
Escape = Callable[[str, str, str], str]  # (value, expanded text before it, template after it)

_SPECIAL = re.compile(r"\$\{(?:\w{1,256}\})?|\{[A-Za-z_]\w{0,256}\}|\$[A-Z][A-Z0-9_]{2,256}")
_ENCODED = re.compile(r"(?:[\w.~!$&'()*+,;=:-]|%[0-9A-Fa-f]{2})*", re.ASCII).fullmatch
NEXT_URL = re.compile(r";(?=[\w+]+://)")  # kombu's list of brokers
JSON_STRING = re.compile(r'"(?>[^"\\]|\\.)*+"', re.DOTALL)
_USERINFO_REST = re.compile(r"([^/@]*)@")


def substitute(text: str, lookup: Lookup, escape: Escape | None = None, protect: Callable[[str], str] = str) -> str:
    """Replace the variables in `text`, escaping each value with `escape`. A default or a `:raw` value is not escaped.

    `protect` is applied to literal text and to `:raw` values, to hide their braces from a later pass.
    """
    is_whole = VARIABLE.fullmatch(text)  # a variable that is the whole value has the syntax of its key
    parts = []
    start = 0
    for reference in REFERENCE.finditer(text):
        parts.append(text[start : reference.start()])
        start = reference.end()
        if reference["literal"]:
            parts.append(protect(reference["literal"]))
        elif not (value := lookup(reference)):
            parts.append(reference[2] or "")
        elif reference["raw"]:
            parts.append(protect(value))
        else:
            parts.append(value if escape is None or is_whole else escape(value, "".join(parts), text[start:]))
    return "".join(parts) + text[start:]


def escape_literal(text: str) -> str:
    """Return the spelling of a text in which nothing is to be taken for a variable or a `{placeholder}`."""
    return _SPECIAL.sub(r"${'\g<0>'}", text)


def escape_for_url(value: str, before: str, after: str) -> str:
    """Percent-encode a user, a password, a query value or an HTTP path. A scheme, host, port or file stays as it is."""
    scheme, mark, rest = NEXT_URL.split(before)[-1].partition("://")
    if not mark:
        return value
    if "?" in rest:
        return escape_for_query(value, rest.partition("?")[2], after)
    if "/" in rest:
        ends_with_query = not after and re.search(r"\?\w+=", value)
        is_http = scheme.lower() in ("http", "https")
        return _percent_encode(value, "/:@,;=+{}") if is_http and not ends_with_query else value
    if userinfo := _USERINFO_REST.match(VARIABLE.sub("", after)):
        is_login = not rest and not userinfo[1]  # it may be `user:password`
        return _percent_encode(value, ":" if is_login else "")
    return value


def escape_for_query(value: str, before: str, _after: str) -> str:
    """Encode the value of a parameter; a variable in the place of a name stands for whole parameters."""
    return _percent_encode(value, "") if "=" in before.rpartition("&")[2] else value


def is_json_text(body: str) -> bool:
    """Return whether a body starts like a JSON object or array, and not with a placeholder."""
    return bool(re.match(r'\s*(?:\{\s*["}]|\[)', body))


def choose_body_escape(text: str, content_type: str) -> Escape | None:
    """Return the escape for a request body: that of a form, that of JSON, or none. `content_type` is lower case."""
    if "x-www-form-urlencoded" in content_type and not is_json_text(text):  # `curl -d` calls everything a form
        return escape_for_query
    return _escape_for_json if "json" in content_type or text.lstrip().startswith(("{", "[")) else None


def _escape_for_json(value: str, before: str, _after: str) -> str:
    """Escape a value inside a JSON string; elsewhere it is JSON itself, such as a number."""
    return json.dumps(value)[1:-1] if '"' in JSON_STRING.sub("", before) else value


def _percent_encode(value: str, safe: str) -> str:
    is_encoded = "%" in value and all(map(_ENCODED, value.split("/") if "/" in safe else [value])) and "&" not in value
    return value if is_encoded else quote(value, safe, errors="surrogateescape")
