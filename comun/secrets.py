"""Mask secrets in text that leaves the process: messages, logs, reports, alerts and API responses.

Readers of the user's files and settings `register` the secrets that they find. Translated messages, `comun.text` and
log records then mask them. This module imports on old Pythons, because `comun.i18n.language` does.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from html.entities import codepoint2name
from itertools import chain
from urllib.parse import unquote, unquote_plus

MASK = "***"
SHORTEST = 4  # characters; masking a shorter value would garble other text
_DISTINCTIVE = 8  # characters; a shorter secret is masked only as a whole word
_LOOKAHEAD = 16_384  # characters searched beyond a cut, for a secret that straddles it
_SECRET_NAME = re.compile(
    r"pass(?:w|phrase|code)|secret|token|credential|authorization|cookie|session|signature|csrf|xsrf|jwt|bearer|apikey"
    r"|contrase|(?<![a-z])(?:pass|pwd?|keys?|auth|sig|sid|pin|otp|clave|dsn|cvv|cvc|salt)(?![a-z])"
)
_URL = re.compile(r"([A-Za-z][\w+.-]*)://(?:([^/?#]*)@)?([^/?#]*)([^?#]*)(?:\?([^#]*))?(?:#(.*))?", re.DOTALL)
_USERINFO = re.compile(r'://(?![^/\s?:@]*(?::\d+)?\?\w+=)([^/\s"]*)@(?!\])')  # not `?to=a@b` or `[user@]host`
_PARAMETER = re.compile(r"""(?:(?:[?&]|&amp;)([\w.\[\]-]{1,64})|password)=([^&\s'"<>]+)""")
_JWT = re.compile(r"(?<![\w-])eyJ[\w-]{6,}\.[\w-]{6,}\.[\w-]*")
_LONG_PART = re.compile(r"[^\s;=]{16,}")  # one cookie of a Cookie header, or the token after `Bearer`
_ALPHANUMERIC = re.compile(r"[A-Za-z0-9]+")
_SHORT_ESCAPES = {"\n": "n", "\r": "r", "\t": "t"}

# Each secret with its anchor, its longest part that no escaping changes, grouped by the anchor's last characters.
# Replaced on change, because threads iterate over it.
_registered: dict[str, dict[str, str]] = {}
_GROUP_LENGTH = 4  # characters
_MANY_GROUPS = 200  # from here on, looking up each part of a text is cheaper than searching it for each anchor


def is_secret(name: str) -> bool:
    """Return whether the name of a variable, header, field or parameter suggests a credential."""
    return bool(_SECRET_NAME.search(re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower()))


def register(*values: str) -> None:
    """Mask these values in everything that this process writes from now on."""
    global _registered  # noqa: PLW0603 the process has one registry
    groups = dict(_registered)
    for part in (part for value in values for part in (value, *_LONG_PART.findall(value)) if len(part) >= SHORTEST):
        anchor = _find_anchor(part)
        key = anchor[-_GROUP_LENGTH:] if len(anchor) >= _GROUP_LENGTH else ""
        groups[key] = {**groups.get(key, {}), part: anchor}
    _registered = groups


def list_url_secrets(url: str, *, is_private: bool = False) -> list[str]:
    """Return the credentials in a URL; none if the text is not a URL.

    A private URL, such as a webhook's, may also hold a token under any name in its query, or in its path.
    """
    if not (parts := _URL.fullmatch(url)):
        return []
    scheme, login, _host, path, query, fragment = parts.groups("")
    user, colon, password = login.partition(":")
    values = [unquote(password if colon else user if _is_opaque(user) else "")]
    if login:  # as the Authorization header spells it
        values.append(base64.b64encode(unquote(f"{user}:{password}").encode(errors="replace")).decode())
    for pair in re.split("[&;]", f"{query}&{fragment}"):
        name, equals, value = pair.partition("=")
        if (equals and is_secret(name)) or (is_private and _is_opaque(value or name)):
            values += [value or name, unquote_plus(value or name)]
    if is_private and scheme.lower() in ("http", "https"):
        values += [unquote(segment) for segment in path.split("/") if _is_opaque(segment)]
    return [value for value in values if value]


def is_url(text: str) -> bool:
    return bool(_URL.fullmatch(text))


def mask(text: str, also: Iterable[str] = (), *, end: int | None = None) -> str:
    """Return `text[:end]` without the registered secrets, those in `also`, and the credentials in any URL.

    A secret is recognised under URL, JSON, HTML, shell and regular expression escaping, and when `end` cuts it.
    """
    window = text if end is None or len(text) <= end else text[: end + _LOOKAHEAD]
    extra = ((secret, _find_anchor(secret)) for secret in also if len(secret) >= SHORTEST)
    spans = [*_find_secrets(window, chain(_select_registered(window), extra)), *_find_credentials(window)]
    return _replace_spans(window, spans, end)


def mask_registered(text: str) -> str:
    """Mask only the registered secrets, for the suite's own texts, which may show an example of a URL."""
    return _replace_spans(text, list(_find_secrets(text, _select_registered(text)))) if _registered else text


def mask_url(url: str) -> str:
    """Return a URL for display: its login and any secret in its path are masked, and it has no query."""
    address, _mark, query = url.partition("?")
    if re.match(r"[^/]*//[^/@]*:[^/@]*$", address) and re.match(r"[^=]*@", query):  # the `?` is in the password
        address = url[: url.index("?", url.index("@"))] if "?" in url.partition("@")[2] else url
    is_web = address.lower().startswith(("http:", "https:"))  # its path may have an `@`
    address = re.sub(r"//[^/]*@" if is_web else r"//.*@", f"//{MASK}@", address, count=1)
    return mask(address.partition("#")[0])


def _is_opaque(text: str) -> bool:
    """Return whether a part of a URL may be a token rather than a word."""
    return len(text) >= 2 * _DISTINCTIVE or (len(text) >= _DISTINCTIVE and not (text.isalpha() and text.islower()))


def _find_anchor(secret: str) -> str:
    return max(_ALPHANUMERIC.findall(secret), key=len, default="")


def _select_registered(text: str) -> Iterator[tuple[str, str]]:
    """Yield the secrets that a text may contain, with their anchors. A targets file can have thousands."""
    groups = _registered
    keys: Iterable[str] = groups
    if len(groups) >= _MANY_GROUPS:
        keys = groups.keys() & {"", *(text[index : index + _GROUP_LENGTH] for index in range(len(text)))}
    for key in keys:
        yield from groups[key].items()


def _find_secrets(text: str, secrets: Iterable[tuple[str, str]]) -> Iterator[tuple[int, int]]:
    for secret, anchor in secrets:
        if anchor in text:
            yield from (match.span() for match in _compile_spellings(secret).finditer(text))


def _find_credentials(text: str) -> Iterator[tuple[int, int]]:
    if "@" in text:
        yield from (match.span(1) for match in _USERINFO.finditer(text))
    if "=" in text:
        yield from (match.span(2) for match in _PARAMETER.finditer(text) if not match[1] or is_secret(match[1]))
    if "eyJ" in text:
        yield from (match.span() for match in _JWT.finditer(text))


def _replace_spans(text: str, spans: list[tuple[int, int]], end: int | None = None) -> str:
    """Replace the spans, which may overlap. An unchanged text is returned itself, so a Message keeps its source."""
    end = len(text) if end is None else min(end, len(text))
    pieces: list[str] = []
    position = 0
    for start, stop in sorted(spans):
        if start >= end:
            break
        if start >= position:
            pieces += [text[position:start], MASK]
        position = max(position, stop)
    result = "".join(pieces) + text[position:end]
    return text if result == text else result


@lru_cache(maxsize=4_096)
def _compile_spellings(secret: str) -> re.Pattern[str]:
    """Return a pattern for a secret in which any character may be escaped in any way."""
    pattern = "".join(char if _ALPHANUMERIC.match(char) else _spell_character(char) for char in secret)
    if len(secret) < _DISTINCTIVE:  # but `%20word` and `\nword` start a word too
        pattern = rf"(?:(?<![A-Za-z0-9])|(?<=%[0-9A-Fa-f]{{2}})|(?<=\\[nrt])){pattern}(?![A-Za-z0-9])"
    return re.compile(pattern)


def _spell_character(char: str) -> str:
    code, utf8 = ord(char), char.encode(errors="surrogatepass")
    utf16 = char.encode("utf-16-be", errors="surrogatepass").hex()
    escapes = [
        "".join(f"%(?:25)?{byte:02x}" for byte in utf8),  # in a URL, or in a URL within a URL
        "".join(rf"\\{{1,4}}x{byte:02x}" for byte in utf8),  # the repr of bytes
        "".join(rf"\\{{1,4}}u{utf16[index : index + 4]}" for index in range(0, len(utf16), 4)),  # JSON
        rf"&#0*{code};|&#x0*{code:x};",  # HTML
    ]
    if code in codepoint2name:
        escapes.append(f"&{codepoint2name[code]};")
    if char in _SHORT_ESCAPES:
        escapes.append(rf"\\{{1,4}}{_SHORT_ESCAPES[char]}")
    escapes += {" ": [r"\+|%2b"], "'": ["'\"'\"'", r"'\\''", "''", "&apos;"]}.get(char, [])  # a form; a shell and SQL
    backslashes = r"\\{1,8}" if char == "\\" else rf"\\{{0,7}}{re.escape(char)}"
    return f"(?:(?i:{'|'.join(escapes)})|{backslashes})"
