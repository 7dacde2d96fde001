"""Change a few keys of a TOML text. Every other line stays, and a replaced one stays as a comment."""

import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from comun.errors import ConfigurationError
from comun.i18n.language import _
from experimento.discovery.toml_text import format_comment, format_value


@dataclass(slots=True)
class _Statement:
    """A table's header, a key with its value, or a line without either."""

    text: str
    path: tuple[str, ...] = ()  # from the top of the document; empty for a comment
    is_header: bool = False


class TomlEditor:
    """A valid TOML text."""

    def __init__(self, text: str) -> None:
        self._statements = list(_split_statements(text))

    @property
    def text(self) -> str:
        return "".join(statement.text for statement in self._statements)

    def comment_out(self, *path: str) -> None:
        """Turn a key, or all the tables of a name, into comments."""
        for statement in self._statements:
            if statement.path[: len(path)] == path:
                statement.text = "\n".join(format_comment(statement.text)) + "\n"
                statement.path = ()

    def set_key(self, table: str, key: str, value: object) -> None:
        """Set a key of a table, or of the document if `table` is "". Raises ConfigurationError for an inline table."""
        path = (table, key) if table else (key,)
        line = f"{key} = {format_value(value)}\n"
        self.comment_out(*path)
        for index, statement in enumerate(self._statements):
            if statement.path == (table,) and statement.is_header:
                self._statements.insert(index + 1, _Statement(line, path))
                return
            if statement.path == (table,):
                raise ConfigurationError(_("Añada esto a mano en «{table}»: {line}", table=table, line=line.strip()))
        first = next((index for index, statement in enumerate(self._statements) if statement.path), 0)
        self._statements.insert(first, _Statement(f"{table}.{line}" if table else line, path))

    def add_missing_tables(self, lines: Sequence[str]) -> None:
        """Append the tables of which the text has none, with their comments. Blank lines separate them."""
        existing = tomllib.loads(self.text).keys()
        blocks: list[list[_Statement]] = [[]]
        for statement in _split_statements("\n".join(lines)):
            if statement.text.isspace():
                blocks.append([])
            blocks[-1].append(statement)
        for block in blocks:
            if existing.isdisjoint(statement.path[0] for statement in block if statement.path):
                self._statements += block


def _split_statements(text: str) -> Iterator[_Statement]:
    table: tuple[str, ...] = ()
    pending = ""
    for line in text.removesuffix("\n").split("\n"):
        pending += line + "\n"
        try:
            document = tomllib.loads(pending)
        except tomllib.TOMLDecodeError:
            continue  # the value has more lines
        if not document:
            yield _Statement(pending)
        elif pending.lstrip().startswith("["):
            table = _get_path(document)
            yield _Statement(pending, table, is_header=True)
        else:
            depth = pending.partition("=")[0].count(".") + 1
            yield _Statement(pending, table + _get_path(document)[:depth])
        pending = ""


def _get_path(document: object) -> tuple[str, ...]:
    if not isinstance(document, dict) or not document:
        return ()
    key = next(iter(document))
    return key, *_get_path(document[key])
