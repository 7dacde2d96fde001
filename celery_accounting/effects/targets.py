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

_MAX_LENGTH = 120  # characters of a target
_MAX_INPUT = 4 * _MAX_LENGTH
_MAX_PATH_PARTS = 3
_SEPARATOR = re.compile(r"([/:|{}])")
_PLAIN_WORDS = re.compile(
    r"""
    [a-z]{1,20} (?:[_.-][a-z]{1,20}){0,3}    # payment_intents
    | (?:[A-Z]?[a-z]{2,20}\.?){1,3}          # chat.postMessage
    """,
    re.VERBOSE,
)
_API_PREFIX = re.compile(r"v\d{1,2}|api")
_PREFIXED_ID = re.compile(r"(?P<word>[a-z]{1,20})(?P<separator>[_.-])[^@]+")  # `order-17`, but no mail address
_EXTENSION = re.compile(r"\.(?:[a-z]{1,4}|mp[34]|jsonl|sqlite3?)$")
# The part after one of these is always masked, as in `/users/ana`.
_BEFORE_A_VALUE = re.compile(r"(?i)u|home|(?:user|username|account|customer|member|profile|token|secret|key|session)s?")
_COMMON_WORDS = frozenset(("tmp", "var", "data", "media", "static", "uploads", "cache"))


@lru_cache(maxsize=1_024)
def generalise_url(host: str, path: str, files: tuple[str, ...]) -> str:
    """Return a URL without its login, its query and its ids. `files` hold the calling code."""
    path = re.split(r"[?#;]", path, maxsplit=1)[0]
    host_without_login = host.rpartition("@")[2]
    return mask(host_without_login + _generalise(path, files, _find_route(path)))


@lru_cache(maxsize=1_024)
def generalise_key(key: str, files: tuple[str, ...]) -> str:
    """Return a key without its ids: `visits:*` for `visits:17`."""
    return mask(_generalise(key, files))


@lru_cache(maxsize=1_024)
def generalise_path(path: str, files: tuple[str, ...]) -> str:
    """Return the end of an absolute path, without its ids."""
    path = path.removeprefix(os.getcwd() + os.sep).replace(os.sep, "/")
    match = _EXTENSION.search(path)
    extension = match[0] if match else ""
    masked_path = _generalise(path.removesuffix(extension), files)
    parts = masked_path.split("/")[-_MAX_PATH_PARTS:]
    while len(parts) > 1 and parts[0] == "*":
        del parts[0]
    return mask("/".join(parts) + extension)


@lru_cache(maxsize=1_024)
def mask(target: str) -> str:
    """Return a target without credentials."""
    secrets = [(secret, find_anchor(secret)) for secret in list_own_secrets()]
    secret_spans = [*find_secrets(target, secrets), *find_tokens(target)]
    return replace_spans(target, secret_spans)[:_MAX_LENGTH]


def _find_route(path: str) -> str:
    """Return the first name in a URL's path, if it is in lower case: `charges` in `/api/v1/charges/17`."""
    for part in path.split("/"):
        if part and not _API_PREFIX.fullmatch(part):
            return part if part.islower() else ""
    return ""


def _generalise(text: str, files: tuple[str, ...], route: str = "") -> str:
    """Replace with `*` each part of a text that may be a value, and keep the separators."""
    pieces = _SEPARATOR.split(text[:_MAX_INPUT])  # parts and separators alternate
    previous_part = ""
    for index in range(0, len(pieces), 2):
        part = pieces[index]
        if part and _BEFORE_A_VALUE.fullmatch(previous_part):
            pieces[index] = "*"
        elif part:
            pieces[index] = _generalise_part(part, files, route)
        previous_part = part
    return "".join(pieces)


def _generalise_part(part: str, files: tuple[str, ...], route: str) -> str:
    """Return `orders` as it is, `order-17` as `order-*`, and a value as `*`."""
    if _is_from_code(part, files, route):
        return part
    match = _PREFIXED_ID.fullmatch(part)
    if match and _is_from_code(match["word"], files, route):
        return f"{match['word']}{match['separator']}*"
    return "*"


def _is_from_code(part: str, files: tuple[str, ...], route: str) -> bool:
    """Return whether a part is an API's prefix, the route, or made of words that the calling code contains."""
    if _API_PREFIX.fullmatch(part):
        return True
    if not _PLAIN_WORDS.fullmatch(part):
        return False
    unknown_words = _split_words(part) - _COMMON_WORDS
    for file in files:
        unknown_words -= _read_words(file)
    return part == route or not unknown_words


@lru_cache(maxsize=256)
def _read_words(file: str) -> frozenset[str]:
    try:
        return _split_words(Path(file).read_text("utf-8", errors="replace"))
    except OSError:
        return frozenset()


def _split_words(text: str) -> frozenset[str]:
    return frozenset(re.findall("[a-z]+", text.lower()))
