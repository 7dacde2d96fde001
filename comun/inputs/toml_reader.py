"""Parse a user's TOML file within limits, name the likely cause of a syntax error, and find the line of a key."""

import re
import tomllib
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import text_reader
from comun.reasons import describe_error

MAX_DEPTH = 100  # nesting of tables and arrays
MAX_DIGITS = 100  # of one number

# An unterminated string matches to the end of its line or of the file, so that the scan stays linear.
_STRING_OR_COMMENT = re.compile(
    r'"""(?>[^"\\]|\\.|"(?!""))*+"{0,5}'
    r"|'''(?>[^']|'(?!''))*+'{0,5}"
    r'|"(?>[^"\\\n]|\\.)*+"?'
    r"|'[^'\n]*+'?|#[^\n]*+",
    re.DOTALL,
)
_TOKEN = re.compile(r"[\[\]{}]|[\w.+-][\w.+\- \t]*+")  # a bracket, a dotted key or a bare value
_LONG_NUMBER = re.compile(rf"[+-]?[0-9][\w.+-]{{{MAX_DIGITS}}}")
_HEAD = re.compile(r"""\s*\[\[?\s*([\w.'"-]+)\s*\]\]?""")
_KEY = re.compile(r"""\s*((?:[\w.-]|"[^"]*"|'[^']*')+)\s*=""")
_REPEATED = re.compile("overwrite|twice|mutate|Duplicate")  # tomllib's messages for a duplicate key or table
_LINE = re.compile(r"line (\d+)")
_PASTED = re.compile("[\u00a0\u200b\u202f\u2018\u2019\u201c\u201d]")
_UNQUOTED = re.compile(r"^[^\"'=]*=\s*[0-9][0-9.]*\s*[,%/a-z]")  # `duration = 30s`
_UNQUOTED_SCHEDULE = re.compile(r"^[^\"'=]*=\s*(?:[@*]|[0-9]+ +[0-9*]|[0-9]{4}-[0-9]|[0-9]+:)")  # `cron = 30 3 * * *`
_UNQUOTED_TEXT = re.compile(r"^[^\"'=]*=\s*(?!(?i:true|false)\b)[A-Za-z$/]")  # `task = shop.ship`
_CAPITAL_BOOLEAN = re.compile(r"\b(True|False|TRUE|FALSE)\s*(?:[,\]}]|$)")  # `errors = True`
KeyPath = Sequence[str | int]  # path to a value: table names, keys and list indices


def read(path: Path) -> str:
    """Return the text of a TOML file. Raises ConfigurationError."""
    try:
        return text_reader.read_text(path)
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc


def parse(text: str, path: Path) -> dict[str, Any]:
    """Parse the text of a file. Raises ConfigurationError, with the line of a syntax error."""
    try:
        return _parse_within_limits(text, path)
    except tomllib.TOMLDecodeError as exc:
        match = _LINE.search(str(exc))
        line = match[1] if match else text.count("\n") + 1
        content = text.split("\n")[int(line) - 1]
        if _REPEATED.search(str(exc)):
            message = _("{path}, línea {line}: repite lo que ya está dicho", path=path, line=line)
            if head := _HEAD.match(content):
                message += _("; si puede haber varias, cada tabla empieza con [[{name}]]", name=head[1])
            raise ConfigurationError(message) from exc
        message = _("{path}, línea {line}: no es TOML", path=path, line=line)
        raise ConfigurationError(message + _guess_cause(content, str(exc))) from exc


def _guess_cause(line: str, error: str) -> str:
    """Name the likely cause of a syntax error if it is hard to see; never quote the line, which may hold a secret."""
    if re.search("Unescaped|hex value", error):
        return _("; una barra invertida va doble, o entre comillas simples")
    if line.lstrip().startswith("```"):
        return _("; quite las líneas ``` del bloque que copió")
    if pasted := _PASTED.search(line):
        return _("; lleva un espacio o unas comillas de un procesador de textos (U+{code:04X})", code=ord(pasted[0]))
    if boolean := _CAPITAL_BOOLEAN.search(_STRING_OR_COMMENT.sub("", line)):
        return _("; escriba {word} en minúsculas", word=boolean[1].lower())
    return _guess_missing_quotes(line, error)


