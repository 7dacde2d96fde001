"""Change a few keys of a TOML text. Every other line stays, and a replaced one stays as a comment."""

import re
import tomllib
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from typing import Any

from comun.inputs.toml_reader import split_tables
from experimento.discovery.toml_text import format_comment, format_value


class TomlEditor:
    """A valid TOML text."""

    def __init__(self, text: str) -> None:
        # Each table is edited alone. In a whole document, tomlkit moves all `[[hop]]` tables up to the first.
        self._parts = split_tables(text)

    @property
    def text(self) -> str:
        return "".join(self._parts)

    def comment_out(self, *path: str) -> None:
        """Turn a key, or all the tables of a name, into comments."""
        import tomlkit  # noqa: PLC0415 only `init --vary` needs it

        for index, part in enumerate(self._parts):
            document = tomlkit.parse(part)
            parent: Any = document
            for name in path[:-1]:
                parent = parent.get(name, {})
            if path[-1] in parent:
                del parent[path[-1]]
                self._parts[index] = "".join(_keep_as_comments(part, document.as_string()))

    def set_key(self, table: str, key: str, value: object) -> None:
        """Set a key of a table, or of the document if `table` is ""."""
        import tomlkit  # noqa: PLC0415 only `init --vary` needs it

        self.comment_out(*filter(None, (table, key)))
        for index, part in enumerate(self._parts):
            document = tomlkit.parse(part)
            parent = document.get(table) if table else document
            is_subtable = index > 0 and isinstance(parent, tomlkit.items.Table) and parent.is_super_table()
            if parent is not None and not is_subtable:  # `[put.form]` cannot take a key of `put`
                parent[key] = tomlkit.value(format_value(value))
                self._parts[index] = document.as_string()
                return
        self._parts.append(f"\n[{table}]\n{key} = {format_value(value)}\n")

    def add_missing_tables(self, lines: Sequence[str]) -> None:
        """Append the tables of which the text has none, with their comments. Blank lines separate them."""
        existing = tomllib.loads(self.text).keys()
        blocks = [""]
        for line in lines:
            if not line:
                blocks.append("")
            blocks[-1] += f"{line}\n"
        added = [block for block in blocks if existing.isdisjoint(tomllib.loads(block))]
        self._parts = split_tables(self.text + "".join(added))


def _keep_as_comments(before: str, after: str) -> Iterator[str]:
    """Yield the lines of `after`, and as comments those that only `before` has."""
    old, new = (re.findall(".*\n", text) for text in (before, after))
    for change, old_start, old_end, new_start, new_end in SequenceMatcher(None, old, new, False).get_opcodes():
        if change != "equal":
            yield from (f"{line}\n" for line in format_comment("".join(old[old_start:old_end])))
        yield from new[new_start:new_end]
