"""Write TOML tables that are easy to read and edit."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from experimento.system.scaffold import toml_value

_WIDTH = 100  # characters from which a table gets one line per key


def table(head: str, keys: Mapping[str, Any], comments: Mapping[str, str] | None = None) -> Iterator[str]:
    """Yield the lines of a table. `comments` go above their keys; the one under "" goes above the head."""
    comments = comments or {}
    yield ""
    yield from comment(comments.get("", ""))
    yield head
    for key, given in keys.items():
        yield from comment(comments.get(key, ""))
        line = f"{key} = {value(given)}"
        if isinstance(given, dict) and len(line) > _WIDTH:
            yield from (f"{key}.{_key(name)} = {value(inner)}" for name, inner in given.items())
        else:
            yield line


def comment(text: str) -> Iterator[str]:
    return (f"# {line}".rstrip() for line in text.splitlines())


def value(given: Any) -> str:
    """Format a value. A text with quotes or backslashes is a literal string where that is possible."""
    if isinstance(given, dict):
        return f"{{ {', '.join(f'{_key(name)} = {value(inner)}' for name, inner in given.items())} }}"
    if isinstance(given, list):
        return f"[{', '.join(map(value, given))}]"
    if isinstance(given, str) and re.search(r'["\\]', given) and given.replace("\n", "").isprintable():
        if "'" not in given and "\n" not in given:
            return f"'{given}'"
        if "''" not in given and not given.endswith("'"):
            return f"'''\n{given}'''"
    return toml_value(given)


def _key(name: str) -> str:
    return name if re.fullmatch(r"[\w-]+", name, re.ASCII) else toml_value(name)
