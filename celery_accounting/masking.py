"""Keep credentials and personal data out of the journals and the worker settings.

The suite cannot do this when it reads them, because only the worker knows its own environment and a task's arguments.
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from urllib.parse import unquote

from celery_accounting.address_tokens import list_address_tokens
from celery_accounting.credentials import find_credentials, is_secret_variable
from celery_accounting.secret_patterns import (
    MASK,
    find_anchor,
    find_logins,
    find_named_values,
    find_secrets,
    is_lookup_key,
    is_secret_field,
    list_parts,
    replace_spans,
)
from celery_accounting.sql_errors import find_sql_values

_MAX_ARGUMENTS = 2_000  # values searched for credentials, those nearest the top first
_MAX_ARGUMENT_LENGTH = 4_096  # characters; a longer value cannot be quoted whole in the recorded text
_MAX_SEARCHED_TEXT = 65_536  # characters of all the strings that are searched for credentials inside them
_SCHEME = re.compile(r"[\w+.-]+")
_NEXT_URL = re.compile(r";(?=[\w+.-]+://)")
_PLAIN_SCHEMES = re.compile(r"rediss?|redis\+socket|sentinel|(py)?amqps?|db\+[\w+]+|file")  # secrets only before the @
_QUERY_VALUE = re.compile(r"""[?&][\w.\[\]%-]{1,64}=([^&\s'"<>]+)""")  # any parameter may be a key, whatever its name
_PATH = re.compile(r"""(?:https?://[^/\s]*|(?<=url: ))/[^\s?'"]*""")  # urllib3 names only the path, after `url: `
_TOKEN_IN_PATH = re.compile(r"(?<=/)(?=[^/]*\d)(?=[^/]*[A-Za-z])[\w:%~=+-]{16,}(?=/|$)")
# A path with its fragment. It may hold a quote, as in `o'brien`. boto3 writes `Failed to upload FILE to BUCKET/KEY`.
_URL_PATH = re.compile(
    r"""(?P<origin>\b(?:https?|wss?|s3|gs)://[^/\s'"]*|\burl(?:: |=)['"]?|Failed to upload .{1,400}? to [\w.-]+)"""
    r"""(?P<path>/(?:[^\s?'"]|'(?=[\w%]))*)(?<![.,:;)>])"""
)
_ROUTE_PART = re.compile(r"v?\d{0,6}|[a-z]{1,20}(?:[_-][a-z]{1,20}){0,3}")  # `v2`, `17` or `payment_intents`
# The part after one of these is always masked, as in `/users/ana`.
BEFORE_A_VALUE = re.compile(r"(?i)u|home|(?:user|username|account|customer|member|profile|token|secret|key|session)s?")
_MAIL_ADDRESS = re.compile(r"\w[\w.%+-]{0,63}(?:@|%(?:25)?40)(?:[\w-]{1,63}\.){1,8}[^\W\d_]{2,24}")
# The text and the `repr` of CalledProcessError and TimeoutExpired. One that was cut short reaches to the end.
_COMMAND = re.compile(
    r"(?P<start>Command \\?'(?![\w.-]+\\?' )|CalledProcessError\(-?\d+, |TimeoutExpired\()"
    r"(?P<command>.*(?=' (?:returned non-zero exit status|died with|timed out after) [\d<u])|.*)",
    re.DOTALL,
)
_PROGRAM = re.compile(r"""[\[(]?(?:\w*Path\(|b(?='))?\\?['"]?(?:[\w./-]*/)?([\w.+-]+)(?=[\s'"\\]|\Z)""")


def list_secrets(environ: Mapping[str, str]) -> list[str]:
    """Return the credentials in an environment."""
    values = []
    for name, value in environ.items():
        if is_secret_variable(name, value):
            values.append(value)
        values += _list_url_passwords(value)
        values += list_address_tokens(value)
        if "HOST" in name.upper():  # `app:password@db`
            values += _list_url_passwords(f"://{value}")
        if "HOOK" in name.upper() and "://" in value:  # a webhook's path is its credential
            values.append(value.partition("://")[2].partition("/")[2].partition("?")[0])
    return list_parts(values)


def _list_url_passwords(text: str) -> list[str]:
    return [unquote(text[start:end].partition(":")[2]) for start, end in find_logins(text)]


def list_argument_secrets(arguments: Iterable[tuple[str, object]]) -> list[str]:
    """Return the values, at any depth, that a task's named arguments hold under the name of a credential.

    A string is searched too, since it may be JSON, a form or a URL.
    """
    return list_parts(_find_argument_secrets(arguments))


def _find_argument_secrets(arguments: Iterable[tuple[str, object]]) -> Iterator[str]:
    pending = deque(islice(arguments, _MAX_ARGUMENTS))
    room = _MAX_ARGUMENTS - len(pending)
    text_room = _MAX_SEARCHED_TEXT
    while pending:
        name, value = pending.popleft()
        if isinstance(value, (dict, list, tuple)):
            items = value.items() if isinstance(value, dict) else ((name, item) for item in value)
            children = [(str(key), item) for key, item in islice(items, room)]
            room -= len(children)
            pending += children
        elif type(value) in (str, bytes, int):
            is_named = is_secret_field(name[-80:])
            if isinstance(value, int) and not is_named:
                continue
            text = value[:_MAX_SEARCHED_TEXT].decode(errors="replace") if isinstance(value, bytes) else str(value)
            if is_named and not is_lookup_key(name, text):
                yield text[:_MAX_ARGUMENT_LENGTH]
            text = text[:text_room]
            text_room -= len(text)
            if document := _parse_json(text):
                pending.append((name, document))
            else:
                yield from (text[start:end][:_MAX_ARGUMENT_LENGTH] for start, end in find_named_values(text))
                yield from _list_url_passwords(text)
                yield from list_address_tokens(text)


def _parse_json(text: str) -> object:
    """Return the object or array that a text holds, or None."""
    with suppress(ValueError, RecursionError):
        if text.lstrip().startswith(("{", "[")):
            return json.loads(text)
    return None


def mask_message(text: str, secrets: Iterable[str]) -> str:
    """Return an exception's message without these secrets, other credentials, SQL values and the keys of any URL."""
    spans = [
        *find_secrets(text, ((secret, find_anchor(secret)) for secret in secrets)),
        *find_credentials(text),
        *find_sql_values(text),
        *(match.span(1) for match in _QUERY_VALUE.finditer(text)),
    ]
    return _PATH.sub(lambda path: _TOKEN_IN_PATH.sub(MASK, path[0]), replace_spans(text, spans))


def _mask_path(path: str) -> str:
    """Keep only the parts of a path that look like a route or a short number."""
    parts = path.split("/")
    masked_parts = []
    for previous, part in zip(["", *parts], parts):
        is_value = not _ROUTE_PART.fullmatch(part) or BEFORE_A_VALUE.fullmatch(previous)
        masked_parts.append(MASK if part and is_value else part)
    return "/".join(masked_parts)


def mask_values(text: str, mask_path: Callable[[str], str] = _mask_path) -> str:
    """Return an exception's message without mail addresses, a command's arguments, and the values in a URL's path."""
    text = _COMMAND.sub(_mask_arguments, text)
    text = _URL_PATH.sub(lambda url: url["origin"] + mask_path(url["path"]), text)
    return mask_mail_addresses(text)


def mask_mail_addresses(text: str) -> str:
    """Mask each mail address, also a percent-encoded one."""
    return _MAIL_ADDRESS.sub(MASK, text)


def _mask_arguments(error: re.Match[str]) -> str:
    """Return `Command 'convert ***` for `Command '['/usr/bin/convert', 'ana.png']`."""
    program = _PROGRAM.match(error["command"])
    return f"{error['start']}{program[1]} {MASK}" if program else error["start"] + MASK


def without_secrets(urls: object) -> str:
    """Return one URL or a failover list, with `***` for the user and password, and without the query."""
    text = ";".join(map(str, urls)) if isinstance(urls, (list, tuple)) else urls
    return ";".join(map(_mask_url, _NEXT_URL.split(text))) if isinstance(text, str) else ""


def _mask_url(url: str) -> str:
    scheme, separator, rest = url.partition("://")
    if not _SCHEME.fullmatch(scheme):
        return ""
    location, _mark, query = rest.partition("?")
    if "@" in query or not _PLAIN_SCHEMES.fullmatch(scheme):  # a secret could be anywhere in it
        return scheme + separator
    _login, at, address = location.rpartition("@")
    return f"{scheme}{separator}{'***@' if at else ''}{address}"