def _guess_missing_quotes(line: str, error: str) -> str:
    if _UNQUOTED_SCHEDULE.search(line) and not _UNQUOTED.search(line):
        return _("; una fecha, una hora o una expresión de cron va entre comillas")
    if _UNQUOTED_TEXT.search(line) and "Invalid value" in error:
        return _("; un texto va entre comillas")
    return _("; un valor con unidad o con coma va entre comillas") if _UNQUOTED.search(line) else ""


def find_line(text: str, place: KeyPath) -> int:
    """Return the line number of a key, or else of its innermost enclosing table, or else 1."""
    names = [step for step in place if isinstance(step, str)]
    item = next((step for step in place if isinstance(step, int)), 0)  # index in an array of tables
    best = 0
    line = 1
    table = list[str]()
    seen = Counter[str]()
    for number, content in enumerate(text.split("\n"), 1):
        if head := _HEAD.match(content):
            table = _split_key(head[1])
            seen[head[1]] += 1
            line_path = table
        elif key := _KEY.match(content):
            line_path = table + _split_key(key[1])
        else:
            continue
        depth = next((n for n, pair in enumerate(zip(line_path, names, strict=False)) if pair[0] != pair[1]),
                     min(len(line_path), len(names)))  # fmt: skip
        if depth > best and (not table or table[0] != names[0] or seen[table[0]] in (0, item + 1)):
            best = depth
            line = number
    return line


def split_tables(text: str) -> list[str]:
    """Cut a text before each table's header and the comments directly above it. The first part has no header."""
    lines = text.removesuffix("\n").split("\n")
    starts = [0]
    comments_start = 0  # the first of the comment lines directly above this line
    is_in_array = False
    for number, (line, bare) in enumerate(zip(lines, _mask_strings_and_comments(text).split("\n"), strict=False)):
        if code := bare.strip():
            if code.startswith("[") and not is_in_array:
                starts.append(comments_start)
            is_in_array = code.endswith(("[", ","))
        if code or not line.strip():
            comments_start = number + 1
    return ["".join(f"{line}\n" for line in lines[start:end]) for start, end in pairwise([*starts, len(lines)])]


def extract_tables(text: str, name: str) -> list[str]:
    """Return the text of each `[[name]]` table, with its comments and those directly above it."""
    tables = split_tables(text.replace("\r\n", "\n"))
    heads = (_HEAD.match(_mask_strings_and_comments(table)) for table in tables)
    return [table.strip() for table, head in zip(tables, heads, strict=True) if head and head[1] == name]


def _mask_strings_and_comments(text: str) -> str:
    """Drop the comments, and write `s` for each line of a string."""
    return _STRING_OR_COMMENT.sub(lambda match: "" if match[0][0] == "#" else "s" + "\ns" * match[0].count("\n"), text)


def _split_key(dotted: str) -> list[str]:
    return [name.strip("'\"") for name in dotted.split(".")]


def _parse_within_limits(text: str, path: Path) -> dict[str, Any]:
    """Check the limits first, so that the parser cannot exhaust the stack or the CPU."""
    _check_tokens(text, path)
    document = tomllib.loads(text)
    level: list[Any] = [document]
    for _depth in range(MAX_DEPTH + 1):  # dotted keys and brackets add up
        values = (value for item in level for value in (item.values() if isinstance(item, dict) else item))
        if not (level := [value for value in values if isinstance(value, dict | list)]):
            return document
    raise ConfigurationError(f"{path}: {_too_deep()}")


def _check_tokens(text: str, path: Path) -> None:
    bare = _mask_strings_and_comments(text)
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
