"""Find the data that a database's error quotes. The names of its table, column and constraint stay readable."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache

_MAX_VALUE_LENGTH = 3_000  # characters; PostgreSQL indexes no longer key
_QUOTE = r"""\\{0,8}['"]"""  # also in the `repr` of the message
# The end of a message's line: the next one has a label, or the message ends. Any other line break is part of a value.
_END = r"""(?:(?:\n|\\{1,8}n){1,2}(?:[A-ZÍ]{4,9}(?: \d+)?: |\[SQL: |\(Background )|(?:\\{1,8}n)?['"]\)|\n\n|\n?\Z)"""
_ALREADY_MASKED = r"""['"]?\*{3}(?:[)\]'"”\\\n]|\.?\Z)"""
# A text that the message must have, what precedes the data, and what follows it.
_FORMS = (
    # SQLAlchemy
    ("[parameters: ", r"\[parameters: ", r"\](?:\n|\\{1,8}n\(Background |\Z)"),
    ("[SQL: ", r"\[SQL: [^'\]]{0,2000}'", r"\](?:\n|\\{1,8}n[(\[]|\Z)"),
    ("Not a boolean", "Not a boolean value: ", _END),
    ("defined enum values", r"LookupError[:)] ", " is not among"),
    # PostgreSQL, in English and in Spanish
    (
        ")=(",
        r"(?:[Kk]ey|llave) \([^=\n]{1,200}\)=\(",
        rf"\)(?: already exists| is (?:not|still|dupl)| no está|\.{_END})",
    ),
    ("ailing row contains", r"ailing row contains \(", rf"\)\.{_END}"),
    ("que falla contiene", r"que falla contiene \(", rf"\)\.{_END}"),
    ("invalid input ", rf"invalid input (?:syntax|value) for [^:\n]{{1,100}}: {_QUOTE}", _QUOTE + _END),
    ("sintaxis de entrada", r"sintaxis de entrada [^:\n]{1,100}: «", "»"),
    (" literal: ", rf"malformed \w+ literal: {_QUOTE}", _QUOTE + _END),
    ("out of range: ", rf"out of range: {_QUOTE}", _QUOTE + _END),
    ("is out of range for", rf"value {_QUOTE}", f"{_QUOTE} is out of range"),
    ("LINE ", r"LINE \d+: ", r"\n|\\{1,8}n +\^"),
    ("LÍNEA ", r"LÍNEA \d+: ", r"\n|\\{1,8}n +\^"),
    ("DETAIL: ", r"DETAIL: +(?:Token |Expected [^\n]{1,40} but found )", _END),
    ("CONTEXT: ", r"CONTEXT: +(?:JSON data|COPY \S+), line \d+[^:\n]{0,80}: ", _END),
    (" parameter $", r" parameter \$\d+ = ", _END),
    ("query argument $", r"query argument \$\d+[^:\n]{0,80}: ", _END),  # asyncpg
    # MySQL and MariaDB
    ("Duplicate entry ", f"Duplicate entry {_QUOTE}", f"{_QUOTE} for key"),
    ("ncorrect ", rf"ncorrect \w+ value: {_QUOTE}", f"{_QUOTE}(?: for (?:column|function)|{_END})"),
    ("syntax to use near", f"syntax to use near {_QUOTE}", f"{_QUOTE} at line"),
    # Django's fields
    ("a number but got ", "expected a number but got ", rf"\.{_END}"),
    ("” value ", "“", "” value (?:has|must) "),
    ("” is not a valid UUID", "“", "” is not a valid UUID"),
)


def find_sql_values(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans of the parameters and rows in a text. A value that was cut short reaches to its line's end."""
    for hint, before, after in _FORMS:
        if hint in text:
            yield from (match.span(1) for match in _compile_form(before, after).finditer(text) if match[1])


@lru_cache(maxsize=len(_FORMS))
def _compile_form(before: str, after: str) -> re.Pattern[str]:
    return re.compile(rf"{before}(?!{_ALREADY_MASKED})([\s\S]{{0,{_MAX_VALUE_LENGTH}}}?(?={after})|.*)")
