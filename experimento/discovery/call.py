"""An HTTP request on its way from a curl command to a table of the experiment file."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, NamedTuple
from urllib.parse import unquote, unquote_plus, urlsplit

from experimento.system.answers import parse_json
from experimento.system.http_request import header

_BARE = "\ue002"  # marks a replaced JSON number, which has no quotes


class Place(Enum):
    """The part of a request that holds a value."""

    HEADER = "header"
    PATH = "path"  # a segment, named after the one before it
    QUERY = "query"
    FORM = "form"
    JSON = "json"  # a string or a number, named after its key
    BODY = "body"  # a whole body that is not JSON


class Value(NamedTuple):
    """One decoded value of a request."""

    place: Place
    name: str
    text: str


Rewrite = Callable[[Value], str | None]  # the text for the file, or None to keep the value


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

    @property
    def label(self) -> str:
        """The method and the URL without its query."""
        return f"{self.method} {self.url.partition('?')[0]}"

    def header(self, name: str) -> str:
        return header(self.headers, name)

    def values(self) -> list[Value]:
        """Return all values of the request."""
        values: list[Value] = []
        self.rewrite(values.append)
        return values

    def rewrite(self, change: Rewrite) -> None:
        """Offer each value to `change`, and store its replacement. Everything else keeps its spelling."""
        self.headers = {name: change(Value(Place.HEADER, name, text)) or text for name, text in self.headers.items()}
        self.url = _rewritten_url(self.url, change)
        self.form = {
            name: [change(Value(Place.FORM, name, text)) or text for text in texts] for name, texts in self.form.items()
        }
        if isinstance(document := parse_json(self.body.encode(errors="replace")), dict | list):
            if (changed := _rewritten_json(document, "", change)) != document:
                self.body = json.dumps(changed, ensure_ascii=False).replace(f'"{_BARE}', "").replace(f'{_BARE}"', "")
        elif self.body:
            self.body = change(Value(Place.BODY, "body", self.body)) or self.body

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
            "multipart": self.multipart and not self.files,
            "form": {name: texts[0] if len(texts) == 1 else texts for name, texts in self.form.items()},
            "files": {name: each[0] if len(each) == 1 else each for name, each in uploads.items()},
            "headers": self.headers,
            "capture": self.capture,
        }
        return {key: value for key, value in table.items() if value}


def leaves(document: Any, pointer: str = "") -> Iterator[tuple[str, str]]:
    """Yield the JSON pointer and the text of each string and integer of a document."""
    if isinstance(document, dict | list):
        for key, inner in document.items() if isinstance(document, dict) else enumerate(document):
            yield from leaves(inner, f"{pointer}/{str(key).replace('~', '~0').replace('/', '~1')}")
    elif pointer and isinstance(document, str | int) and not isinstance(document, bool):
        yield pointer, str(document)


def _rewritten_url(url: str, change: Rewrite) -> str:
    parts = urlsplit(url)
    segments = parts.path.split("/")
    path = [
        change(Value(Place.PATH, before, unquote(segment))) or segment
        for before, segment in zip(["", *segments], segments, strict=False)
    ]
    query = []
    for pair in parts.query.split("&"):
        name, equals, text = pair.partition("=")
        query.append(name + equals + (change(Value(Place.QUERY, unquote_plus(name), unquote_plus(text))) or text))
    return parts._replace(path="/".join(path), query="&".join(query)).geturl()


def _rewritten_json(node: Any, name: str, change: Rewrite) -> Any:
    if isinstance(node, dict):
        return {key: _rewritten_json(inner, key, change) for key, inner in node.items()}
    if isinstance(node, list):
        return [_rewritten_json(inner, name, change) for inner in node]
    if isinstance(node, bool) or not isinstance(node, str | int):
        return node
    text = change(Value(Place.JSON, name, str(node)))
    return node if text is None else text if isinstance(node, str) else f"{_BARE}{text}{_BARE}"
