"""Read and write the `env_file` of an experiment file: one `NAME=value` per line. Nothing in it is expanded."""

import re
from collections.abc import Mapping
from pathlib import Path

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import text_reader
from comun.reasons import describe_error

_ENTRY = re.compile(
    r"""[ \t]*+(?:\#[^\n]*+|(?:export[ \t]++)?(?P<name>\w++)[ \t]*+=
        (?:[ \t]*+(?:'(?P<literal>[^']*+)'|"(?P<escaped>(?>[^"\\]|\\.)*+)")[ \t]*+(?:\#[^\n]*+)?
        |(?P<bare>(?![ \t]*+['"])[^\n]*+)))?
        (?:\n|\Z)""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPES = {"\\": "\\", '"': '"', "$": "$", "`": "`", "\n": "n", "\r": "r"}


def read(path: Path) -> dict[str, str]:
    """Return the file's variables; none if it is missing, as in a fresh checkout. Raises ConfigurationError."""
    try:
        text = text_reader.read_text(path)
    except FileNotFoundError:
        return {}
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc
    return _parse(text, path)


def _parse(text: str, path: Path) -> dict[str, str]:
    values = {}
    offset = 0
    while offset < len(text):
        entry = _ENTRY.match(text, offset)
        bare = re.split(r"[ \t]#", entry["bare"] or "", maxsplit=1)[0].strip() if entry else ""
        reason = _find_mistake(bare) if entry else _("se espera NOMBRE=valor")
        if entry is None or reason:
            line = text.count("\n", 0, offset) + 1  # the line itself may hold a secret
            location = _("{path}, línea {line}", path=path, line=line)
            raise ConfigurationError(f"{location}: {reason}")
        if entry["name"]:
            values[entry["name"]] = entry["literal"] or _unescape(entry["escaped"] or "") or bare
        offset = entry.end()
    return values


def _find_mistake(bare: str) -> str:
    """Return why an unquoted value cannot be what the user meant, or ""."""
    if quote := text_reader.TYPOGRAPHIC_QUOTE.match(bare):
        return text_reader.describe_quote(quote[0])
    if re.search("^[\u200b\ufeff]|[\u200b\ufeff]$", bare):
        return _("el valor lleva un carácter invisible; bórrelo y escríbalo de nuevo")
    if re.fullmatch(r"\$\{\w+\}|\$\(.*\)", bare):
        return _("aquí no se expanden variables ni órdenes; escriba el valor, entre comillas simples si es ese texto")
    return ""


def format_variables(values: Mapping[str, str]) -> str:
    """Return the text of a file with these variables."""
    return "".join(f"{name}={_quote(value)}\n" for name, value in values.items())


def _quote(value: str) -> str:
    if not re.search("['\n\r]", value):
        return f"'{value}'"
    return '"' + "".join(f"\\{_ESCAPES[char]}" if char in _ESCAPES else char for char in value) + '"'


def _unescape(text: str) -> str:
    characters = {letter: char for char, letter in _ESCAPES.items()}
    return re.sub(r"\\(.)", lambda escape: characters.get(escape[1], escape[0]), text)
