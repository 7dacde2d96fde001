"""Keep credentials out of the settings that the agent records."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from urllib.parse import unquote

from celery_accounting.address_tokens import list_address_tokens
from celery_accounting.credentials import find_credentials, is_secret_variable
from celery_accounting.secret_patterns import MASK, find_anchor, find_logins, find_secrets, list_parts, replace_spans

_SCHEME = re.compile(r"[\w+.-]+")
_NEXT_URL = re.compile(r";(?=[\w+.-]+://)")
_PLAIN_SCHEMES = re.compile(r"rediss?|redis\+socket|sentinel|(py)?amqps?|db\+[\w+]+|file")  # secrets only before the @
_QUERY_VALUE = re.compile(r"""[?&][\w.\[\]%-]{1,64}=([^&\s'"<>]+)""")  # any parameter may be a key, whatever its name
_PATH = re.compile(r"""(?:https?://[^/\s]*|(?<=url: ))/[^\s?'"]*""")  # urllib3 names only the path, after `url: `
_TOKEN_IN_PATH = re.compile(r"(?<=/)(?=[^/]*\d)(?=[^/]*[A-Za-z])[\w:%~=+-]{16,}(?=/|$)")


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


def mask_message(text: str, secrets: Iterable[str]) -> str:
    """Return a setting or an argument without these secrets, other credentials and the keys of any URL."""
    spans = [
        *find_secrets(text, ((secret, find_anchor(secret)) for secret in secrets)),
        *find_credentials(text),
        *(match.span(1) for match in _QUERY_VALUE.finditer(text)),
    ]
    return _PATH.sub(lambda path: _TOKEN_IN_PATH.sub(MASK, path[0]), replace_spans(text, spans))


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
