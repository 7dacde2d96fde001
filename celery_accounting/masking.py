"""Keep credentials out of the journals and the worker settings.

The suite cannot do this when it reads them, because only the worker knows its own environment.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from urllib.parse import quote, quote_plus, unquote

MASK = "***"
_SHORTEST = 6  # characters; masking a shorter value would garble other text
_SECRET_NAME = re.compile(r"PASS|SECRET|TOKEN|CREDENTIAL|APIKEY|CONTRASE|(?<![A-Z])(?:KEYS?|AUTH|CLAVE|DSN)(?![A-Z])")
_SCHEME = re.compile(r"[\w+.-]+")
_NEXT_URL = re.compile(r";(?=[\w+.-]+://)")
_PLAIN_SCHEMES = re.compile(r"rediss?|redis\+socket|sentinel|(py)?amqps?|db\+[\w+]+|file")  # secrets only before the @
_USERINFO = re.compile(r"(?<=://)[^/\s]*(?=@)")
# Any parameter may be a key, whatever its name. `password=` is also how a database's connection string spells it.
_VALUE = re.compile(r"""((?:[?&][\w.\[\]%-]{1,64}|(?i:password))=)[^&\s'"<>]+""")
_BEARER = re.compile(r"(?<=Bearer )[\w.~+/=-]{8,}|eyJ[\w-]{6,}\.[\w-]{6,}\.[\w-]*")
_PATH = re.compile(r"""(?:https?://[^/\s]*|(?<=url: ))/[^\s?'"]*""")  # urllib3 names only the path, after `url: `
_TOKEN_IN_PATH = re.compile(r"(?<=/)(?=[^/]*\d)(?=[^/]*[A-Za-z])[\w:%~=+-]{16,}(?=/|$)")


def list_secrets(environ: Mapping[str, str]) -> list[str]:
    """Return the spellings of the credentials in an environment, the longest first."""
    values = {value for name, value in environ.items() if _SECRET_NAME.search(name.upper())}
    for name, value in environ.items():
        values.update(unquote(login.partition(":")[2]) for login in _USERINFO.findall(value))
        if "HOOK" in name.upper() and "://" in value:  # a webhook's path is its credential
            values.add(value.partition("://")[2].partition("/")[2].partition("?")[0])
    raw_values = {value: value.encode(errors="replace") for value in values if len(value) >= _SHORTEST}
    spellings = {
        spelling
        for value, raw in raw_values.items()
        for spelling in (
            *(value, quote(raw), quote(raw, safe=""), quote_plus(raw)),
            *(json.dumps(value)[1:-1], repr(value)[1:-1], repr(raw)[2:-1], re.escape(value)),
        )
    }
    return sorted(spellings, key=len, reverse=True)


def mask_message(text: str, secrets: Iterable[str]) -> str:
    """Return an exception's message without these secrets, nor the login, query values and tokens of any URL."""
    for secret in secrets:
        text = text.replace(secret, MASK)
    text = _BEARER.sub(MASK, _VALUE.sub(rf"\1{MASK}", _USERINFO.sub(MASK, text)))
    return _PATH.sub(lambda path: _TOKEN_IN_PATH.sub(MASK, path[0]), text)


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
