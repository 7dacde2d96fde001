"""The body of a curl command: `--data` in its variants, `--form`, and the multipart text that browsers copy."""

import re
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path
from urllib.parse import parse_qsl, quote_plus, urlencode

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.text import clean
from experimento.discovery.call import Call
from experimento.discovery.words import UNSET, decode_latin1
from experimento.system.request.http_request import FORM, read_upload
from experimento.system.request.request_values import is_form_text

_BINARY = re.compile("[\0\ud800-\udfff]")
_TEXT_TYPE = re.compile(r"^$|text/|json|xml|graphql|urlencoded", re.IGNORECASE)
_OTHER_CHARSET = re.compile(r"""charset=(?!["']?utf-?8)""", re.IGNORECASE)
_PARAMETER = r'(?:^|;)\s*%s=(?:"((?:[^"\\]|\\.)*)"|([^;]*))'
_FIELD = re.compile(
    r'([@<]?)\s*(?:"((?:[^"\\]|\\.)*)"|(.*?))((?:;\s*(?:type|filename|headers|encoder)=.*)?)', re.DOTALL
)
_TEXT_LIMIT = 64 << 10  # bytes of a file that is copied into the experiment file, so that its secrets are found


def encode_data_option(option: str, value: str, folder: Path, content_type: str = FORM) -> str:
    """Return the text that one `--data…` or `--url-query` option adds. Raises ConfigurationError."""
    if option == "url-query" and value.startswith("+"):
        return decode_latin1(value[1:])
    if option in ("data-urlencode", "url-query"):
        sign = "=" if "=" in value else "@" if "@" in value else ""
        name, content = value.split(sign, 1) if sign else ("", value)
        content = _read_file_text(folder, content) if sign == "@" else _decode_text(content, content_type)
        # An unset variable stays recognisable, because a login may still supply it.
        pieces = re.split(f"({UNSET.pattern})", content)
        text = "".join(
            quote_plus(before, errors="surrogateescape") + unset
            for before, unset in zip(pieces[::3], [*pieces[1::3], ""], strict=True)
        )
        return f"{decode_latin1(name)}={text}" if name else text
    if option == "data-raw" or not value.startswith("@"):
        return _decode_text(value, content_type)
    text = _read_file_text(folder, value[1:])
    return re.sub("[\r\n]", "", text) if option in ("data", "data-ascii") else text


def add_data(call: Call, options: Sequence[tuple[str, str]], folder: Path) -> None:
    """Set the body from the `--data…` options: as form fields if that keeps its bytes. Raises ConfigurationError."""
    kind = call.header("content-type")
    body = ""
    for name, value in options:
        body += ("&" if body and name != "json" else "") + encode_data_option(name, value, folder, kind)
    option, value = options[0]
    is_file = len(options) == 1 and option != "data-raw" and value.startswith("@")
    is_file = is_file and body == _read_file_text(folder, value[1:])  # `--data` drops line breaks
    is_text = FORM in kind.lower() or "json" in kind.lower()
    if is_file and (not is_text or len(body) > _TEXT_LIMIT or _BINARY.search(body)):
        call.body_file = str(folder / Path(value[1:]).expanduser())
    elif kind.lower().startswith("multipart/form-data") and body.startswith("--"):
        _add_parts(call, body)
    elif FORM in kind.lower() and (form := _parse_form_fields(body)):
        call.form = form
    else:
        call.body = body


def add_fields(call: Call, options: Sequence[tuple[str, str]], folder: Path) -> None:
    """Add the `--form` options. A file replaces one that the browser copied without its content."""
    for option, argument in options:
        name, equals, value = decode_latin1(argument).partition("=")
        if not equals or call.body or call.body_file or call.form:
            raise ConfigurationError(
                _("-F de curl se escribe «nombre=valor» o «nombre=@archivo», y no se une a --data")
            )
        call.multipart = True
        field = _FIELD.fullmatch(value)
        if option == "form-string" or field is None:
            call.parts.append({"name": name, "content": value})
            continue
        text = field[3].strip() if field[2] is None else re.sub(r'\\(["\\])', r"\1", field[2])
        extras = {
            key: parameter for key in ("filename", "type") if (parameter := _get_parameter(field[4], key)) is not None
        }
        if charset := re.search(r"type=[^;]*(;\s*charset=[^;]*)", field[4]):
            extras["type"] += charset[1]
        if unsupported := re.search(r";\s*(headers|encoder)=", field[4]):
            spelling = f"-F …;{unsupported[1]}="
            raise ConfigurationError(_("no se admite la opción {option} de curl", option=spelling))
        if field[1] != "@":
            call.parts.append({"name": name, "content": _read_file_text(folder, text) if field[1] else text, **extras})
            continue
        upload = {"name": name, "path": str(folder / Path(text).expanduser()), **extras}
        gaps = (index for index, part in enumerate(call.parts) if part["name"] == name and _lacks_content(part))
        index = next(gaps, len(call.parts))
        call.parts[index : index + 1] = [upload]


