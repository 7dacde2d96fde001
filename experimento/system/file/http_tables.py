"""The tables of an experiment file that describe HTTP requests: `[[setup]]`, and the HTTP keys of `[put]`."""

# ruff: noqa: RUF012 - pydantic copies the defaults

import re
from collections.abc import Iterator
from typing import Annotated, Any, Literal, Self, get_args

from pydantic import BeforeValidator, Field, model_validator

from comun.i18n.language import _
from comun.inputs.typed_file import Scalar, Table
from experimento.system.file.values import Address, Boolean, Count, Expression, Pointer, any_case

PLACEHOLDER = re.compile(r"\{([A-Za-z_]\w*)\}", re.ASCII)  # `{id}`, or the name of a captured value
_Method = Literal["GET", "POST", "PUT", "PATCH", "DELETE"]
METHODS = get_args(_Method)


class Upload(Table):
    """A file of a multipart request: its `path`, or its `content`."""

    path: str = ""
    content: str = ""
    """The file's text, instead of a `path`."""
    filename: str | None = None
    """File name that the server sees. Default: the last part of `path`."""
    type: str = ""
    """Media type. Default: guessed from the file name."""

    @model_validator(mode="after")
    def _has_one_source(self) -> Self:
        if self.path or self.filename is None:
            self._one_of("path", "content")
        return self


class FormPart(Upload):
    """A part of a multipart request. Without `path` and `filename` it is a plain field, whose value is `content`."""

    name: str
    """Name of the field."""

    @model_validator(mode="after")
    def _has_one_source(self) -> Self:
        if self.path:
            self._one_of("path", "content")
        return self


def _normalise_uploads(value: object) -> object:
    """Accept a path for a table, and a single file for a list."""
    items = value if isinstance(value, list | tuple) else [value]
    return [{"path": item} if isinstance(item, str) else item for item in items]


Uploads = Annotated[
    tuple[Upload, ...], BeforeValidator(_normalise_uploads, json_schema_input_type=str | Upload | list[str | Upload])
]


class HttpRequest(Table):
    """The keys of an HTTP request."""

    url: Address = ""
    """URL to request."""
    method: Annotated[_Method, any_case(*METHODS)] = "GET"
    """Default: POST with `form`, `files`, `parts` or `body_file`, and for a set-up step with `body`; otherwise GET."""
    headers: dict[str, str] = {}
    token: str = ""
    """Sent as `Authorization: Bearer …` unless empty."""
    omit_headers: tuple[str, ...] = ()
    """Default headers that are not to be sent: `Accept`, `Accept-Encoding`, `Content-Type` or `User-Agent`."""
    cookies: dict[str, str] = {}
    """Cookies to send. A cookie that a set-up step receives replaces the one with its name."""
    body: str | dict[str, Any] | list[Any] = ""
    """Request body: a string is sent verbatim, a table or list as JSON."""
    body_file: str = ""
    """File whose bytes are the request body."""
    form: dict[str, Scalar | list[Scalar]] = {}
    """Form fields; a list repeats its field. URL-encoded, unless there are `files` or `multipart` is set."""
    files: dict[str, Uploads] = {}
    """Files to upload as `multipart/form-data`, by field name."""
    parts: tuple[FormPart, ...] = ()
    """Further parts of a multipart body, sent in this order after `form` and `files`."""
    multipart: Boolean = False
    """Whether `form` is sent as `multipart/form-data` even without files."""
    insecure: Boolean = False
    """Whether to accept any TLS certificate, like `curl -k`."""

    @model_validator(mode="before")
    @classmethod
    def _posts_by_default(cls, data: Any) -> Any:
        has_body = isinstance(data, dict) and any(data.get(key) for key in cls._keys_that_imply_post())
        return {"method": "POST", **data} if has_body else data

    @classmethod
    def _keys_that_imply_post(cls) -> tuple[str, ...]:
        return "form", "files", "parts", "body_file"

    @model_validator(mode="after")
    def _has_one_body(self) -> Self:
        if sum((self.body != "", bool(self.body_file), bool(self.form) or self.is_multipart)) > 1:
            raise ValueError(
                _("el cuerpo va en una sola de estas claves: {names}", names="body, body_file, form/files")
            )
        for key in ("cookies", "body_file", "form", "files", "parts", "multipart", "omit_headers", "insecure"):
            if getattr(self, key) and not self.url:
                raise ValueError(_("«{one}» necesita «{other}»", one=key, other="url"))
        return self

    @property
    def is_multipart(self) -> bool:
        return bool(self.files or self.parts or self.multipart)

    def placeholders(self) -> Iterator[str]:
        """Yield the names in braces that can only be meant as placeholders. A body may contain literal braces."""
        for text in (self.url, self.token, *self.headers.values(), *self.cookies.values()):
            yield from PLACEHOLDER.findall(text)
        yield from (match[1] for value in self.form.values() if (match := PLACEHOLDER.fullmatch(str(value))))


class Capture(Table):
    """The place of a value in a response: one of `json`, `header`, `cookie`, `field` and `text`."""

    pointer: Pointer = Field("", alias="json")
    """JSON pointer (RFC 6901), such as `/access_token`."""
    header: str = ""
    cookie: str = ""
    field: str = ""
    """Name of an HTML `<input>` or `<meta>` element, such as `csrf_token`."""
    text: Expression = ""
    """Regular expression whose first group is the value. It searches the body, or the value of another key."""

    @model_validator(mode="after")
    def _is_one(self) -> Self:
        if (sum(map(bool, (self.pointer, self.header, self.cookie, self.field))) or bool(self.text)) != 1:
            names = "json, header, cookie, field, text"
            raise ValueError(_("hace falta una de estas claves, y solo una: {names}", names=names))
        return self


class Setup(HttpRequest):
    """A request that precedes the load, such as a login. Its cookies and captured values serve all later requests."""

    url: Address
    """URL to request."""
    status: tuple[Count, ...] = ()
    """Status codes that mean success, before or after redirects. Default: any below 400."""
    capture: dict[str, Capture] = {}
    """Values to take from the response, by name. Later steps, `[put]` and `url` witnesses use them as `{name}`."""

    @classmethod
    def _keys_that_imply_post(cls) -> tuple[str, ...]:
        return *super()._keys_that_imply_post(), "body"

    @model_validator(mode="after")
    def _is_complete(self) -> Self:
        if not self.url:
            raise ValueError(_("«{key}» no puede estar vacío", key="url"))
        for name in self.capture:
            if name == "id" or not PLACEHOLDER.fullmatch(f"{{{name}}}"):
                raise ValueError(
                    _("«{name}»: un valor capturado se nombra con letras, cifras y _, y no «id»", name=name)
                )
        return self
