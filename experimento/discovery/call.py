"""An HTTP request on its way from a curl command to a table of the experiment file.

A `Call` holds the pasted text in its own spelling, and none of it is a template. The variables and placeholders that
replace some of its values are marked as such, and `Call.table` escapes everything else.
"""

import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, NamedTuple
from urllib.parse import unquote, unquote_plus

from comun.inputs.variables import escape_literal, is_json_text
from experimento.discovery.words import UNSET
from experimento.system.http_request import FORM, get_header

# Unicode reserves U+FDD0 to U+FDEF for a program's internal use.
REFERENCE = re.compile("\ufdd2([^\ufdd3]*)\ufdd3")
_JSON_TOKEN = re.compile(
    rf"""\s*+(?:(?P<string>"(?>[^"\\]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{{4}})*+")(?P<key>\s*+:)?
      |(?P<bare>-?\d[\d.eE+-]*+|{UNSET.pattern})|(?P<open>[{{\[])|(?P<close>[}}\]])
      |,|true|false|null|{REFERENCE.pattern}|\Z)""",
    re.VERBOSE,
)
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


Rewrite = Callable[[RequestValue], str | None]  # text with a `mark_reference`, or None to keep the value


def mark_reference(template: str) -> str:
    """Mark a `${VARIABLE}` or a `{placeholder}`, to tell it from pasted text."""
    return f"\ufdd2{template}\ufdd3"


@dataclass(slots=True)
class Call:
    """A request. The fields are the keys of `[put]` and `[[setup]]`."""

    method: str
    url: str
    headers: dict[str, str] = field(default_factory=dict)
    body: str = ""
    body_file: str = ""
    form: dict[str, list[str]] = field(default_factory=dict)
    files: dict[str, list[dict[str, str]]] = field(default_factory=dict)
    multipart: bool = False
    insecure: bool = False
    status: list[int] = field(default_factory=list)
    capture: dict[str, dict[str, str]] = field(default_factory=dict)
    parts: list[dict[str, str]] = field(default_factory=list)
    omit_headers: list[str] = field(default_factory=list)

    @property
    def label(self) -> str:
        """The method and the URL without its query."""
        return f"{self.method} {self.address}"

    @property
    def address(self) -> str:
        """The URL without its query."""
        return REFERENCE.sub(r"\1", self.url.partition("?")[0])

    @property
    def uploads(self) -> list[dict[str, str]]:
        """The tables of `files` and `parts`."""
        return [*(upload for uploads in self.files.values() for upload in uploads), *self.parts]

    def header(self, name: str) -> str:
        return get_header(self.headers, name)

    def values(self) -> list[RequestValue]:
        """Return all values of the request."""
        values: list[RequestValue] = []
        self.rewrite(values.append)
        return values

    def texts(self) -> list[str]:
        """Return all text that the request sends, with names and in its own spelling."""
        fields = [text for name, texts in self.form.items() for text in (name, *texts)]
        uploads = [text for upload in self.uploads for key, text in upload.items() if key != "path"]
        return [self.url, self.body, *self.headers.values(), *fields, *self.files, *uploads]

    def rewrite(self, change: Rewrite) -> None:
        """Offer each value to `change`, and store its replacement. Everything else keeps its spelling."""
        self.headers = {
            name: change(RequestValue(RequestPart.HEADER, name, text)) or text for name, text in self.headers.items()
        }
        self.url = _rewrite_url(self.url, change)
        self.form = {
            name: [change(RequestValue(RequestPart.FORM, name, text)) or text for text in texts]
            for name, texts in self.form.items()
        }
        for part in self.parts:
            if "content" in part and "filename" not in part:
                part["content"] = (
                    change(RequestValue(RequestPart.FORM, part["name"], part["content"])) or part["content"]
                )
        if is_json_text(self.body) and (tokens := _tokenise_json(self.body)):
            self.body = "".join(_rewrite_json(tokens, change))
        elif FORM in self.header("content-type").lower() and is_form_text(self.body):
            self.body = _rewrite_query(self.body, change)
        elif self.body:
            self.body = change(RequestValue(RequestPart.BODY, "body", self.body)) or self.body

    def table(self) -> dict[str, Any]:
        """Return the keys that differ from their defaults, in their shortest form."""
        uploads = {
            name: [upload["path"] if upload.keys() == {"path"} else upload for upload in uploads]
            for name, uploads in self.files.items()
        }
        table = {
            "method": self.method,
            "url": self.url,
            "insecure": self.insecure,
            "status": self.status,
            "body": self.body,
            "body_file": self.body_file,
            "multipart": self.multipart and not self.uploads,
            "form": {name: texts[0] if len(texts) == 1 else texts for name, texts in self.form.items()},
            "files": {name: files[0] if len(files) == 1 else files for name, files in uploads.items()},
            "parts": self.parts,
            "headers": self.headers,
            "omit_headers": self.omit_headers,
            "capture": self.capture,
        }
        return {key: _escape(value) for key, value in table.items() if value}


