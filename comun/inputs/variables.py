"""Substitute `${NAME}` and `${NAME:-default}` in the values of a user's file."""

import re
from collections.abc import Callable
from urllib.parse import quote

VARIABLE = re.compile(r"\$\{(\w++)(?::-([^}]{0,4096}+))?\}")  # ${NAME} or ${NAME:-default}
Lookup = Callable[[re.Match[str]], str | None]  # the value of a variable; None if its default applies
Escape = Callable[[str, str, str], str]  # (value, expanded text before it, template after it)

_ENCODED = re.compile(r"(?:[\w.~!$&'()*+,;=:-]|%[0-9A-Fa-f]{2})*", re.ASCII).fullmatch
_NEXT_URL = re.compile(r";(?=[\w+]+://)")  # kombu's list of brokers
_USERINFO_REST = re.compile(r"([^/@]*)@")


def substitute(text: str, lookup: Lookup, escape: Escape | None = None) -> str:
    """Replace the variables in `text`, escaping each value with `escape`. A default is not escaped."""
    if escape is None or VARIABLE.fullmatch(text):  # a variable that is the whole value has the syntax of its key
        return VARIABLE.sub(lambda variable: lookup(variable) or variable[2], text)
    done, place = "", 0
    for variable in VARIABLE.finditer(text):
        done += text[place : variable.start()]
        place = variable.end()
        value = lookup(variable)
        done += variable[2] if value is None else escape(value, done, text[place:])
    return done + text[place:]


def in_url(value: str, before: str, after: str) -> str:
    """Percent-encode a user, a password, a query value or an HTTP path. A scheme, host, port or file stays as it is."""
    scheme, mark, rest = _NEXT_URL.split(before)[-1].partition("://")
    if not mark:
        return value
    if "?" in rest:
        return in_query(value, rest.partition("?")[2], after)
    if "/" in rest:
        ends_with_query = not after and re.search(r"\?\w+=", value)
        is_http = scheme.lower() in ("http", "https")
        return _percent_encoded(value, "/:@,;=+{}") if is_http and not ends_with_query else value
    if userinfo := _USERINFO_REST.match(VARIABLE.sub("", after)):
        is_login = not rest and not userinfo[1]  # it may be `user:password`
        return _percent_encoded(value, ":" if is_login else "")
    return value


def in_query(value: str, before: str, _after: str) -> str:
    """Encode the value of a parameter; a variable in the place of a name stands for whole parameters."""
    return _percent_encoded(value, "") if "=" in before.rpartition("&")[2] else value


def _percent_encoded(value: str, safe: str) -> str:
    is_encoded = "%" in value and all(map(_ENCODED, value.split("/") if "/" in safe else [value])) and "&" not in value
    return value if is_encoded else quote(value, safe, errors="surrogateescape")
