"""Read a user's TOML file, checking limits first so that the parser cannot exhaust the stack or the CPU."""

import re
import tomllib
from pathlib import Path
from typing import Any

from comun import files
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import text_reader

MAX_DEPTH = 100  # nesting of tables and arrays
MAX_DIGITS = 100  # of one number

# An unterminated string matches to the end of its line or of the file, so that the scan stays linear.
_STRING_OR_COMMENT = re.compile(
    r'"""(?:[^"\\]|\\.|"(?!""))*+"{0,5}'
    r"|'''(?:[^']|'(?!''))*+'{0,5}"
    r'|"(?:[^"\\\n]|\\.)*+"?'
    r"|'[^'\n]*+'?|#[^\n]*+",
    re.DOTALL,
)
_TOKEN = re.compile(r"[\[\]{}]|[\w.+-][\w.+\- \t]*+")  # a bracket, a dotted key or a bare value
_LONG_NUMBER = re.compile(rf"[+-]?[0-9][\w.+-]{{{MAX_DIGITS}}}")


def read(path: Path) -> str:
    """Return the text of a TOML file. Raises ConfigurationError."""
    try:
        return text_reader.read_text(path)
    except OSError as exc:
        raise ConfigurationError(files.in_words(exc)) from exc


def parse(text: str, path: Path) -> dict[str, Any]:
    """Parse the text of a file. Raises ConfigurationError beyond a limit, and TOMLDecodeError for bad syntax."""
    _check_tokens(text, path)
    document = tomllib.loads(text)
    level: list[Any] = [document]
    for _depth in range(MAX_DEPTH + 1):  # dotted keys and brackets add up
        values = (value for item in level for value in (item.values() if isinstance(item, dict) else item))
        if not (level := [value for value in values if isinstance(value, dict | list)]):
            return document
    raise ConfigurationError(f"{path}: {_too_deep()}")


def _check_tokens(text: str, path: Path) -> None:
    bare = _STRING_OR_COMMENT.sub(lambda found: "s" + "\n" * found[0].count("\n"), text)
    depth = 0
    for token in _TOKEN.finditer(bare):
        depth += (token[0] in "[{") - (token[0] in "]}")
        if depth > MAX_DEPTH or token[0].count(".") > MAX_DEPTH:
            why = _too_deep()
        elif _LONG_NUMBER.match(token[0]):
            why = _("un número puede tener {most} cifras como máximo", most=MAX_DIGITS)
        else:
            continue
        where = _("{path}, línea {line}", path=path, line=bare.count("\n", 0, token.start()) + 1)
        raise ConfigurationError(f"{where}: {why}")


def _too_deep() -> str:
    return _("las tablas y las listas pueden anidarse {most} niveles como máximo", most=MAX_DEPTH)
