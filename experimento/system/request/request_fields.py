"""List and replace the fields of a request table, under the names that `[put] vary` uses.

A form field or a query parameter has its own name. The others are named like `user.email` (JSON, whatever arrays lie
between the keys), `path.2` (the second segment), `header.Idempotency-Key`, and `body` (any other text).
"""

import json
import re
from collections.abc import Callable, Iterable, Sequence
from difflib import get_close_matches
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from comun import files
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs.text_reader import DOCUMENT_LIMIT
from comun.inputs.variables import LITERAL, escape_literal, is_json_text
from comun.text import clean
from experimento.system.file.http_tables import PLACEHOLDER, FormPart, HttpRequest
from experimento.system.request.request_values import (
    RequestPart,
    RequestValue,
    compile_json_token,
    is_form_text,
    rewrite_json,
    rewrite_query,
    rewrite_url,
    tokenise_json,
)
from experimento.system.request.shapes import MAIL_ADDRESS

_JSON_TOKEN = compile_json_token(bare=PLACEHOLDER.pattern, skipped="NaN")
_PROTOCOL_HEADER = re.compile(
    r"(?:accept|content|sec|upgrade|proxy)(?:-.*)?|host|origin|referer|cookie|authorization|user-agent|connection"
    r"|cache-control|pragma|priority|dnt|te|x-requested-with",
    re.IGNORECASE,
)
_OTHER_STANDARD_HEADER = re.compile(
    r"if-.*|range|expect|date|from|via|forwarded|max-forwards|keep-alive|trailer|transfer-encoding|prefer|save-data",
    re.IGNORECASE,
)
_GRAPHQL_MUTATION = re.compile(r"^\s*mutation\b\s*\w*\s*[({]", re.MULTILINE)
_WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[^\W\d_A-Z]+")


class RequestField(NamedTuple):
    """One decoded value of a request."""

    place: RequestPart
    name: str
    text: str
    title: str  # what describes the value: its name, or the previous segment of a path

    @property
    def words(self) -> list[str]:
        """The words of its title in lower case: `form-0-userName2` has "form", "user" and "name"."""
        return [word.lower() for word in _WORD.findall(self.title)]

    @property
    def has_inline_address(self) -> bool:
        """Whether it is a GraphQL mutation with a mail address in its text."""
        return bool(_GRAPHQL_MUTATION.search(self.text) and MAIL_ADDRESS.search(self.text))

    @property
    def can_vary(self) -> bool:
        """Whether it has letters or digits, and no placeholder."""
        if self.has_inline_address:  # only the address changes, so a selection such as `{id}` is no obstacle
            return True
        is_template = PLACEHOLDER.search(self.text) or LITERAL.search(self.text)
        return bool(self.name) and not is_template and any(map(str.isalnum, self.text))


ChangeField = Callable[[RequestField], str | None]  # the new spelling, or None to keep the value


def is_standard_header(name: str) -> bool:
    """Return whether HTTP or browsers define a header. Any other is the application's own, and may be a password."""
    return bool(_PROTOCOL_HEADER.fullmatch(name) or _OTHER_STANDARD_HEADER.fullmatch(name))


def list_fields(table: HttpRequest, folder: Path) -> list[RequestField]:
    """Return the fields that could be varied. `folder` is that of the experiment file."""
    fields: list[RequestField] = []
    if table.url:
        rewrite_fields(table, folder, fields.append)
    return [field for field in fields if field.can_vary]


def select_fields(fields: Sequence[RequestField], names: Iterable[str]) -> list[RequestField]:
    """Return the fields with these names, or else with names that end in them. Raises ConfigurationError."""
    selected = []
    for name in names:
        ending = re.compile(rf"(?:^|[.\[-]){re.escape(name)}\]?$", re.IGNORECASE)
        matches = [field for field in fields if field.name == name]
        matches = matches or [field for field in fields if ending.search(field.name)]
        if not matches:
            raise ConfigurationError(_explain_unknown_field(name, fields))
        selected += matches
    return list(dict.fromkeys(selected))


def list_names(fields: Iterable[RequestField]) -> list[str]:
    """Return the fields' names, without repeats."""
    return list(dict.fromkeys(field.name for field in fields))


def format_names(fields: Iterable[RequestField]) -> str:
    """Return the fields' names for a message."""
    return clean(", ".join(list_names(fields)), 600) or "—"


def format_choices(fields: Iterable[RequestField]) -> str:
    """Return the names to choose from. A segment of the path comes with its value, as in `path.2 (news)`."""
    labels = (f"{field.name} ({field.text})" if field.place is RequestPart.PATH else field.name for field in fields)
    return clean(", ".join(dict.fromkeys(labels)), 600) or "—"


