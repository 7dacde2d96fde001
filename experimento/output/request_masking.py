"""Show a request without its values.

No rule can tell that `X-Admin: trompeta` is a password. So only the names of headers, parameters and fields stay, and
the segments of a path that are plain words.
"""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote, unquote_plus

from comun.inputs.variables import VARIABLE
from comun.secrets import MASK

# A word of eight characters or more, in which letters and digits alternate.
RANDOM_WORD = re.compile(r"(?<![\w-])(?=[\w-]{8})(?=[\w-]{0,80}?(?:[A-Za-z]\d{1,80}[A-Za-z]|\d[A-Za-z]{1,80}\d))[\w-]+")
_ADDRESS = re.compile(r"(?P<origin>(?:[^/?#]*://)?[^/?#]*)(?P<path>[^?#]*)(?:\?(?P<query>[^#]*))?(?:#.*)?", re.DOTALL)
_FORM = re.compile(r"[\w.\[\]%+-]++=[^&]*+(?:&[\w.\[\]%+-]*+(?:=[^&]*+)?)*+")
_DATA_IN_NAME = re.compile(r"\d{4}|\w(?:@|%40)")  # as in `{"ana@example.org": "admin"}`
_UPLOAD_NAMES = ("name", "path", "type")  # the keys of an upload that say what it is, and not what it holds
_SEPARATOR = re.compile(r"[-_.:~{}]")
_CAMEL_HUMP = re.compile(r"(?<=[a-z])(?=[A-Z][a-z]{2}|(?:By|Id|Of|To|In)(?![a-z]))")  # `get|User|By|Id`
_WORD_WITH_NUMBER = re.compile(r"(?P<word>[^\W\d]*)(?P<number>\d*)")
_UNPRONOUNCEABLE = re.compile(r"[b-df-hj-np-tv-xz]{6}")  # `healthcheck` has five consonants in a row
_LONGEST_WORD = 16  # letters
_MOST_DIGITS = 2  # in one segment; three may be a card's code


def is_plain_segment(segment: str) -> bool:
    """Return whether a segment of a path is made of words, like `line-items`, `getUser`, `v2` or `{id}.json`."""
    text = unquote(VARIABLE.sub(lambda variable: variable[2] or "", segment))
    if sum(map(str.isdigit, text)) > _MOST_DIGITS:
        return False
    return all(_is_plain_word(word) for part in _SEPARATOR.split(text) for word in _CAMEL_HUMP.split(part))


def _is_plain_word(text: str) -> bool:
    if not (parts := _WORD_WITH_NUMBER.fullmatch(text)):
        return False
    word = parts["word"]
    is_like_password = len(word) > 1 and len(parts["number"]) > 1  # `violeta73`, unlike `oauth2` and `v10`
    has_inner_capital = word[1:] != word[1:].lower()
    if is_like_password or has_inner_capital:
        return False
    return len(word) <= _LONGEST_WORD and not _UNPRONOUNCEABLE.search(word.lower())


def mask_path(path: str) -> str:
    """Return a path with only its plain words: `/hooks/***/send`."""
    return RequestMasker().mask_path(path)


def mask_address(url: str) -> str:
    """Return an address with only the plain words of its path and the names in its query. Its login is left as is."""
    return RequestMasker().mask_address(url)


def parse_collection(text: str) -> Any:
    """Return the object or the array that a text spells in JSON, or else the text."""
    with suppress(ValueError, RecursionError):
        if isinstance(parsed := json.loads(text), dict | list):
            return parsed
    return text


@dataclass(slots=True)
class RequestMasker:
    """Masks the parts of requests, and collects the values that it hides."""

    hidden: list[str] = field(default_factory=list)

    def mask_part(self, name: str, value: Any) -> Any:
        """Mask the value of a key such as `url`, `headers` or `body`. A table or a list keeps its shape."""
        if not isinstance(value, str):
            return self._mask_tree(value, _UPLOAD_NAMES if name in ("files", "parts") else ())
        if name.endswith("url"):
            return self.mask_address(value)
        if name == "body" and not isinstance(document := parse_collection(value), str):
            return self._mask_tree(document)
        if name == "body" and _FORM.fullmatch(value):
            return self._mask_query(value)
        return self._hide(value)

    def mask_address(self, url: str) -> str:
        # The default in `${API:-http://host/path}` would be cut in the middle.
        url = VARIABLE.sub(lambda match: f"${{{match[1]}}}" if re.search("[/?#&]", match[0]) else match[0], url)
        parts = _ADDRESS.fullmatch(url)
        assert parts is not None  # noqa: S101 every text matches
        query = "" if parts["query"] is None else "?" + self._mask_query(parts["query"])
        return parts["origin"] + self.mask_path(parts["path"]) + query

    def mask_path(self, path: str) -> str:
        return "/".join(part if is_plain_segment(part) else self._hide(unquote(part)) for part in path.split("/"))

    def _mask_query(self, query: str) -> str:
        return "&".join(pair and self._mask_pair(pair) for pair in query.split("&"))

    def _mask_pair(self, pair: str) -> str:
        name, equals, value = pair.partition("=")
        is_base64 = not value.strip("=") and not is_plain_segment(name)  # which may end with `=`
        if not equals or is_base64:
            return self._hide(unquote_plus(pair))
        return f"{self._mask_name(name)}={self._hide(unquote_plus(value))}"

    def _mask_tree(self, value: Any, kept: tuple[str, ...] = ()) -> Any:
        """Mask every leaf, except the texts under the `kept` names."""
        if isinstance(value, list | tuple):
            return [self._mask_tree(item, kept) for item in value]
        if not isinstance(value, Mapping):
            return MASK if value is None or isinstance(value, bool) else self._hide(str(value))
        return {
            self._mask_name(name): inner if name in kept and isinstance(inner, str) else self._mask_tree(inner, kept)
            for name, inner in value.items()
        }

    def _mask_name(self, name: str) -> str:
        return self._hide(name) if _DATA_IN_NAME.search(name) or RANDOM_WORD.fullmatch(name) else name

    def _hide(self, text: str) -> str:
        self.hidden.append(text)
        return MASK
