"""Locate errors in a user's TOML file: syntax errors with their likely cause, and the line of a key."""

import re
import tomllib
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import toml_reader

_HEAD = re.compile(r"\s*\[\[?\s*([\w.-]+)\s*\]\]?")
_KEY = re.compile(r"\s*([\w.-]+)\s*=")
_REPEATED = re.compile("overwrite|twice|mutate|Duplicate")  # tomllib's messages for a duplicate key or table
_LINE = re.compile(r"line (\d+)")
_PASTED = re.compile("[\u00a0\u200b\u202f\u2018\u2019\u201c\u201d]")
_UNQUOTED = re.compile(r"^[^\"'=]*=\s*[0-9][0-9.]*\s*[,%/a-z]")  # `duration = 30s`
_UNQUOTED_TEXT = re.compile(r"^[^\"'=]*=\s*(?!(?i:true|false)\b)[A-Za-z$/]")  # `task = shop.ship`
Place = Sequence[str | int]  # path to a value: table names, keys and list indices


def parse(text: str, path: Path) -> dict[str, Any]:
    """Parse the text of a file. Raises ConfigurationError, with the line of a syntax error."""
    try:
        return toml_reader.parse(text, path)
    except tomllib.TOMLDecodeError as exc:
        match = _LINE.search(str(exc))
        line = match[1] if match else text.count("\n") + 1
        if _REPEATED.search(str(exc)):
            raise ConfigurationError(
                _("{path}, línea {line}: repite lo que ya está dicho", path=path, line=line)
            ) from exc
        message = _("{path}, línea {line}: no es TOML", path=path, line=line)
        raise ConfigurationError(message + _syntax_hint(text.split("\n")[int(line) - 1], str(exc))) from exc


def _syntax_hint(line: str, error: str) -> str:
    """Name the likely cause of a syntax error if it is hard to see; never quote the line, which may hold a secret."""
    if re.search("Unescaped|hex value", error):
        return _("; una barra invertida va doble, o entre comillas simples")
    if pasted := _PASTED.search(line):
        return _("; lleva un espacio o unas comillas de un procesador de textos (U+{code:04X})", code=ord(pasted[0]))
    if _UNQUOTED_TEXT.search(line) and "Invalid value" in error:
        return _("; un texto va entre comillas")
    return _("; un valor con unidad o con coma va entre comillas") if _UNQUOTED.search(line) else ""


def line_of(text: str, place: Place) -> int:
    """Return the line number of a key, or else of its innermost enclosing table, or else 1."""
    names = [step for step in place if isinstance(step, str)]
    item = next((step for step in place if isinstance(step, int)), 0)  # index in an array of tables
    best, line, table, seen = 0, 1, list[str](), Counter[str]()
    for number, content in enumerate(text.split("\n"), 1):
        if head := _HEAD.match(content):
            table = head[1].split(".")
            seen[head[1]] += 1
            key_path = table
        elif key := _KEY.match(content):
            key_path = table + key[1].split(".")
        else:
            continue
        depth = next((n for n, pair in enumerate(zip(key_path, names, strict=False)) if pair[0] != pair[1]),
                     min(len(key_path), len(names)))  # fmt: skip
        if depth > best and (not table or table[0] != names[0] or seen[table[0]] in (0, item + 1)):
            best, line = depth, number
    return line
