"""The body of a curl command: `--data` in its variants, `--form`, and the multipart text that browsers copy."""

import re
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import parse_qsl, quote_plus, unquote

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.text import clean
from experimento.discovery.call import Call
from experimento.discovery.words import UNSET
from experimento.system.http_request import FORM, read_upload

_BINARY = re.compile("[\0\ud800-\udfff]")
_PARAMETER = r'(?:^|;)\s*%s=(?:"((?:[^"\\]|\\.)*)"|([^;\s]*))'
_FIELD = re.compile(r'([@<]?)(?:"((?:[^"\\]|\\.)*)"|(.*?))((?:;\s*(?:type|filename|headers|encoder)=.*)?)', re.DOTALL)
_TEXT_LIMIT = 64 << 10  # bytes of a file that is copied into the experiment file, so that its secrets are found


def encoded(option: str, value: str, folder: Path) -> str:
    """Return the text that one `--data…` option adds to the body. Raises ConfigurationError."""
    if option == "data-urlencode":
        name, sign, content = re.split("([=@])", value, maxsplit=1) if re.search("[=@]", value) else ("", "", value)
        content = _text_of(folder, content) if sign == "@" else content
        text = content if UNSET.fullmatch(content) else quote_plus(content, errors="surrogateescape")
        return f"{name}={text}" if name else text
    if option == "data-raw" or not value.startswith("@"):
        return value
    text = _text_of(folder, value[1:])
    return re.sub("[\r\n]", "", text) if option in ("data", "data-ascii") else text


def add_data(call: Call, options: Sequence[tuple[str, str]], folder: Path) -> None:
    """Set the body from the `--data…` options: as form fields if it is a form. Raises ConfigurationError."""
    kind = call.header("content-type")
    body = ("" if options[0][0] == "json" else "&").join(encoded(name, value, folder) for name, value in options)
    (option, value), is_text = options[0], FORM in kind.lower() or "json" in kind.lower()
    is_file = len(options) == 1 and option in ("data-binary", "json") and value.startswith("@")
    if is_file and (not is_text or len(body) > _TEXT_LIMIT or _BINARY.search(body)):
        call.body_file = str(folder / value[1:])
    elif kind.lower().startswith("multipart/form-data") and body.startswith("--"):
        _add_parts(call, body)
    elif FORM in kind.lower() and (fields := _fields(body)):
        for name, text in fields:
            call.form.setdefault(name, []).append(text)
    else:
        call.body = body


def add_fields(call: Call, options: Sequence[tuple[str, str]], folder: Path) -> None:
    """Add the `--form` options. A file replaces one that the browser copied without its content."""
    for option, argument in options:
        name, equals, value = argument.partition("=")
        if not equals or call.body or call.body_file or (call.form and not call.multipart):
            raise ConfigurationError(
                _("-F de curl se escribe «nombre=valor» o «nombre=@archivo», y no se une a --data")
            )
        call.multipart = True
        field = _FIELD.fullmatch(value)
        if option == "form-string" or field is None:
            call.form.setdefault(name, []).append(value)
            continue
        text = field[3] if field[2] is None else re.sub(r'\\(["\\])', r"\1", field[2])
        extras = {key: given for key in ("filename", "type") if (given := _parameter(field[4], key)) is not None}
        if unsupported := re.search(r";\s*(headers|encoder)=", field[4]):
            shown = f"-F …;{unsupported[1]}="
            raise ConfigurationError(_("no se admite la opción {option} de curl", option=shown))
        if field[1] == "@":
            kept = [upload for upload in call.files.get(name, ()) if "path" in upload]
            call.files[name] = [*kept, {"path": str(folder / Path(text).expanduser()), **extras}]
        else:
            call.form.setdefault(name, []).append(_text_of(folder, text) if field[1] else text)


def finish(call: Call, folder: Path) -> None:
    """Find the files whose content the browser left out, and check that all can be sent. Raises ConfigurationError."""
    for name, uploads in call.files.items():
        for upload in uploads:
            if upload.get("filename") and "path" not in upload and "content" not in upload:
                path = folder / re.split(r"[/\\]", upload["filename"])[-1]
                if not path.is_file():
                    raise ConfigurationError(
                        _("el navegador no copia el contenido de «{file}»: ponga ese archivo en esta carpeta, o añada "
                          "al comando -F '{name}=@RUTA'", file=clean(path.name, 80), name=clean(name, 80))
                    )  # fmt: skip
                upload["path"] = str(path)
            if "path" in upload:
                read_upload(Path(upload["path"]))
    if call.body_file:
        read_upload(Path(call.body_file))
    if any(_BINARY.search(value.text) for value in call.values()):
        raise ConfigurationError(
            _("la petición lleva datos binarios: guárdelos en un archivo y use --data-binary @RUTA")
        )
    if call.multipart or (call.form and call.header("content-type").lower() == FORM):
        call.headers = {name: value for name, value in call.headers.items() if name.lower() != "content-type"}


def _text_of(folder: Path, name: str) -> str:
    if name == "-":
        raise ConfigurationError(_("no se admite la opción {option} de curl", option="@-"))
    return read_upload(folder / Path(name).expanduser()).decode(errors="surrogateescape")


def _fields(body: str) -> list[tuple[str, str]]:
    """Return the fields of a URL-encoded body; none if it is something else, as `curl -d '{…}'` often is."""
    try:
        return [] if body.lstrip()[:1] in "{[<" else parse_qsl(body, True, strict_parsing=True, errors="strict")
    except ValueError:
        return []


def _add_parts(call: Call, body: str) -> None:
    """Read a multipart body. Its first line is the boundary; cmd turns its CRLF into LF."""
    call.multipart = True
    boundary = body.splitlines()[0]
    for part in re.split(rf"(?:\A|\r?\n){re.escape(boundary)}(?:--)?[ \t]*(?=\r?\n|\Z)", body):
        head, *content = re.split(r"\r?\n\r?\n|(?:\r?\n)?\Z", part, maxsplit=1)
        headers = {name.lower(): value.strip() for name, value in re.findall(r"(?m)^([\w-]+):(.*)", head)}
        disposition, text = headers.get("content-disposition", ""), "".join(content)
        if (name := _parameter(disposition, "name")) is None:
            continue
        if (filename := _parameter(disposition, "filename")) is None:
            call.form.setdefault(name, []).append(text)
            continue
        upload = {"filename": unquote(filename), "type": headers.get("content-type", "")}
        is_text = text.strip() and not _BINARY.search(text) and len(text) <= _TEXT_LIMIT and "${" not in text
        call.files.setdefault(name, []).append(upload | ({"content": text} if is_text else {}))


def _parameter(text: str, name: str) -> str | None:
    match = re.search(_PARAMETER % name, text)
    return None if match is None else match[2] if match[1] is None else match[1]
