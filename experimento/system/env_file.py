"""Read and write the `env_file` of an experiment file: one `NAME=value` per line. Nothing in it is expanded."""

import re
from collections.abc import Mapping
from pathlib import Path

from comun import files
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import text_reader

_ENTRY = re.compile(
    r"""[ \t]*+(?:\#[^\n]*+|(?:export[ \t]++)?(?P<name>\w++)[ \t]*+=[ \t]*+
        (?:(?:'(?P<literal>[^']*+)'|"(?P<escaped>(?:[^"\\]|\\.)*+)")[ \t]*+(?:\#[^\n]*+)?|(?P<bare>(?!['"])[^\n]*+)))?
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
        raise ConfigurationError(files.in_words(exc)) from exc
    values, place = {}, 0
    while place < len(text):
        if (entry := _ENTRY.match(text, place)) is None:
            line = text.count("\n", 0, place) + 1  # the line itself may hold a secret
            raise ConfigurationError(_("{path}, línea {line}: se espera NOMBRE=valor", path=path, line=line))
        if entry["name"]:
            bare = re.split(r"(?<=[ \t])#", entry["bare"] or "", maxsplit=1)[0].strip()
            values[entry["name"]] = entry["literal"] or _unescaped(entry["escaped"] or "") or bare
        place = entry.end()
    return values


def written(values: Mapping[str, str]) -> str:
    """Return the text of a file with these variables."""
    return "".join(f"{name}={_quoted(value)}\n" for name, value in values.items())


def _quoted(value: str) -> str:
    if not re.search("['\n\r]", value):
        return f"'{value}'"
    return '"' + "".join(f"\\{_ESCAPES[char]}" if char in _ESCAPES else char for char in value) + '"'


def _unescaped(text: str) -> str:
    characters = {letter: char for char, letter in _ESCAPES.items()}
    return re.sub(r"\\(.)", lambda escape: characters.get(escape[1], escape[0]), text)
