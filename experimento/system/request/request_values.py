"""Visit and replace the values in a URL, a form or a JSON text. Everything else keeps its spelling."""

import json
import re
from collections.abc import Callable, Iterator
from enum import Enum
from typing import NamedTuple
from urllib.parse import unquote, unquote_plus

_FIELD_NAME = re.compile(r"""[^\s"'<{:]*""")
_URL = re.compile(r"(\w+://[^/?]*)([^?]*)(\??)(.*)", re.DOTALL)


class RequestPart(Enum):
    """The part of a request that holds a value."""

    HEADER = "header"
    PATH = "path"  # a segment, named after the one before it
    QUERY = "query"  # of the URL, or of a URL-encoded body that is kept as text
    FORM = "form"  # a field, or a part of a multipart body
    JSON = "json"  # a string or a number, named after its key
    BODY = "body"  # a whole body that is not JSON


class RequestValue(NamedTuple):
    """One decoded value of a request."""

    place: RequestPart
    name: str
    text: str
    spelling: str = ""  # as it was pasted, where its place has escapes


Rewrite = Callable[[RequestValue], str | None]  # the new spelling, or None to keep the value


def is_form_text(body: str) -> bool:
    """Return whether a body consists of fields. `curl -d` gives JSON and XML the type of a form too."""
    names = (pair.partition("=")[0] for pair in body.split("&"))
    return "=" in body and not body.startswith("[") and all(map(_FIELD_NAME.fullmatch, names))


def compile_json_token(*, bare: str, skipped: str) -> re.Pattern[str]:
    """Return the pattern of a JSON token. `bare` matches further unquoted values, and `skipped` further keywords."""
    return re.compile(
        rf"""\s*+(?:(?P<string>"(?>[^"\\]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{{4}})*+")(?P<key>\s*+:)?
          |(?P<bare>-?\d[\d.eE+-]*+|{bare})|(?P<open>[{{\[])|(?P<close>[}}\]])
          |,|true|false|null|{skipped}|\Z)""",
        re.VERBOSE,
    )


def rewrite_url(url: str, change: Rewrite) -> str:
    """Offer each path segment and each query value to `change`, and return the URL with its replacements."""
    _before, origin, path, mark, query, _after = _URL.split(url)
    segments = path.split("/")
    changed = [
        change(RequestValue(RequestPart.PATH, before, unquote(segment), segment)) or segment
        for before, segment in zip(["", *segments], segments, strict=False)
    ]
    return origin + "/".join(changed) + mark + rewrite_query(query, change)


def rewrite_query(query: str, change: Rewrite) -> str:
    """Offer each value of a query or a URL-encoded form to `change`, and return the text with its replacements."""
    pairs = []
    for pair in query.split("&"):
        name, equals, text = pair.partition("=") if "=" in pair else ("", "", pair)
        pairs.append(
            name
            + equals
            + (change(RequestValue(RequestPart.QUERY, unquote_plus(name), unquote_plus(text), text)) or text)
        )
    return "&".join(pairs)


def tokenise_json(body: str, pattern: re.Pattern[str]) -> list[re.Match[str]]:
    """Return the tokens of a JSON text, each with the white space before it; none for any other text."""
    tokens = []
    start = 0
    while start < len(body):
        if (token := pattern.match(body, start)) is None:
            return []
        tokens.append(token)
        start = token.end()
    return tokens


def rewrite_json(tokens: list[re.Match[str]], change: Rewrite, *, full_names: bool = False) -> Iterator[str]:
    """Yield the text of each token. Parsing and dumping would respell numbers, escapes and white space.

    With `full_names`, a value is named `user.email` instead of `email`.
    """
    keys = [""]  # the latest key of each open object; an array has that of its parent
    for token in tokens:
        text = json.loads(token["string"] or '""', strict=False)
        spelling = (token["string"] or "")[1:-1]
        replacement = None
        if token["key"]:
            parent = keys[-2] if full_names and len(keys) > 1 else ""
            keys[-1] = f"{parent}.{text}" if parent else text
        elif token["open"]:
            keys.append(keys[-1])
        elif token["close"]:
            keys = keys[:-1] or [""]
        elif token["bare"]:
            replacement = change(RequestValue(RequestPart.JSON, keys[-1], token["bare"], token["bare"]))
        elif text and (inner := change(RequestValue(RequestPart.JSON, keys[-1], text, spelling))):
            replacement = f'"{inner}"'
        yield token[0].removesuffix(token[0].lstrip()) + replacement if replacement else token[0]
