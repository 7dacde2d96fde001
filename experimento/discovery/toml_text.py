"""Write TOML tables that are easy to read and edit."""

from collections.abc import Iterator, Mapping
from typing import Any

from experimento.system.file.scaffold import format_toml_key, format_toml_value

_WIDTH = 100  # characters from which a table gets one line per key


def format_table(head: str, keys: Mapping[str, Any], comments: Mapping[str, str] | None = None) -> Iterator[str]:
    """Yield the lines of a table. `comments` go above their keys; the one under "" goes above the head."""
    comments = comments or {}
    yield ""
    yield from format_comment(comments.get("", ""))
    yield head
    for key, entry in keys.items():
        yield from format_comment(comments.get(key, ""))
        line = f"{key} = {format_value(entry)}"
        if isinstance(entry, dict) and len(line) > _WIDTH:
            yield from (f"{key}.{format_toml_key(name)} = {format_value(inner)}" for name, inner in entry.items())
        else:
            yield line


def format_comment(text: str) -> Iterator[str]:
    return (f"# {line}".rstrip() for line in text.splitlines())


def format_value(given: Any) -> str:
    """Format a value. A text with quotes or backslashes is a literal string where that is possible."""
    return format_toml_value(given, prefers_literal=True)
