"""Turn a URL, a key or a path into a target that holds no value of the application.

No pattern tells a user's name from the name of a route. So a part is kept only if it is made of plain words that the
calling code contains, and is otherwise replaced with `*`.
"""

from __future__ import annotations

import os
import re
from functools import lru_cache
from pathlib import Path

from celery_accounting.secret_patterns import find_anchor, find_secrets, find_tokens, replace_spans
from celery_accounting.settings import list_own_secrets

_MAX_LENGTH = 120
_SEPARATOR = re.compile(r"([/:|{}])")
_WORDS = re.compile(r"[a-z]{1,20}(?:[_.-][a-z]{1,20}){0,3}|(?:[A-Z]?[a-z]{2,20}\.?){1,3}")
_VERSION = re.compile(r"v\d{1,2}|api")
_PREFIXED_ID = re.compile(r"([a-z]{1,20}[_.-])[^@]+")
_EXTENSION = re.compile(r"\.(?:[a-z]{1,4}|mp[34]|jsonl|sqlite3?)$")
_BEFORE_A_VALUE = re.compile(r"(?i)u|home|(?:user|username|account|customer|member|profile|token|secret|key|session)s?")
_COMMON_WORDS = frozenset(("tmp", "var", "data", "media", "static", "uploads", "cache"))


@lru_cache(maxsize=1_024)
def generalise_url(host: str, path: str, files: tuple[str, ...]) -> str:
    """Return a URL without its login, its query and its ids. `files` hold the calling code."""
    path = re.split(r"[?#;]", path, maxsplit=1)[0]
    route = next((part for part in path.split("/") if part and not _VERSION.fullmatch(part)), "")
    return mask(host.rpartition("@")[2] + _generalise(path, files, route if route.islower() else ""))


@lru_cache(maxsize=1_024)
def generalise_key(key: str, files: tuple[str, ...]) -> str:
    return mask(_generalise(key, files))


@lru_cache(maxsize=1_024)
def generalise_path(path: str, files: tuple[str, ...]) -> str:
    """Return the end of an absolute path, without its ids."""
    path = path.removeprefix(os.getcwd() + os.sep).replace(os.sep, "/")
    extension = match[0] if (match := _EXTENSION.search(path)) else ""
    parts = _generalise(path.removesuffix(extension), files).split("/")[-3:]
    while len(parts) > 1 and parts[0] == "*":
        del parts[0]
    return mask("/".join(parts) + extension)


@lru_cache(maxsize=1_024)
def mask(target: str) -> str:
    """Return a target without credentials."""
    secrets = [(secret, find_anchor(secret)) for secret in list_own_secrets()]
    return replace_spans(target, [*find_secrets(target, secrets), *find_tokens(target)])[:_MAX_LENGTH]


def _generalise(text: str, files: tuple[str, ...], route: str = "") -> str:
    def is_known(part: str) -> bool:
        if not _WORDS.fullmatch(part):
            return bool(_VERSION.fullmatch(part))
        vocabularies = [_COMMON_WORDS, *map(_read_words, files)]
        words = re.findall("[a-z]+", part.lower())
        return part in (route, "api") or all(any(word in known for known in vocabularies) for word in words)

    parts = _SEPARATOR.split(text[: 4 * _MAX_LENGTH])
    kept = list(parts)
    for index in range(0, len(parts), 2):
        part, follows_owner = parts[index], index and _BEFORE_A_VALUE.fullmatch(parts[index - 2])
        if part and (follows_owner or not is_known(part)):
            prefix = None if follows_owner else _PREFIXED_ID.fullmatch(part)
            kept[index] = f"{prefix[1]}*" if prefix and is_known(prefix[1][:-1]) else "*"
    return "".join(kept)


@lru_cache(maxsize=256)
def _read_words(file: str) -> frozenset[str]:
    try:
        return frozenset(re.findall("[a-z]+", Path(file).read_text("utf-8", errors="replace").lower()))
    except OSError:
        return frozenset()