def iter_json_leaves(document: Any, pointer: str = "") -> Iterator[tuple[str, str]]:
    """Yield the JSON pointer and the text of each string and integer of a document."""
    if isinstance(document, dict | list):
        for key, inner in document.items() if isinstance(document, dict) else enumerate(document):
            yield from iter_json_leaves(inner, f"{pointer}/{str(key).replace('~', '~0').replace('/', '~1')}")
    elif pointer and isinstance(document, str | int) and not isinstance(document, bool):
        yield pointer, str(document)


def is_form_text(body: str) -> bool:
    """Return whether a body consists of fields. `curl -d` gives JSON and XML the type of a form too."""
    names = (pair.partition("=")[0] for pair in body.split("&"))
    return "=" in body and not body.startswith("[") and all(map(_FIELD_NAME.fullmatch, names))


def _escape(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _escape(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [_escape(inner) for inner in value]
    if isinstance(value, str):
        return "".join(text if index % 2 else escape_literal(text) for index, text in enumerate(REFERENCE.split(value)))
    return value


def _rewrite_url(url: str, change: Rewrite) -> str:
    _before, origin, path, mark, query, _after = _URL.split(url)
    segments = path.split("/")
    changed = [
        change(RequestValue(RequestPart.PATH, before, unquote(segment), segment)) or segment
        for before, segment in zip(["", *segments], segments, strict=False)
    ]
    return origin + "/".join(changed) + mark + _rewrite_query(query, change)


def _rewrite_query(query: str, change: Rewrite) -> str:
    pairs = []
    for pair in query.split("&"):
        name, equals, text = pair.partition("=") if "=" in pair else ("", "", pair)
        pairs.append(
            name
            + equals
            + (change(RequestValue(RequestPart.QUERY, unquote_plus(name), unquote_plus(text), text)) or text)
        )
    return "&".join(pairs)


def _tokenise_json(body: str) -> list[re.Match[str]]:
    """Return the tokens of a JSON text, each with the white space before it; none for any other text."""
    tokens = []
    start = 0
    while start < len(body):
        if (token := _JSON_TOKEN.match(body, start)) is None:
            return []
        tokens.append(token)
        start = token.end()
    return tokens


def _rewrite_json(tokens: list[re.Match[str]], change: Rewrite) -> Iterator[str]:
    """Yield the text of each token. Parsing and dumping would respell numbers, escapes and white space."""
    keys = [""]  # the latest key of each open object; an array has that of its parent
    for token in tokens:
        text = json.loads(token["string"] or '""', strict=False)
        spelling = (token["string"] or "")[1:-1]
        replacement = None
        if token["key"]:
            keys[-1] = text
        elif token["open"]:
            keys.append(keys[-1])
        elif token["close"]:
            keys = keys[:-1] or [""]
        elif token["bare"]:
            replacement = change(RequestValue(RequestPart.JSON, keys[-1], token["bare"], token["bare"]))
        elif text and (inner := change(RequestValue(RequestPart.JSON, keys[-1], text, spelling))):
            replacement = f'"{inner}"'
        yield token[0].removesuffix(token[0].lstrip()) + replacement if replacement else token[0]