def complete_body(call: Call, folder: Path) -> None:
    """Find the files whose content the browser left out, and check that all can be sent. Raises ConfigurationError."""
    for part in call.parts:
        if _lacks_content(part) and part["filename"]:
            path = folder / re.split(r"[/\\]", part["filename"])[-1]
            if not path.is_file():
                raise ConfigurationError(
                    _("el navegador no copia el contenido de «{file}»: ponga ese archivo en esta carpeta, o añada "
                      "al comando -F '{name}=@RUTA'", file=clean(path.name, 80), name=clean(part["name"], 80))
                )  # fmt: skip
            part["path"] = str(path)
        if "path" in part:
            read_upload(Path(part["path"]))
    if call.body_file:
        read_upload(Path(call.body_file))
    if any(map(_BINARY.search, call.texts())):
        raise ConfigurationError(
            _("la petición lleva datos binarios: guárdelos en un archivo y use --data-binary @RUTA")
        )
    _group_parts(call)
    if call.multipart or (call.form and call.header("content-type") == FORM):
        call.headers = {name: value for name, value in call.headers.items() if name.lower() != "content-type"}


def _group_parts(call: Call) -> None:
    """Move the parts to the shorter `form` and `files`, unless that would reorder them or lose a field's type."""
    keys = [("path" in part or "filename" in part, part["name"]) for part in call.parts]
    runs = [key for key, _run in groupby(keys)]
    has_typed_field = any("type" in part and not key[0] for key, part in zip(keys, call.parts, strict=True))
    if has_typed_field or len(runs) > len(set(runs)) or runs != sorted(runs, key=lambda key: key[0]):
        return
    for (is_file, name), part in zip(keys, call.parts, strict=True):
        if is_file:
            call.files.setdefault(name, []).append({key: text for key, text in part.items() if key != "name"})
        else:
            call.form.setdefault(name, []).append(part["content"])
    call.parts = []


def _lacks_content(part: dict[str, str]) -> bool:
    return "path" not in part and "content" not in part


def _decode_text(text: str, content_type: str) -> str:
    """Decode Firefox's Latin-1 escapes, unless the media type says that they are bytes."""
    return decode_latin1(text) if _TEXT_TYPE.search(content_type) and not _OTHER_CHARSET.search(content_type) else text


def _read_file_text(folder: Path, name: str) -> str:
    if name == "-":
        raise ConfigurationError(_("no se admite la opción {option} de curl", option="@-"))
    return read_upload(folder / Path(name).expanduser()).decode(errors="surrogateescape")


def _parse_form_fields(body: str) -> dict[str, list[str]]:
    """Return the fields of a URL-encoded body; none unless encoding them again gives the same text."""
    form: dict[str, list[str]] = {}
    for name, text in parse_qsl(body, keep_blank_values=True) if is_form_text(body) else ():
        form.setdefault(name, []).append(text)
    is_exact = urlencode(form, doseq=True, errors="replace") == body
    return form if is_exact and all(text.isprintable() for texts in form.values() for text in texts) else {}


def _add_parts(call: Call, body: str) -> None:
    """Read a multipart body. Its first line is the boundary; cmd turns its CRLF into LF."""
    call.multipart = True
    boundary = body.splitlines()[0]
    for source in re.split(rf"(?:\A|\r?\n){re.escape(boundary)}(?:--)?[ \t]*(?=\r?\n|\Z)", body):
        head, *content = re.split(r"\r?\n\r?\n|(?:\r?\n)?\Z", source, maxsplit=1)
        headers = {name.lower(): value.strip() for name, value in re.findall(r"(?m)^([\w-]+):(.*)", head)}
        disposition = decode_latin1(headers.get("content-disposition", ""))
        kind = headers.get("content-type", "")
        if (name := _get_parameter(disposition, "name")) is None:
            continue
        text = _decode_text("".join(content), kind)
        filename = _get_parameter(disposition, "filename")
        part = {"name": name} | ({} if filename is None else {"filename": filename}) | ({"type": kind} if kind else {})
        has_content = filename is None or (text.strip() and not _BINARY.search(text) and len(text) <= _TEXT_LIMIT)
        call.parts.append(part | ({"content": text} if has_content else {}))


def _get_parameter(text: str, name: str) -> str | None:
    match = re.search(_PARAMETER % name, text)
    return None if match is None else match[2].strip() if match[1] is None else match[1]