def rewrite_fields(table: HttpRequest, folder: Path, change: ChangeField) -> HttpRequest:
    """Offer each field to `change`, and return the table with its replacements."""
    return _FieldRewriter(change).rewrite_table(table, folder)


def _explain_unknown_field(name: str, fields: Sequence[RequestField]) -> str:
    sentences = [_("La petición no tiene un campo «{name}» que se pueda variar.", name=clean(name, 80))]
    spellings = {field.text: field.name for field in fields if field.place is RequestPart.PATH}
    spellings |= {field.name.rpartition(".")[2]: field.name for field in fields}
    spellings |= {field.name: field.name for field in fields}
    if nearest := get_close_matches(name, spellings, n=1):
        sentences.append(_("¿Será «{near}»?", near=clean(spellings[nearest[0]], 80)))
    sentences.append(_("Sus campos son: {fields}.", fields=format_choices(fields)))
    return " ".join(sentences)


class _FieldRewriter:
    """One pass over a table."""

    def __init__(self, change: ChangeField) -> None:
        self._change = change
        self._segment_numbers = count()

    def rewrite_table(self, table: HttpRequest, folder: Path) -> HttpRequest:
        keys: dict[str, Any] = {}
        header_names = {name.lower(): name for name in table.headers}
        content_type = table.headers.get(header_names.get("content-type", ""), "")
        body = _read_body(table, folder)
        new_body = self._rewrite_body(body, content_type)
        keys["form"] = {name: self._rewrite_form_value(name, value) for name, value in table.form.items()}
        keys["parts"] = tuple(map(self._rewrite_part, table.parts))
        keys["url"] = rewrite_url(table.url, self._offer) if "://" in table.url else table.url
        keys["headers"] = {name: self._rewrite_header(name, text) for name, text in table.headers.items()}
        if new_body != body:
            keys |= {"body": new_body, "body_file": ""}
            has_own_type = "content-type" in (*header_names, *map(str.lower, table.omit_headers))
            if not isinstance(table.body, str) and not has_own_type:
                keys["headers"]["Content-Type"] = "application/json"
        return table.model_copy(update=keys)

    def _offer(self, value: RequestValue) -> str | None:
        name = value.name
        if value.place is RequestPart.PATH:
            name = f"path.{next(self._segment_numbers)}"
        elif value.place is RequestPart.HEADER:
            name = f"header.{name}"
        return self._change(RequestField(value.place, name, value.text, value.name))

    def _rewrite_header(self, name: str, text: str) -> str:
        if _PROTOCOL_HEADER.fullmatch(name):
            return text
        return self._offer(RequestValue(RequestPart.HEADER, name, text)) or text

    def _rewrite_json(self, text: str) -> str:
        """Return "" for a text that is not JSON."""
        tokens = tokenise_json(text, _JSON_TOKEN) if is_json_text(text) else []
        return "".join(rewrite_json(tokens, self._offer, full_names=True))

    def _rewrite_body(self, body: str, content_type: str) -> str:
        if document := self._rewrite_json(body):
            return document
        if "x-www-form-urlencoded" in content_type.lower() and is_form_text(body):
            return rewrite_query(body, self._offer)
        return self._offer(RequestValue(RequestPart.BODY, "body", body)) or body

    def _rewrite_form_value(self, name: str, value: object) -> object:
        if isinstance(value, list):
            return [self._rewrite_form_value(name, item) for item in value]
        if isinstance(value, bool):
            return value
        text = str(value)
        return self._rewrite_json(text) or self._offer(RequestValue(RequestPart.FORM, name, text)) or value

    def _rewrite_part(self, part: FormPart) -> FormPart:
        if part.path or part.filename is not None:
            return part
        return part.model_copy(update={"content": self._rewrite_form_value(part.name, part.content)})


def _read_body(table: HttpRequest, folder: Path) -> str:
    """Return the body as a template. A `body_file` that is no small text has no fields."""
    if not table.body_file:
        return table.body if isinstance(table.body, str) else json.dumps(table.body, default=str)
    return escape_literal(read_small_text(folder / table.body_file))


def read_small_text(path: Path) -> str:
    """Return the text of a file that a request sends; "" if it is large, binary or missing."""
    try:
        return files.read_text(path.resolve()) if path.stat().st_size <= DOCUMENT_LIMIT else ""
    except OSError, UnicodeDecodeError:  # the sender reports a missing file
        return ""
