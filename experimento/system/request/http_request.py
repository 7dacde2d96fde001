"""Build the URL, headers and body of an HTTP request from its table, with each placeholder escaped for its place."""

import json
import mimetypes
import re
import uuid
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, quote_plus, urlencode

from comun import files
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs.typed_file import Scalar
from comun.inputs.variables import LITERAL, is_json_text
from comun.reasons import describe_error
from experimento.system.file.http_tables import PLACEHOLDER, FormPart, HttpRequest, Upload
from experimento.system.file.schema import Put
from experimento.system.request.variation import Variation, plan_variation

FORM = "application/x-www-form-urlencoded"
UPLOAD_LIMIT = 256 << 20  # bytes of one file; it is kept in memory
_TO_FILL = re.compile(f"{PLACEHOLDER.pattern}|{LITERAL.pattern}", re.ASCII)
_IN_PART_HEADER = str.maketrans({'"': "%22", "\r": "%0D", "\n": "%0A"})  # as browsers do


class BuiltRequest(NamedTuple):
    """A request that is ready to send."""

    url: str
    headers: Mapping[str, str]
    body: str | bytes | None


class RequestTemplate:
    """A request with placeholders. Its files are read once."""

    def __init__(self, table: HttpRequest, folder: Path) -> None:
        """Resolve the table's paths against `folder`. Raises ConfigurationError for a bad file or field."""
        self.variation = Variation()
        if isinstance(table, Put) and table.vary:
            table, self.variation = plan_variation(table, table.vary, folder)
        self.table = table
        self._boundary = uuid.uuid4().hex
        self._file = read_upload(folder / table.body_file) if table.body_file else None
        uploads = [(name, upload) for name, uploads in table.files.items() for upload in uploads]
        self._uploads = [
            (name, upload, read_upload(folder / upload.path) if upload.path else None)
            for name, upload in [*uploads, *((part.name, part) for part in table.parts)]
        ]
        self._text = table.body if isinstance(table.body, str) else json.dumps(table.body, default=str)
        # The HTTP client would label even a missing body, except that of a GET.
        has_body = self._text or table.body_file or table.form or table.is_multipart
        gets_false_label = not has_body and table.method != "GET"
        self.omitted_headers = (*table.omit_headers, *(("Content-Type",) if gets_false_label else ()))
        self._headers = self._merge_headers()
        content_type = get_header(self._headers, "content-type").lower()
        is_json = "json" in content_type or is_json_text(self._text)
        self._escape = _escape_for_json if is_json else quote_plus if FORM in content_type else str
        texts = [table.url, self._text, *self._headers.values()]
        is_constant = not (table.form or table.is_multipart or any(map(_TO_FILL.search, texts)))
        self._constant = BuiltRequest(table.url, self._headers, self._build_body({})) if is_constant else None

    def build(self, values: Mapping[str, str]) -> BuiltRequest:
        """Return the request with these values for its placeholders, without cookies. Varied fields are new."""
        if self._constant:
            return self._constant
        if not self.variation.shapes.keys() <= values.keys():  # `init` draws them itself, to show them
            values = {**values, **self.variation.draw()}
        headers = {name: fill_placeholders(value, values) for name, value in self._headers.items()}
        return BuiltRequest(fill_url(self.table.url, values), headers, self._build_body(values))

    def _merge_headers(self) -> dict[str, str]:
        table = self.table
        defaults = {"Accept": "application/json", "Accept-Encoding": "identity"}
        defaults |= {"Authorization": f"Bearer {table.token}"} if table.token else {}
        defaults |= {} if isinstance(table.body, str) else {"Content-Type": "application/json"}
        defaults |= {"Content-Type": FORM} if table.form else {}
        overridden = {name.lower() for name in (*table.headers, *table.omit_headers)}
        headers = {name: value for name, value in defaults.items() if name.lower() not in overridden} | table.headers
        if table.is_multipart:  # a given Content-Type would name another boundary
            headers = {name: value for name, value in headers.items() if name.lower() != "content-type"}
            headers["Content-Type"] = f"multipart/form-data; boundary={self._boundary}"
        return headers

    def _build_body(self, values: Mapping[str, str]) -> str | bytes | None:
        if self.table.is_multipart:
            return b"".join(self._iter_parts(values))
        if self.table.form:
            return urlencode(list(self._iter_fields(values)), errors="surrogateescape")
        return self._file or fill_placeholders(self._text, values, self._escape) or None

    def _iter_fields(self, values: Mapping[str, str]) -> Iterator[tuple[str, str]]:
        for name, field_value in self.table.form.items():
            for value in field_value if isinstance(field_value, list) else [field_value]:
                yield name, fill_placeholders(_as_text(value), values)

    def _iter_parts(self, values: Mapping[str, str]) -> Iterator[bytes]:
        """Yield the pieces of a multipart/form-data body (RFC 7578)."""
        opening = f'--{self._boundary}\r\nContent-Disposition: form-data; name="%s"'
        for name, value in self._iter_fields(values):
            yield _encode(f"{opening % name.translate(_IN_PART_HEADER)}\r\n\r\n{value}\r\n")
        for name, upload, content in self._uploads:
            head = opening % name.translate(_IN_PART_HEADER)
            kind = upload.type
            if not isinstance(upload, FormPart) or upload.path or upload.filename is not None:
                filename = _choose_filename(upload, values).translate(_IN_PART_HEADER)
                head += f'; filename="{filename}"'
                kind = kind or mimetypes.guess_type(filename)[0] or "application/octet-stream"
            yield _encode(f"{head}\r\nContent-Type: {kind}\r\n\r\n" if kind else f"{head}\r\n\r\n")
            yield _encode(fill_placeholders(upload.content, values)) if content is None else content
            yield b"\r\n"
        yield f"--{self._boundary}--\r\n".encode()


def fill_placeholders(text: str, values: Mapping[str, str], escape: Callable[[str], str] = str) -> str:
    """Replace each `{name}` that has a value, and each escape with its text. Other braces stay."""
    if "{" not in text:
        return text
    return _TO_FILL.sub(
        lambda match: escape(values[match[1]]) if match[1] in values else match["literal"] or match[0], text
    )


def fill_url(url: str, values: Mapping[str, str]) -> str:
    """Fill a URL. A value is percent-encoded; in the path it keeps its slashes."""
    path, mark, query = url.partition("?")
    return (
        fill_placeholders(path, values, quote)
        + mark
        + fill_placeholders(query, values, lambda value: quote(value, safe=""))
    )


def get_header(headers: Mapping[str, str], name: str) -> str:
    """Return a header by its case-insensitive name, or ""."""
    return next((value for key, value in headers.items() if key.lower() == name.lower()), "")


def read_upload(path: Path) -> bytes:
    """Read a file to send. Raises ConfigurationError."""
    try:
        with files.open_bytes(path.resolve(), "rb") as file:
            content = file.read(UPLOAD_LIMIT + 1)
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc
    if len(content) > UPLOAD_LIMIT:
        raise ConfigurationError(
            _("{path}: se envían archivos de {n} MiB como máximo", path=path, n=UPLOAD_LIMIT >> 20)
        )
    return content


def _choose_filename(upload: Upload, values: Mapping[str, str]) -> str:
    return fill_placeholders(
        upload.filename if upload.filename is not None else Path(upload.path).name or "file", values
    )


def _as_text(value: Scalar) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def _escape_for_json(value: str) -> str:
    return json.dumps(value)[1:-1]


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogateescape")
