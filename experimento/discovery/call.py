"""An HTTP request on its way from a curl command to a table of the experiment file.

A `Call` holds the pasted text in its own spelling, and none of it is a template. The variables and placeholders that
replace some of its values are marked as such, and `Call.table` escapes everything else.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from comun.inputs.variables import escape_literal, is_json_text
from experimento.discovery.words import UNSET
from experimento.system.request.http_request import FORM, get_header
from experimento.system.request.request_values import (
    RequestPart,
    RequestValue,
    Rewrite,
    compile_json_token,
    is_form_text,
    rewrite_json,
    rewrite_query,
    rewrite_url,
    tokenise_json,
)

# Unicode reserves U+FDD0 to U+FDEF for a program's internal use.
REFERENCE = re.compile("\ufdd2([^\ufdd3]*)\ufdd3")
_JSON_TOKEN = compile_json_token(bare=UNSET.pattern, skipped=REFERENCE.pattern)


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
    vary: list[str] = field(default_factory=list)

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
        self.url = rewrite_url(self.url, change)
        self.form = {
            name: [change(RequestValue(RequestPart.FORM, name, text)) or text for text in texts]
            for name, texts in self.form.items()
        }
        for part in self.parts:
            if "content" in part and "filename" not in part:
                part["content"] = (
                    change(RequestValue(RequestPart.FORM, part["name"], part["content"])) or part["content"]
                )
        if is_json_text(self.body) and (tokens := tokenise_json(self.body, _JSON_TOKEN)):
            self.body = "".join(rewrite_json(tokens, change))
        elif FORM in self.header("content-type").lower() and is_form_text(self.body):
            self.body = rewrite_query(self.body, change)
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
            "vary": self.vary,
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


def _escape(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _escape(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [_escape(inner) for inner in value]
    if isinstance(value, str):
        return "".join(text if index % 2 else escape_literal(text) for index, text in enumerate(REFERENCE.split(value)))
    return value
