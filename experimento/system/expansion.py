"""Expands `${NAME}` in the values of an experiment file; each value is escaped for the syntax around it."""

import json
import re
from collections.abc import Callable, Mapping
from urllib.parse import quote

from comun.i18n.language import _
from experimento.system import shell
from experimento.system.shell import VARIABLE, Lookup

Escape = Callable[[str, str, str], str]  # (value, expanded text before it, template after it)

MAX_VARIABLES = 1_000  # in one value
_SHELL = {("put", "command"), ("witness", "command"), ("process", "start")}
_ENCODED = re.compile(r"(?:[\w.~!$&'()*+,;=:-]|%[0-9A-Fa-f]{2})*", re.ASCII).fullmatch
_NEXT_URL = re.compile(r";(?=[\w+]+://)")  # kombu's list of brokers
_USERINFO_REST = re.compile(r"([^/@]*)@")
_JSON_STRING = re.compile(r'"(?:[^"\\]|\\.)*+"', re.DOTALL)


def expand(text: str, keys: tuple[str, ...], lookup: Lookup, content_type: str = "") -> str:
    """Expand the text at a key such as `("put", "url")`. Raises ValueError for a value that cannot be passed.

    `content_type` is that of the request. A default is part of the file and is not escaped.
    """
    if text.count("${") > MAX_VARIABLES:
        raise ValueError(_("un valor puede llevar {most} variables como máximo", most=MAX_VARIABLES))
    if keys in _SHELL:
        return shell.expand(text, lookup)
    escape = _body_escape(text, content_type.lower()) if keys == ("put", "body") else _ESCAPES.get(keys)
    if escape is None or VARIABLE.fullmatch(text):  # a variable that is the whole value has the syntax of its key
        return VARIABLE.sub(lambda variable: lookup(variable) or variable[2], text)
    done, place = "", 0
    for variable in VARIABLE.finditer(text):
        done += text[place : variable.start()]
        place = variable.end()
        value = lookup(variable)
        done += variable[2] if value is None else escape(value, done, text[place:])
    return done + text[place:]


def _in_url(value: str, before: str, after: str) -> str:
    """Percent-encode a user, a password, a query value or an HTTP path. A scheme, host, port or file stays as it is."""
    scheme, mark, rest = _NEXT_URL.split(before)[-1].partition("://")
    if not mark:
        return value
    if "?" in rest:
        return _in_query(value, rest.partition("?")[2], after)
    if "/" in rest:
        ends_with_query = not after and re.search(r"\?\w+=", value)
        is_http = scheme.lower() in ("http", "https")
        return _percent_encoded(value, "/:@,;=+{}") if is_http and not ends_with_query else value
    if userinfo := _USERINFO_REST.match(VARIABLE.sub("", after)):
        is_login = not rest and not userinfo[1]  # it may be `user:password`
        return _percent_encoded(value, ":" if is_login else "")
    return value


def _in_query(value: str, before: str, _after: str) -> str:
    """Encode the value of a parameter; a variable in the place of a name stands for whole parameters."""
    return _percent_encoded(value, "") if "=" in before.rpartition("&")[2] else value


def _percent_encoded(value: str, safe: str) -> str:
    is_encoded = "%" in value and all(map(_ENCODED, value.split("/") if "/" in safe else [value])) and "&" not in value
    return value if is_encoded else quote(value, safe, errors="surrogateescape")


def _in_json(value: str, before: str, _after: str) -> str:
    """Escape a value inside a JSON string; elsewhere it is JSON itself, such as a number."""
    return json.dumps(value)[1:-1] if '"' in _JSON_STRING.sub("", before) else value


def _in_sql(value: str, before: str, _after: str) -> str:
    """Escape a value inside a string literal, where SQLAlchemy would still take `:name` for a parameter."""
    return value.replace("'", "''").replace(":", "\\:") if before.count("'") % 2 else value


def _in_expression(value: str, _before: str, _after: str) -> str:
    return re.escape(value)


def _body_escape(text: str, content_type: str) -> Escape | None:
    if "x-www-form-urlencoded" in content_type:
        return _in_query
    return _in_json if "json" in content_type or text.lstrip().startswith(("{", "[")) else None


_ESCAPES: Mapping[tuple[str, ...], Escape] = {
    **dict.fromkeys((("put", "url"), ("app", "broker"), ("request", "known_as", "database")), _in_url),
    **{("witness", key): _in_url for key in ("url", "database", "redis", "result_backend")},
    **dict.fromkeys((("witness", "sql"), ("request", "known_as", "sql")), _in_sql),
    **dict.fromkeys((("process", "command"), ("witness", "line")), _in_expression),
    **{("request", "id", key): _in_expression for key in ("text", "like")},
}
